//! The only module that reads clocks or system randomness.
//!
//! Other code receives the time and a seed, which makes it reproducible.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use dfnode_gossip::Now;
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::time::Instant;

use crate::simulated;

/// The process's monotonic clock; all parts share its origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock;

impl Clock {
    /// Returns the time since the clock was first used.
    ///
    /// This is tokio's clock, so pausing tokio's time in a test pauses it too.
    pub fn now() -> Now {
        let origin = origin();
        Self::since(origin, Instant::now())
    }

    /// The moment of tokio's `instant`.
    #[doc(hidden)]
    pub fn at(instant: Instant) -> Now {
        Self::since(origin(), instant)
    }

    fn since(origin: Instant, instant: Instant) -> Now {
        let passed = instant.saturating_duration_since(origin);
        Now::from_micros(u64::try_from(passed.as_micros()).unwrap_or(u64::MAX))
    }

    /// The moment `at` for tokio's `sleep_until`.
    pub fn instant(at: Now) -> Instant {
        let origin = origin();
        origin
            .checked_add(Duration::from_micros(at.as_micros()))
            .unwrap_or_else(|| origin + FAR_FUTURE)
    }
}

/// The duration that tokio uses for "never".
const FAR_FUTURE: Duration = Duration::from_hours(30 * 365 * 24);

fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    *ORIGIN.get_or_init(Instant::now)
}

/// Returns the wall clock in milliseconds since 1970, or zero before that. It may go backwards.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the wall clock"
)]
pub fn unix_millis() -> u64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |passed| {
            u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)
        })
        .saturating_add_signed(simulated::host().map_or(0, |host| host.clock_offset_millis()))
}

/// Returns a recorded time, or 0 if it lies in the future. A clock that was ahead wrote that, so it could be of any age.
pub fn unless_future(unix_ms: u64) -> u64 {
    /// A time service may set a clock back by this much without any fault.
    const SLACK_MS: u64 = 5000;
    if unix_ms > unix_millis().saturating_add(SLACK_MS) {
        0
    } else {
        unix_ms
    }
}

/// Returns cryptographically secure random bytes.
///
/// # Panics
///
/// If the operating system's generator fails, because no key could be generated safely.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the operating system has no random bytes");
    bytes
}

/// Returns a random seed for a state machine.
pub fn seed() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// The processor time that this process has used.
#[doc(hidden)]
pub fn processor_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_clock_follows_tokio_and_converts_both_ways() {
        // Initialize the origin before advancing time, or it would be in the future for concurrent tests.
        Clock::now();
        // This runtime's clock may have stopped a moment before another test made the origin.
        tokio::time::advance(Duration::from_secs(1)).await;
        let before = Clock::now();
        tokio::time::advance(Duration::from_secs(3)).await;
        let after = Clock::now();
        assert_eq!(after - before, Duration::from_secs(3));
        assert_eq!(
            Clock::instant(after) - Clock::instant(before),
            Duration::from_secs(3)
        );
    }

    #[test]
    fn the_maximum_time_converts_without_overflow() {
        assert!(Clock::instant(Now::from_micros(u64::MAX)) > Clock::instant(Clock::now()));
    }

    #[test]
    fn seeds_differ() {
        assert_ne!(seed(), seed());
    }
}
