//! Tells a reader that skips through a file from one that takes all of it, in order or in parallel.

use std::ops::Range;

use dfnode_tracker::Layout;

/// A range is *short* up to this length, or if it is shorter than two of the file's blocks.
const SHORT_BYTES: u64 = 256 * 1024;
/// A longer range is always worth the further request that sharing costs.
const MAX_SPARSE_BYTES: u64 = 12 * 1024 * 1024;
/// A range that is not short is shared if it exceeds the file's length divided by this. A reader of the whole file
/// passes two sparse ranges before its order shows, and each host pays for those.
const WIDE_DIVISOR: u64 = 64;
/// A run of this many requests is read in order. The footer of a table takes two.
const MIN_REQUESTS: u32 = 3;
/// The limit on the runs of one file. The one that grew longest ago is forgotten.
const MAX_RUNS: usize = 64;

/// The recent requests for one file.
#[derive(Debug, Clone, Default)]
pub(super) struct Pattern {
    runs: Vec<SequentialRun>,
    /// Whether a short range was read apart from the file's beginning, as a table's footer is.
    has_skipped: bool,
}

/// Requests for neighbouring ranges.
#[derive(Debug, Clone)]
struct SequentialRun {
    span: Range<u64>,
    requests: u32,
}

impl SequentialRun {
    const fn bytes(&self) -> u64 {
        self.span.end - self.span.start
    }

    fn gap_to(&self, range: &Range<u64>) -> u64 {
        let start = self.span.start.max(range.start);
        start.saturating_sub(self.span.end.min(range.end))
    }

    /// Whether a reader in order would ask for `range` soon. Parallel requests overtake each other.
    fn leads_to(&self, range: &Range<u64>) -> bool {
        self.requests >= MIN_REQUESTS
            && self.bytes() > SHORT_BYTES
            && self.gap_to(range) <= self.bytes()
    }
}

impl Pattern {
    /// Adds a request for a file of this `length`, and returns whether it is a sparse reader's. `range` must not be empty.
    pub(super) fn add(&mut self, range: &Range<u64>, length: Option<u64>) -> bool {
        let (bytes, run_start) = (range.end - range.start, self.join(range));
        let likely_length = length.or_else(|| self.guess_length());
        let is_most = likely_length.is_some_and(|length| bytes > length / 2);
        if is_most || self.runs.iter().any(|run| run.leads_to(range)) {
            return false;
        }
        let layout = length.and_then(Layout::of_length);
        if bytes <= SHORT_BYTES || layout.is_some_and(|it| bytes / 2 < u64::from(it.block_bytes()))
        {
            self.has_skipped |= run_start > 0;
            return true;
        }
        let limit = likely_length.map_or(0, |length| MAX_SPARSE_BYTES.min(length / WIDE_DIVISOR));
        // Parallel downloaders cut a file into equal parts.
        self.has_skipped && bytes <= limit && !range.start.is_multiple_of(bytes)
    }

    /// The highest known offset of a reader that has skipped, usually to a footer. A suffix has no known offset.
    fn guess_length(&self) -> Option<u64> {
        let ends = self.runs.iter().map(|run| run.span.end);
        let highest = ends.filter(|end| *end < u64::MAX).max();
        highest.filter(|_| self.has_skipped)
    }

    /// Joins `range` with the runs that it nearly touches, and returns where they begin. A repeated request does not count.
    fn join(&mut self, range: &Range<u64>) -> u64 {
        let has_it =
            |run: &&SequentialRun| run.span.start <= range.start && range.end <= run.span.end;
        if let Some(run) = self.runs.iter().find(has_it) {
            return run.span.start;
        }
        let (mut span, mut requests) = (range.clone(), 1_u32);
        let slack = (range.end - range.start) / 8;
        for run in self.runs.extract_if(.., |run| run.gap_to(range) <= slack) {
            span = span.start.min(run.span.start)..span.end.max(run.span.end);
            requests = requests.saturating_add(run.requests);
        }
        if self.runs.len() >= MAX_RUNS {
            self.runs.remove(0);
        }
        let start = span.start;
        self.runs.push(SequentialRun { span, requests });
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;
    const FOOTER: (u64, u64) = (999 * MB, 65_536);

    /// How many of these requests are sparse. Each has a start and a length.
    fn sparse(requests: impl IntoIterator<Item = (u64, u64)>, length: Option<u64>) -> usize {
        let mut pattern = Pattern::default();
        let ranges = requests
            .into_iter()
            .map(|(start, bytes)| start..start + bytes);
        ranges.filter(|range| pattern.add(range, length)).count()
    }

    #[test]
    fn a_column_stays_sparse_when_read_again() {
        for bytes in [20_000, MB, 8 * MB] {
            let query = [FOOTER]
                .into_iter()
                .chain((0..19).map(|n| (4 + n * 50 * MB, bytes)));
            assert_eq!(sparse(query.cycle().take(80), None), 80);
        }
    }

    #[test]
    fn a_reader_in_order_soon_shares() {
        assert_eq!(sparse((0..99).map(|n| (n << 16, 1 << 16)), None), 4);
        let groups = (0..99).map(|n| (4 + n * (MB + 100), MB));
        assert_eq!(sparse([FOOTER].into_iter().chain(groups), None), 3);
        assert_eq!(sparse([(0, 8), (8, 900), (77 * MB, 3 * MB)], None), 2);
    }

    #[test]
    fn a_parallel_download_shares_in_any_order() {
        let parts = (0..16).map(|n| (n * 7 % 16 * MB, MB));
        assert_eq!(
            sparse(parts.clone().map(|(at, bytes)| (at + 1, bytes)), None),
            0
        );
        assert_eq!(sparse([FOOTER].into_iter().chain(parts), None), 1);
    }

    #[test]
    fn the_files_length_decides_what_is_short() {
        assert_eq!(sparse([(MB, MB)], Some(100 * MB)), 0);
        assert_eq!(sparse([(MB, MB)], Some(9000 * MB)), 1);
        assert_eq!(sparse([(0, 900)], Some(1000)), 0);
    }

    #[test]
    fn a_small_table_that_is_read_whole_is_shared() {
        for bytes in [200_000, 5 * MB] {
            for footer in [bytes, u64::MAX - 65_536] {
                assert_eq!(sparse([(footer, 65_536), (4, bytes)], None), 1);
            }
        }
    }

    #[test]
    fn wide_row_groups_are_shared_from_the_first() {
        let requests = [(60 * MB, 65_536), (4, 8 * MB), (4 + 16 * MB, 8 * MB)];
        assert_eq!(sparse(requests, None), 1);
    }

    #[test]
    fn the_runs_are_bounded() {
        let mut pattern = Pattern::default();
        assert!((0..999).all(|n| pattern.add(&(n * MB..n * MB + 9), None)));
        assert_eq!(pattern.runs.len(), MAX_RUNS);
    }
}
