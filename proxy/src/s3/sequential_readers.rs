//! Recognizes the clients that read an object in order.

use std::ops::Range;
use std::time::Duration;

use dfnode_content::upstream::ExpiringMap;
use parking_lot::Mutex;

/// The limit on the bytes ahead of a client. It is also never more than the client has read.
const MAX_AHEAD_BYTES: u64 = 64 * 1024 * 1024;
/// From this many requests on, a client counts as reading in order.
const MIN_REQUESTS: u32 = 3;
/// A client that pauses for this long begins anew. A fetch that makes no progress for as long is given up.
pub(super) const IDLE_TTL: Duration = Duration::from_mins(1);

/// The run of each version that is being read.
#[derive(Debug)]
pub(crate) struct Readers(Mutex<ExpiringMap<[u8; 32], SequentialRun>>);

impl Default for Readers {
    fn default() -> Self {
        Self(Mutex::new(ExpiringMap::new(IDLE_TTL)))
    }
}

impl Readers {
    /// Adds a request for the version with this `key`. Returns the range to fetch ahead, if any.
    pub(super) fn add(&self, key: [u8; 32], range: &Range<u64>, length: u64) -> Option<Range<u64>> {
        let runs = self.0.lock();
        let mut run = runs.get(&key).unwrap_or_default();
        let ahead = run.add(range, length);
        runs.insert(key, run);
        ahead
    }
}

/// Requests for neighbouring ranges. Clients send several at once, so they arrive only roughly in order.
#[derive(Debug, Clone, Default)]
struct SequentialRun {
    span: Range<u64>,
    requests: u32,
    requested: u64,
    /// The end of what was fetched ahead.
    fetched: u64,
}

impl SequentialRun {
    /// Adds a request. Returns the range to fetch ahead, if any.
    fn add(&mut self, range: &Range<u64>, length: u64) -> Option<Range<u64>> {
        let is_near = range.start <= self.span.end.saturating_add(MAX_AHEAD_BYTES)
            && range.end.saturating_add(MAX_AHEAD_BYTES) >= self.span.end;
        if self.requests == 0 || !is_near {
            *self = Self::default();
            self.span = range.clone();
        }
        self.span = self.span.start.min(range.start)..self.span.end.max(range.end);
        self.requests = self.requests.saturating_add(1);
        self.requested = self.requested.saturating_add(range.end - range.start);
        let spanned = self.span.end - self.span.start;
        if self.requests < MIN_REQUESTS || self.requested < spanned - spanned / 8 {
            return None;
        }
        let window = spanned.min(MAX_AHEAD_BYTES);
        let ahead =
            self.fetched.max(self.span.end)..length.min(self.span.end.saturating_add(window));
        // Few long ranges cost the source fewer requests than many short ones.
        if ahead.is_empty() || ahead.end < length && ahead.end - ahead.start < window / 2 {
            return None;
        }
        self.fetched = ahead.end;
        Some(ahead)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// What is fetched ahead for reads of a MiB at these offsets, all in MiB.
    fn ahead(offsets: impl IntoIterator<Item = u64>, length: u64) -> Vec<Range<u64>> {
        let mut run = SequentialRun::default();
        let add = |at: u64| run.add(&(at * MIB..(at + 1) * MIB), length * MIB);
        let ranges = offsets.into_iter().filter_map(add);
        ranges.map(|it| it.start / MIB..it.end / MIB).collect()
    }

    #[test]
    fn the_window_grows_and_ends_with_the_object() {
        assert_eq!(ahead([1, 0, 2, 3, 4, 5], 11), [3..6, 6..8, 8..11]);
        let last = ahead(0..500, 1000).pop().unwrap();
        assert!((532..=564).contains(&last.end), "{last:?}");
    }

    #[test]
    fn scattered_reads_fetch_nothing_ahead() {
        assert_eq!(ahead([999, 0, 10, 20, 30, 500, 501], 1000), []);
    }
}
