//! The text of the bar and of progress lines.

use unicode_width::UnicodeWidthStr as _;

use super::figures::Figures;

/// Figures are left out until the bar has this many columns, with its brackets and the space before it.
const MIN_BAR_COLUMNS: usize = 18;

/// Stands for the middle of a long name.
const GAP: &str = "..";

/// Formats a progress line.
pub(super) fn line(name: &str, figures: &Figures) -> String {
    let length = figures.length.map(size);
    let whole = length.map_or_else(String::new, |length| format!(" of {length}"));
    let mut parts = vec![
        format!("{name}: {}{whole}", size(figures.done)),
        format!("{}/s", size(figures.rate)),
    ];
    let origins = origins(figures).filter(|(bytes, _)| *bytes > 0);
    parts.extend(origins.map(|(_, share)| share));
    parts.join(", ")
}

/// Formats the bar. It fills all `columns`, so that the output of other programs starts on the next line.
pub(super) fn bar(name: &str, figures: &Figures, columns: usize) -> String {
    let name = shorten(name, columns * 3 / 10);
    let mut room = columns.saturating_sub(name.width());
    let reserved = figures.length.map_or(0, |_| MIN_BAR_COLUMNS);
    let mut text = String::new();
    for field in fields(figures) {
        if !text.is_empty() && field.len() + reserved > room {
            break;
        }
        room = room.saturating_sub(field.len());
        text.push_str(&field);
    }
    let gauge = match (figures.length, room.checked_sub(" []".len())) {
        (Some(length), Some(cells)) => {
            let filled = "#".repeat(scale(figures.done, length, cells));
            format!(" [{filled:-<cells$}]")
        }
        _ => String::new(),
    };
    let all = format!("{name}{gauge}{text}{:columns$}", "");
    head(&all, columns).to_owned()
}

/// The figures beside the bar, most important first. Their widths are fixed, so that the bar keeps its size.
fn fields(figures: &Figures) -> Vec<String> {
    let rate = format!(" {:>8}/s", size(figures.rate));
    let mut fields = match figures.length {
        Some(length) => vec![
            format!(" {:>3}%", scale(figures.done, length, 100)),
            format!(" of {}", size(length)),
            rate,
            format!(" eta {:<3}", time(figures.seconds_left())),
        ],
        None => vec![format!(" {:>8}", size(figures.done)), rate],
    };
    fields.extend(origins(figures).map(|(_, share)| format!(" {share:>11}")));
    fields.push(format!(" {:>3} connected", figures.peers));
    fields
}

/// The bytes from peers, any parent cluster, the source and the cache, each with its percentage as text.
fn origins(figures: &Figures) -> impl Iterator<Item = (u64, String)> {
    let from_parent = figures.from_parent.min(figures.from_source);
    [
        ("peers", figures.from_peers),
        ("parent", from_parent),
        ("source", figures.from_source - from_parent),
        ("cache", figures.from_cache),
    ]
    .into_iter()
    .filter(|(origin, bytes)| *origin != "parent" || *bytes > 0)
    .map(move |(origin, bytes)| {
        (
            bytes,
            format!("{origin} {}%", scale(bytes, figures.done, 100)),
        )
    })
}

/// Formats a size in at most eight columns, rounding down.
fn size(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let tenths = scale(bytes, 1024_u64.pow(power), 10);
    if power == 0 || tenths >= 1000 {
        format!("{} {unit}", tenths / 10)
    } else {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

/// Returns `part` in units of which `full` make the `whole`, rounding down.
fn scale(part: u64, whole: u64, full: usize) -> usize {
    let scaled = u128::from(part) * full as u128 / u128::from(whole.max(1));
    scaled.try_into().unwrap_or(full)
}

/// Formats a time in at most three columns.
fn time(seconds: Option<u64>) -> String {
    let in_unit = |(unit, letter): (u64, char)| {
        let count = seconds?.saturating_add(unit / 2) / unit;
        (count < 100).then(|| format!("{count}{letter}"))
    };
    let units = [(1, 's'), (60, 'm'), (3600, 'h'), (86_400, 'd')];
    let text = units.into_iter().find_map(in_unit);
    text.unwrap_or_else(|| "--".to_owned())
}

/// Cuts the middle out of a long name, because similar files often differ at the end.
pub(super) fn shorten(name: &str, columns: usize) -> String {
    if name.width() <= columns {
        return name.to_owned();
    }
    let kept = columns.saturating_sub(GAP.len());
    let start = head(name, kept * 2 / 3);
    let mut ends = name.char_indices().map(|(at, _)| &name[at..]);
    let end = ends.find(|end| start.width() + end.width() <= kept);
    format!("{start}{GAP}{}", end.unwrap_or_default())
}

/// The longest prefix that fits into `columns`.
fn head(text: &str, columns: usize) -> &str {
    let ends: Vec<_> = text
        .char_indices()
        .map(|(at, _)| at)
        .chain([text.len()])
        .collect();
    let fitting = ends.partition_point(|end| text[..*end].width() <= columns);
    &text[..ends[fitting - 1]]
}

#[cfg(test)]
mod tests {
    use dfnode_node::get::GetProgress;

    use super::*;

    fn figures(done_bytes: u64, length: Option<u64>, each_origin: u64) -> Figures {
        let mut figures = Figures::default();
        figures.update(&GetProgress {
            done_bytes,
            length,
            from_peers: each_origin * 2,
            from_source: each_origin,
            from_cache: each_origin,
            peers: 3,
            ..GetProgress::default()
        });
        figures
    }

    #[test]
    fn percentages_refer_to_downloaded_bytes() {
        assert_eq!(
            line("a", &figures(200, Some(400), 50)),
            "a: 200 B of 400 B, 0 B/s, peers 50%, source 25%, cache 25%"
        );
        let mut child = figures(200, Some(400), 50);
        child.from_parent = 40;
        assert!(line("a", &child).contains("parent 20%, source 5%"));
    }

    #[test]
    fn nothing_exceeds_a_hundred_percent() {
        let bar = bar("a", &figures(500, Some(400), 900), 160);
        assert!(bar.contains("#] 100% of 400 B"), "{bar}");
        assert!(bar.contains("peers 0%   source 0%  cache 100%"), "{bar}");
    }

    #[test]
    fn the_bar_fills_exactly_one_line() {
        for name in ["a", &"long".repeat(40), &"模型".repeat(20)] {
            for length in [None, Some(0), Some(1000), Some(u64::MAX)] {
                for columns in 1..200 {
                    let bar = bar(name, &figures(500, length, 100), columns);
                    assert_eq!(bar.width(), columns, "{bar}");
                }
            }
        }
    }
}
