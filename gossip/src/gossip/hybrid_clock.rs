//! The hybrid logical clock that orders our writes.

use crate::Now;
use crate::wire::MAX_CLOCK;

/// How far ahead our clock may have been before a restart. Two centuries covers hosts that boot with a date long past.
const MAX_AHEAD_MS: u64 = 200 * 365 * 24 * 3600 * 1000;

/// Counts milliseconds from our generation (roughly Unix time) and jumps ahead of any timestamp that it must follow.
#[derive(Debug)]
pub(super) struct HybridClock {
    generation: u64,
    started: Now,
    last: u64,
}

impl HybridClock {
    pub(super) fn new(generation: u64, now: Now) -> Self {
        Self {
            generation,
            started: now,
            last: 0,
        }
    }

    /// Whether our clock could plausibly have reached `seen` before a restart.
    pub(super) fn is_plausible(&self, now: Now, seen: u64) -> bool {
        let elapsed = u64::try_from((now - self.started).as_millis()).unwrap_or(u64::MAX);
        let ours = self.generation.saturating_add(elapsed).max(self.last);
        seen <= ours.saturating_add(MAX_AHEAD_MS)
    }

    /// Returns a timestamp later than `seen` and all earlier results.
    pub(super) fn tick(&mut self, now: Now, seen: u64) -> u64 {
        let elapsed = u64::try_from((now - self.started).as_millis()).unwrap_or(u64::MAX);
        self.last = self
            .generation
            .saturating_add(elapsed)
            .max(self.last.saturating_add(1))
            .max(seen.saturating_add(1))
            .min(MAX_CLOCK);
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_time_and_never_repeats() {
        let mut clock = HybridClock::new(1000, Now::from_micros(5_000_000));
        assert_eq!(clock.tick(Now::from_micros(5_000_000), 0), 1000);
        assert_eq!(clock.tick(Now::from_micros(5_000_000), 0), 1001);
        assert_eq!(clock.tick(Now::from_micros(7_000_000), 0), 3000);
        assert_eq!(clock.tick(Now::from_micros(7_000_000), 9000), 9001);
        assert_eq!(clock.tick(Now::from_micros(6_000_000), 0), 9002);
    }
    #[test]
    fn implausible_timestamps_are_rejected() {
        let mut clock = HybridClock::new(1_764_000_000_000, Now::from_micros(0));
        let now = Now::from_micros(1);
        assert!(clock.is_plausible(now, 1_764_000_000_000 + 100 * 365 * 24 * 3_600_000));
        assert!(!clock.is_plausible(now, MAX_CLOCK));
        assert!(clock.tick(now, 0) < MAX_CLOCK);
    }
}
