//! Text tables with aligned columns.

use std::fmt::Write as _;

/// The spaces between two columns.
const GAP: usize = 2;

/// Renders a table. Each column but the last is padded to its widest cell.
pub(crate) fn table<const N: usize>(heading: [&str; N], rows: &[[String; N]]) -> String {
    let heading = heading.map(str::to_owned);
    let lines = || std::iter::once(&heading).chain(rows);
    let mut widths = [0; N];
    for line in lines() {
        for (width, word) in widths.iter_mut().zip(line) {
            *width = word.chars().count().max(*width);
        }
    }
    let mut text = String::new();
    for line in lines() {
        for (column, (word, width)) in line.iter().zip(widths).enumerate() {
            if column + 1 == N {
                text.push_str(word);
            } else {
                let _ = write!(text, "{word:<width$}{:GAP$}", "");
            }
        }
        while text.ends_with(' ') {
            text.pop();
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_word() {
        let rows = [
            ["a".to_owned(), "1".to_owned()],
            ["longer".to_owned(), String::new()],
        ];
        assert_eq!(
            table(["NAME", "N"], &rows),
            "NAME    N\na       1\nlonger\n"
        );
    }
}
