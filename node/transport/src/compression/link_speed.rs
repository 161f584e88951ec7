//! Measures whether the network is slower than the compressor, or than making a delta.

use std::time::Duration;

use dfnode_gossip::Now;

/// The link is slow if it needs longer than [`SAMPLE_TIME`] for this many bytes: 1.3 Gbit/s, about half of what one
/// processor compresses.
const SAMPLE_BYTES: usize = 16_000_000;
const SAMPLE_TIME: Duration = Duration::from_millis(100);

/// The rate of all uploads together. Only time with a block on the wire counts, so waiting for the source, the disk or
/// the compressor does not make the link look slow.
#[derive(Default)]
pub(super) struct LinkSpeed {
    uploads: usize,
    /// When `uploads` last changed.
    changed: Option<Now>,
    busy: Duration,
    bytes: usize,
    /// `busy` and `bytes` of the last complete sample.
    last: (Duration, usize),
}

impl LinkSpeed {
    pub(super) fn is_slow(&self) -> bool {
        self.last.0 >= SAMPLE_TIME
    }

    /// Whether the link needs longer than `time` for `bytes`. It counts as fast until it has been measured.
    pub(super) const fn needs_longer(&self, bytes: usize, time: Duration) -> bool {
        let (busy, sent) = self.last;
        busy.as_nanos() * bytes as u128 > time.as_nanos() * sent as u128
    }

    pub(super) fn begin(&mut self, now: Now) {
        self.advance(now);
        self.uploads += 1;
    }

    pub(super) fn end(&mut self, now: Now, delivered: usize) {
        self.bytes += delivered;
        self.advance(now);
        self.uploads -= 1;
    }

    fn advance(&mut self, now: Now) {
        if let Some(since) = self.changed.replace(now).filter(|_| self.uploads > 0) {
            self.busy += now.saturating_since(since);
        }
        if self.busy >= SAMPLE_TIME || self.bytes >= SAMPLE_BYTES {
            self.last = (self.busy, self.bytes);
            (self.busy, self.bytes) = (Duration::ZERO, 0);
        }
    }
}
