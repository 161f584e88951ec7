//! The numbers of a progress display.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::get::GetProgress;

/// The rate is the average over this time, so it reaches zero this long after the last block.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// The latest progress, with parts that never exceed their whole, and the recent rate.
#[derive(Debug, Default)]
pub(super) struct Figures {
    pub(super) done: u64,
    pub(super) length: Option<u64>,
    pub(super) from_peers: u64,
    pub(super) from_source: u64,
    /// A part of `from_source`, which may be counted before that.
    pub(super) from_parent: u64,
    pub(super) from_cache: u64,
    pub(super) peers: u32,
    /// Bytes per second.
    pub(super) rate: u64,
    /// The bytes that count for the rate, over all restarts.
    moved: u64,
    samples: VecDeque<(Now, u64)>,
}

impl Figures {
    pub(super) fn new(now: Now) -> Self {
        Self {
            samples: [(now, 0)].into(),
            ..Self::default()
        }
    }

    pub(super) fn update(&mut self, progress: &GetProgress) {
        let (done, received) = (self.done, self.done - self.from_cache);
        self.length = progress.length;
        self.done = progress.done_bytes.min(self.length.unwrap_or(u64::MAX));
        // The node counts cached bytes before it has verified and delivered them.
        self.from_cache = progress.from_cache.min(self.done);
        let fresh = self.done - self.from_cache;
        self.from_peers = progress.from_peers.min(fresh);
        self.from_source = progress.from_source.min(fresh - self.from_peers);
        self.peers = progress.peers;
        // The cached part of a resumed download says nothing about the time that the rest takes.
        self.moved += if self.length == Some(progress.from_cache) {
            self.done.saturating_sub(done)
        } else {
            fresh.saturating_sub(received)
        };
    }

    /// Brings the rate up to date.
    pub(super) fn sample(&mut self, now: Now) {
        self.samples.push_back((now, self.moved));
        let is_old = |(at, _): &(Now, u64)| now.saturating_since(*at) >= RATE_WINDOW;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        let (since, before) = self.samples[0];
        let millis = now.saturating_since(since).as_millis().max(1);
        let rate = u128::from(self.moved - before) * 1000 / millis;
        self.rate = rate.try_into().unwrap_or(u64::MAX);
    }

    /// The remaining time at the current rate.
    pub(super) fn seconds_left(&self) -> Option<u64> {
        let left = self.length? - self.done;
        (self.rate > 0).then(|| left.div_ceil(self.rate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    #[test]
    fn the_rate_excludes_resumed_bytes_and_falls() {
        let mut figures = Figures::new(at(0));
        figures.update(&GetProgress {
            done_bytes: 5600,
            from_cache: 5000,
            length: Some(9000),
            ..GetProgress::default()
        });
        let rates = [1, 2, 3, 4, 5, 6].map(|second| {
            figures.sample(at(second));
            figures.rate
        });
        assert_eq!(rates, [600, 300, 200, 150, 120, 0]);
        assert_eq!(figures.seconds_left(), None);
    }
}
