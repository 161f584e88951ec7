//! Decides when a link's blocks are spread over several lanes.
//!
//! One lane keeps one processor busy at each end, which carries about 1.3 GB/s. On a slower path further lanes would only
//! delay each other's blocks, so they exist only while the first one is fast.
//!
//! While a link's first lane carries more than 500 MB/s, the sender opens another, and each free lane takes the next
//! block. A host uses one lane for every four of its processors, and at most four. A further lane closes when it
//! carries less than 70 MB/s, because on a slow path lanes only delay each other's blocks. If one breaks, its blocks
//! are sent again over the link.

use std::thread::available_parallelism;
use std::time::Duration;

use tokio::time::Instant;

/// The most lanes that one end of a link sends on. A peer with version 5 of the lane protocol reads this many at once.
pub(super) const MAX_LANES_PER_LINK: usize = 4;
/// The number of processors that a host needs for each lane it sends on. The disk and the program need some too.
const PROCESSORS_PER_LANE: usize = 4;
/// A lane's speed is measured as the time that it takes to send this many bytes, which is more than a socket's buffers
/// hold.
const SAMPLE_BYTES: usize = 16 * 1024 * 1024;

/// When a link gets further lanes, and when it gives lanes up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LaneScaler {
    /// The limit on the lanes, including the first.
    pub(crate) most: usize,
    /// A first lane that carries a sample within this time gets another beside it.
    pub(crate) fast: Duration,
    /// A further lane that does not carry a sample within this time is closed.
    pub(crate) slow: Duration,
    /// The first lane is closed after one to two times this long without a block. A link may last much longer, and its
    /// idle lanes would take the places of busy ones.
    pub(crate) idle: Duration,
}

impl LaneScaler {
    /// Lanes are added above 500 MB/s each, and closed below 70 MB/s.
    pub(crate) fn of_host() -> Self {
        let processors = available_parallelism().map_or(1, usize::from);
        Self {
            most: (processors / PROCESSORS_PER_LANE).clamp(1, MAX_LANES_PER_LINK),
            fast: Duration::from_millis(32),
            slow: Duration::from_millis(250),
            idle: Duration::from_secs(10),
        }
    }
}

/// Measures one lane's speed.
#[derive(Debug)]
pub(super) struct LaneSpeed {
    /// When the current sample began.
    pub(super) since: Instant,
    bytes: usize,
}

impl LaneSpeed {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            since: now,
            bytes: 0,
        }
    }

    /// Counts a block. Returns the time of the sample that it completes.
    pub(super) fn add(&mut self, now: Instant, bytes: usize) -> Option<Duration> {
        self.bytes += bytes;
        (self.bytes >= SAMPLE_BYTES).then(|| now - std::mem::replace(self, Self::new(now)).since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_slows_only_one_sample() {
        let start = Instant::now();
        let mut pace = LaneSpeed::new(start);
        let took = [1000, 1010, 1020, 1030].map(|millis| {
            let took = pace.add(start + Duration::from_millis(millis), SAMPLE_BYTES / 2);
            took.map(|it| it.as_millis())
        });
        assert_eq!(took, [None, Some(1010), None, Some(20)]);
    }
}
