//! Measures the disk's rate while the write queue is full, which is when the disk holds downloads up.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::DiskLimit;

use crate::entry::FULL_RUN_BYTES;

/// The queue is full when this many bytes wait. It has caught up at half of that.
pub(crate) const MAX_WAITING_BYTES: i64 = 32 * 1024 * 1024;
/// The rate is known once the queue has been full for this long.
const RATED_AFTER: Duration = Duration::from_millis(250);
/// It counts as a limit only later, so that equally slow hosts have told their rates before any gives up its reading.
const REACHED_AFTER: Duration = Duration::from_millis(750);

/// When the queue became full, and the bytes that have left it since.
#[derive(Debug, Default)]
pub(crate) struct FullQueuePeriod(Option<(Now, u64)>);

impl FullQueuePeriod {
    /// Notes that `freed` bytes have left the queue, in which `waiting` bytes remain.
    pub(crate) const fn note(&mut self, now: Now, waiting: i64, freed: u64) {
        self.0 = match self.0 {
            None if waiting >= MAX_WAITING_BYTES => Some((now, 0)),
            Some((since, written)) if waiting >= MAX_WAITING_BYTES / 2 => {
                Some((since, written + freed))
            }
            None | Some(_) => None,
        };
    }

    pub(crate) fn limit(&self, now: Now) -> Option<DiskLimit> {
        let (since, written) = self.0?;
        let took = now.saturating_since(since);
        // The running write may be almost done.
        let bytes = u128::from(written) + FULL_RUN_BYTES as u128;
        (took >= RATED_AFTER).then(|| DiskLimit {
            bytes_per_sec: u64::try_from(bytes * 1000 / took.as_millis()).unwrap_or(u64::MAX),
            is_reached: took >= REACHED_AFTER,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_a_queue_that_stays_full_limits() {
        let at = |millis: u64| Now::from_micros(millis * 1000);
        let mut queue = FullQueuePeriod::default();
        let limit = |queue: &FullQueuePeriod, millis| {
            let limit = queue.limit(at(millis))?;
            Some((limit.bytes_per_sec / MIB, limit.is_reached))
        };
        queue.note(at(0), MAX_WAITING_BYTES - 1, 0);
        assert_eq!(limit(&queue, 1000), None);
        queue.note(at(1000), MAX_WAITING_BYTES, 0);
        assert_eq!(limit(&queue, 1100), None);
        queue.note(at(1400), MAX_WAITING_BYTES - 1, 3 * MIB);
        assert_eq!(limit(&queue, 1500), Some((8, false)));
        assert_eq!(limit(&queue, 2000), Some((4, true)));
        queue.note(at(2000), MAX_WAITING_BYTES / 4, 24 * MIB);
        assert_eq!(limit(&queue, 2000), None);
    }
}
