//! Fits a page of `top` into a terminal.

use unicode_width::UnicodeWidthChar as _;

use super::short_names::shorten;

/// The indent of a wrapped line, so that it continues below its value and not in the column of topics.
const INDENT: usize = 11;

/// Some whole lines of a page.
pub(super) enum ScreenSection {
    /// Sentences, which go on in the next row.
    Prose(String),
    /// Columns, which end at the edge.
    Table(String),
    /// A table whose last column has names, which are shortened. Its other columns are ASCII.
    Names(String),
}

impl ScreenSection {
    pub(super) fn text(&self) -> &str {
        let (Self::Prose(text) | Self::Table(text) | Self::Names(text)) = self;
        text
    }
}

/// Overwrites the screen with as much of `page` as fits above a line that names the key to quit.
pub(super) fn screen(
    page: &[ScreenSection],
    quit_key: &str,
    (columns, rows): (u16, u16),
) -> String {
    // Erasing the rest of a full row would take its last character.
    let [width, height] = [columns, rows].map(|it| usize::from(it).saturating_sub(1).max(2));
    let mut lines = Vec::new();
    for part in page {
        for line in part.text().lines() {
            match part {
                ScreenSection::Prose(_) => wrap(line, width, &mut lines),
                ScreenSection::Table(_) => lines.push(cut(line, width)),
                ScreenSection::Names(table) => {
                    lines.push(cut(&with_short_name(line, table, width), width));
                }
            }
        }
    }
    let more = if lines.len() > height {
        "; `dfnode top | less` shows the rest"
    } else {
        ""
    };
    lines.truncate(height);
    lines.push(cut(&format!("{quit_key} quits{more}"), width));
    format!("\x1b[H{}\x1b[J", lines.join("\x1b[K\n"))
}

fn with_short_name(line: &str, table: &str, width: usize) -> String {
    // The last word of the heading begins the column.
    let column = table
        .lines()
        .find_map(|it| it.rfind(' '))
        .map_or(0, |at| at + 1);
    let all: Vec<_> = table.lines().filter_map(|it| it.get(column..)).collect();
    let (front, name) = line.split_at_checked(column).unwrap_or((line, ""));
    format!(
        "{front}{}",
        shorten(name, &all, width.saturating_sub(column))
    )
}

fn cut(line: &str, width: usize) -> String {
    if head(line, width) == line {
        return line.to_owned();
    }
    format!("{}…", head(line, width - 1))
}

/// Breaks a line at spaces, and inside a word only if that is very long.
fn wrap(mut rest: &str, width: usize, lines: &mut Vec<String>) {
    let mut indent = 0;
    loop {
        let mut row = head(rest, width - indent);
        if row != rest
            && let Some(space) = row.rfind(' ').filter(|at| *at > INDENT)
        {
            row = &row[..space];
        }
        lines.push(format!("{:indent$}{row}", ""));
        rest = rest[row.len()..].trim_start();
        if rest.is_empty() {
            return;
        }
        indent = if width > 2 * INDENT { INDENT } else { 0 };
    }
}

/// The longest prefix that fits into `width`, but at least one character.
fn head(text: &str, width: usize) -> &str {
    let mut used = 0;
    let beyond = text.char_indices().find(|(at, char)| {
        used += char.width().unwrap_or(0);
        used > width && *at > 0
    });
    beyond.map_or(text, |(at, _)| &text[..at])
}

#[cfg(test)]
mod tests {
    use unicode_width::UnicodeWidthStr as _;

    use super::*;

    #[test]
    fn a_table_neither_wraps_nor_scrolls() {
        let page = [ScreenSection::Table("abcdef\n日本語\nc\n".to_owned())];
        assert_eq!(
            screen(&page, "q", (6, 3)),
            "\x1b[Habcd…\x1b[K\n日本…\x1b[K\nq qu…\x1b[J"
        );
    }

    #[test]
    fn a_cause_is_whole_at_any_width() {
        let line = format!(
            "ERROR      https://h/{} has failed: 日本語 is not found",
            "a".repeat(99)
        );
        for width in 2..200 {
            let mut rows = Vec::new();
            wrap(&line, width, &mut rows);
            assert!(rows.iter().all(|row| row.width() <= width), "{rows:#?}");
            assert_eq!(rows.concat().replace(' ', ""), line.replace(' ', ""));
        }
    }
}
