//! Counts consecutive failures of a source, which determine the backoff and when the retries end.

use std::time::Duration;

use dfnode_gossip::Now;

use crate::source_retries::{INITIAL_BACKOFF, MAX_DOUBLINGS, MAX_FAILURES, NO_BYTE_TIMEOUT};

/// A task fails after this many consecutive failures without a complete block. This allows for a 4 MiB block delivered
/// in 4 KiB responses.
const MAX_FAILURES_PER_BLOCK: u32 = 1000;
/// Failures older than this are forgotten.
const FAILURES_TTL: Duration = Duration::from_mins(2);

/// Consecutive failures since the last complete block.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FailureStreak {
    /// Failures since the last new byte.
    count: u32,
    /// Failures since the last complete block.
    since_block: u32,
    /// When the last new byte arrived, or else when the first failed read started.
    since: Option<Now>,
    last: Option<Now>,
    /// The block that the last read has left unfinished, and the most bytes that a read has received of it.
    furthest: (u32, u64),
    /// Failures that were permanent for their reader.
    pub(super) finals: u32,
}

impl FailureStreak {
    /// Records the failure of a read that last received data at `last_data_at`.
    pub(super) fn add(&mut self, now: Now, last_data_at: Now) {
        let is_old = |last| last_data_at.saturating_since(last) >= FAILURES_TTL;
        if self.last.is_some_and(is_old) {
            *self = Self::default();
        }
        self.count += 1;
        self.since_block += 1;
        self.since.get_or_insert(last_data_at);
        self.last = Some(now);
    }

    /// Records that a read has received `bytes` of an unfinished `block`.
    ///
    /// A host that `resumes` after its own failure goes on at its next byte. Any other begins the block anew, and so
    /// receives the same bytes again if the source always breaks off at one offset. Those do not extend the retries.
    pub(super) const fn note_bytes(&mut self, block: u32, bytes: u64, resumes: bool) {
        let is_further = block != self.furthest.0 || bytes > self.furthest.1;
        if is_further {
            self.furthest = (block, bytes);
        }
        if is_further || resumes {
            (self.count, self.since) = (0, None);
        }
    }

    pub(super) fn backoff(&self) -> Duration {
        INITIAL_BACKOFF * (1 << self.count.min(MAX_DOUBLINGS))
    }

    /// Whether the retry limits have been reached.
    pub(super) fn is_over(&self, now: Now, timeout: Duration) -> bool {
        let lasts = self.since.map(|since| now.saturating_since(since));
        let lasts = lasts.unwrap_or_default();
        self.count >= MAX_FAILURES && lasts >= timeout
            || self.since_block >= MAX_FAILURES_PER_BLOCK
            || lasts >= NO_BYTE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source_retries::MIN_RETRY_TIME;

    #[test]
    fn only_new_bytes_extend_the_retry_time() {
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        for (block, reports, resumes, is_over) in [
            (7, &[100][..], false, true),
            (7, &[40, 100], false, true),
            (7, &[40, 200], false, false),
            (7, &[40], true, false),
            (8, &[40], false, false),
        ] {
            let mut streak = FailureStreak::default();
            streak.note_bytes(7, 100, false);
            for second in 0..4 {
                streak.add(at(second), at(second));
            }
            assert!(!streak.is_over(at(18), MIN_RETRY_TIME));
            for bytes in reports {
                streak.note_bytes(block, *bytes, resumes);
            }
            streak.add(at(19), at(19));
            assert_eq!(streak.is_over(at(19), MIN_RETRY_TIME), is_over);
        }
    }
}
