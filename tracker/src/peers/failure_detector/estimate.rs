//! A moving average of times that fades while it gets no samples.

use std::time::Duration;

use dfnode_gossip::Now;

/// Without samples, an estimate halves in this time, or in twice its own if that is longer.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// A cautious estimate takes no sample for more than this, plus three times its own value.
const MAX_JUMP: Duration = Duration::from_millis(250);

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Estimate {
    value: Duration,
    sampled: Now,
}

impl Estimate {
    pub(super) fn at(&self, now: Now) -> Duration {
        let half_life = HALF_LIFE.max(self.value * 2);
        if self.age(now) < half_life {
            return self.value;
        }
        let halvings = self.age(now).as_millis() / half_life.as_millis();
        self.value / (1 << halvings.min(31))
    }

    pub(super) const fn age(&self, now: Now) -> Duration {
        now.saturating_since(self.sampled)
    }

    /// Moves half the way to `sample`.
    pub(super) fn follow(&mut self, now: Now, sample: Duration) {
        (self.value, self.sampled) = ((self.at(now) + sample) / 2, now);
    }

    /// Moves cautiously, so that only several long samples in a row make the estimate long.
    pub(super) fn lean(&mut self, now: Now, sample: Duration) {
        let value = self.at(now);
        let sample = sample.min(value * 3 + MAX_JUMP);
        (self.value, self.sampled) = ((value * 7 + sample) / 8, now);
    }
}
