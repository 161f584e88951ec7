//! Compares the output that a page shows with the one that a command has printed.

use std::sync::LazyLock;

use regex::Regex;

/// In a shown output this stands for any lines, or within a line for any text.
pub(crate) const GAP: &str = "...";

/// The text that differs from run to run, and what replaces it. An earlier row is applied first.
#[rustfmt::skip]
const MASKS: [(&str, &str); 11] = [
    // Only a command that comes a second or more after another says this.
    (r"; last checked with the source \d+ s ago", ""),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "<id>"),
    (r"\b\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?Z?)?|\b\d\d:\d\d:\d\d(\.\d+)?\b", "<date>"),
    (r"\b(Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d\d \w{3} \d{4}", "<date>"),
    // The other parts of the pattern leave IPv4 addresses alone.
    (r"(^|[^.\d])\d+\.\d+\.\d+($|[^.\d])", "$1<version>$2"),
    (r"\b\d+(\.\d+)?( ?([kKMGT]i?)?B| bytes?|[KMGT])\b", "<size>"),
    (r"\b[0-9a-f]{7,}\b|[0-9A-Za-z]{24,}", "<id>"),
    (r"\b(\d+(\.\d+)? ?([nµum]?s|m|min|h|d|(second|minute|hour|day|week)s?) ?)+\b", "<time> "),
    (r"\b\d+(\.\d+)? ?%", "<share>"),
    (r"\bpid \d+", "pid <id>"),
    // The peers that have a file compete for sending it.
    (r"\bfrom \d+ peers?\b", "from <peers>"),
];

static COMPILED: LazyLock<[(Regex, &str); MASKS.len()]> =
    LazyLock::new(|| MASKS.map(|(pattern, name)| (Regex::new(pattern).unwrap(), name)));

/// How one command's output is compared.
#[derive(Clone, Copy, Default)]
pub(crate) struct Comparison<'a> {
    /// The page's own masks, which come before the usual ones.
    pub(crate) masks: &'a [Regex],
    pub(crate) is_unordered: bool,
}

impl Comparison<'_> {
    pub(crate) fn matches(self, shown: &str, printed: &str) -> bool {
        let (shown, printed) = (self.lines(shown), self.lines(printed));
        if self.is_unordered {
            matches_in_any_order(&shown, printed)
        } else {
            matches_in_order(&shown, &printed)
        }
    }

    /// Lists both outputs, and marks each line that has no counterpart in the other.
    pub(crate) fn difference(self, shown: &str, printed: &str) -> String {
        let pairs = |shown: &str, printed: &str| fits(&self.mask(shown), &self.mask(printed));
        let mark = |sign: char, line: &str, is_paired: bool| {
            let is_fine = is_paired || ["", GAP].contains(&line.trim());
            format!("\n  {} {line}", if is_fine { ' ' } else { sign })
        };
        let mut text = "The page shows:".to_owned();
        for line in shown.lines() {
            text += &mark('-', line, printed.lines().any(|it| pairs(line, it)));
        }
        text += "\nThe command printed:";
        for line in printed.lines() {
            let is_paired = shown.lines().any(|it| it.trim() != GAP && pairs(it, line));
            text += &mark('+', line, is_paired);
        }
        text
    }

    fn lines(self, text: &str) -> Vec<String> {
        let masked = text.lines().map(|line| self.mask(line));
        masked.filter(|line| !line.is_empty()).collect()
    }

    fn mask(self, line: &str) -> String {
        let own = self.masks.iter().map(|mask| (mask, "<masked>"));
        let usual = COMPILED.iter().map(|(mask, name)| (mask, *name));
        let apply =
            |line: String, (mask, name): (&Regex, &str)| mask.replace_all(&line, name).into_owned();
        without_padding(&own.chain(usual).fold(without_padding(line), apply))
    }
}

fn without_padding(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn matches_in_order(shown: &[String], printed: &[String]) -> bool {
    match shown {
        [] => printed.is_empty(),
        [first, rest @ ..] if first == GAP => {
            (0..=printed.len()).any(|skipped| matches_in_order(rest, &printed[skipped..]))
        }
        [first, rest @ ..] => printed
            .split_first()
            .is_some_and(|(line, others)| fits(first, line) && matches_in_order(rest, others)),
    }
}

fn matches_in_any_order(shown: &[String], mut printed: Vec<String>) -> bool {
    let mut wanted: Vec<_> = shown.iter().filter(|line| *line != GAP).collect();
    let has_gap = wanted.len() < shown.len();
    // A line with a gap chooses last, so that it does not take the only match of another.
    wanted.sort_by_key(|line| line.contains(GAP));
    let has_all = wanted.into_iter().all(|line| {
        let place = printed.iter().position(|other| fits(line, other));
        place.map(|place| printed.remove(place)).is_some()
    });
    has_all && (has_gap || printed.is_empty())
}

/// Compares two masked lines.
fn fits(shown: &str, printed: &str) -> bool {
    let Some((start, rest)) = shown.split_once(GAP) else {
        return shown == printed;
    };
    printed.strip_prefix(start.trim_end()).is_some_and(|end| {
        let mut places = (0..=end.len()).filter_map(|place| end.get(place..));
        places.any(|end| fits(rest.trim_start(), end))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(shown: &str, printed: &str) -> bool {
        Comparison::default().matches(shown, printed)
    }

    #[test]
    fn times_sizes_ids_and_padding_may_differ() {
        for (shown, printed) in [
            ("3.00 MiB in 0.1 s (30 MiB/s)", "812 B in 12.0 s (67 B/s)"),
            ("used 1 second ago, up 2m 3s.", "used 2 minutes ago, up 9s."),
            ("sha256:0123abcd0123 at 5%", "sha256:99887766ffee at 100 %"),
            ("2026-01-02T03:04:05.678Z up", "2027-11-12T13:14:15Z up"),
            ("dfnode 0.3.0 (1234567d)", "dfnode 0.12.1 (0be17e4a11aa)"),
            (
                "12D3KooWAbCdEfGhJkLmNpQrStUv",
                "12D3KooWzYxWvUtSrQpNmLkJhGfE",
            ),
            ("pid 7 has it from 1 peer", "pid 4711 has it from 2 peers"),
            ("NAME   SIZE\n\na      1 B", " NAME SIZE \na 10.5 KiB\n"),
        ] {
            assert!(matches(shown, printed), "{shown}");
        }
    }

    #[test]
    fn a_changed_word_number_or_line_fails() {
        for (shown, printed) in [
            ("3 MiB from the source", "3 MiB from the cache"),
            ("3 hosts", "2 hosts"),
            ("at 10.99.0.10:65000", "at 10.99.0.11:65000"),
            ("took 3 s", "took 3 MiB"),
            ("3 MiB/s", "3 MiB"),
            ("a\nb", "b\na"),
            ("a", "a\nb"),
            ("a\nb", "a"),
            ("", "a"),
        ] {
            assert!(!matches(shown, printed), "{shown}");
        }
    }

    #[test]
    fn a_gap_stands_for_lines_or_text() {
        assert!(matches("a\n...\nd\n...", "a\nb\nc\nd"));
        assert!(!matches("a\n...\nd", "a\nd\ne"));
        assert!(matches("on ... hosts; ...", "on 2 or 3 hosts; done"));
        assert!(!matches("on ... hosts", "on 2 disks"));
        assert!(!matches("on ... hosts", "on\nhosts"));
    }

    #[test]
    fn unordered_rows_must_each_be_printed_once() {
        let any_order = Comparison {
            is_unordered: true,
            ..Comparison::default()
        };
        assert!(any_order.matches("a ...\na b\nc", "c\na b\na d"));
        assert!(any_order.matches("b\n...", "a\nb"));
        assert!(!any_order.matches("b", "a\nb"));
        assert!(!any_order.matches("a\na\n...", "a\nb"));
    }

    #[test]
    fn a_page_can_mask_more() {
        let own = Comparison {
            masks: &[Regex::new(r"\d copy|\d copies").unwrap()],
            is_unordered: false,
        };
        assert!(own.matches("has 1 copy", "has   2   copies"));
        assert!(!own.matches("has 1 copy", "had 1 copy"));
    }

    #[test]
    fn the_difference_marks_only_changed_lines() {
        assert_eq!(
            Comparison::default().difference("1 s\nold", "2 s\nnew"),
            "The page shows:\n    1 s\n  - old\nThe command printed:\n    2 s\n  + new"
        );
    }
}
