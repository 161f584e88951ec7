//! A second opinion on the time, so that a wrong clock makes the record forget nothing. It does no I/O and reads no clock.
//!
//! An entry whose `until` has passed has no effect and does not spread. It stays on the disk, and returns if the clock
//! goes back. The node forgets it when a second time has passed `until` too. That time is saved with the record, and
//! follows the wall clock at no more than 9/8 of the monotonic clock's speed.

use std::time::Duration;

use tokio::time::Instant;

/// The wall clock has jumped if it has run this much faster or slower than the monotonic one.
const JUMP: Duration = Duration::from_secs(2);

/// Follows the wall clock, but hardly faster than time passes while the daemon runs.
#[derive(Debug)]
pub(super) struct GuardedClock {
    /// A time that has passed, in milliseconds since 1970.
    pub(super) passed: u64,
    /// The last reading of both clocks.
    pub(super) last: (Instant, u64),
}

impl GuardedClock {
    /// Returns whether the wall clock has jumped. `oldest` is when the oldest entry that can lapse was written.
    pub(super) fn advance(&mut self, now: Instant, unix_ms: u64, oldest: Option<u64>) -> bool {
        let (then, unix_then) = std::mem::replace(&mut self.last, (now, unix_ms));
        let elapsed = u64::try_from((now - then).as_millis()).unwrap_or(0);
        // Adding an eighth lets `passed` catch up with the time in which the daemon did not run.
        let passed = self.passed.saturating_add(elapsed + elapsed / 8);
        self.passed = passed.max(oldest.unwrap_or(unix_ms)).min(unix_ms);
        Duration::from_millis(unix_ms.abs_diff(unix_then + elapsed)) > JUMP
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_elapsed_time_and_no_jump() {
        let mut now = Instant::now();
        let mut witness = GuardedClock {
            passed: 0,
            last: (now, 100_000),
        };
        for (seconds, clock, passed, has_jumped) in [
            (0, 100_000, 99_000, false),
            (16, 116_000, 116_000, false),
            (8, 9_000_000, 125_000, true),
            (8, 5, 5, true),
            (8, 140_000, 99_000, true),
            (400, 540_000, 540_000, false),
        ] {
            now += Duration::from_secs(seconds);
            assert_eq!(witness.advance(now, clock, Some(99_000)), has_jumped);
            assert_eq!(witness.passed, passed);
        }
    }
}
