//! The factor by which waits for peers grow while answers are slow.
//!
//! The tracker's periods and timeouts suit hosts that answer within some tens of milliseconds. If answers take ten times
//! as long, so do these waits, and an overloaded cluster sends the messages of a calm one more slowly.

use std::time::Duration;

/// Each such time that answers wait in queues counts as one in the factor.
const STEP: Duration = Duration::from_millis(50);
const MAX_FACTOR: u32 = 32;
/// The periods suit at least this many bytes per second. Lower rates stretch them up to this many times as much as answers do.
const CALM_RATE: u64 = 10_000_000;
const MAX_RATE_FACTOR: u32 = 8;
/// No period is stretched beyond this, so that a node soon notices when an overload is over.
const MAX_PERIOD: Duration = Duration::from_secs(4);
/// A wait for the source also includes about this many answers of peers.
const SLACK_ANSWERS: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimeoutMultiplier(u32);

impl TimeoutMultiplier {
    pub(crate) const CALM: Self = Self(1);

    /// The factor for answers that wait in queues for `delay`.
    pub(crate) fn at(delay: Duration) -> Self {
        let steps = u32::try_from(delay.as_micros() / STEP.as_micros());
        Self(steps.unwrap_or(MAX_FACTOR).clamp(1, MAX_FACTOR))
    }

    /// Raises the factor for a host that moves so many bytes per second. One that moves nothing may be about to be fast.
    pub(crate) fn at_rate(self, rate: u64) -> Self {
        let times = u32::try_from(CALM_RATE.checked_div(rate).unwrap_or(0));
        let most = (self.0 * MAX_RATE_FACTOR).min(MAX_FACTOR);
        Self(times.unwrap_or(0).clamp(self.0, most))
    }

    pub(crate) const fn factor(self) -> u32 {
        self.0
    }

    pub(crate) const fn is_calm(self) -> bool {
        self.0 == 1
    }

    /// Stretches a timeout that is compared anew each time.
    pub(crate) const fn timeout(self, calm: Duration) -> Duration {
        calm.saturating_mul(self.0)
    }

    /// Stretches a time for which a timer is set.
    pub(crate) fn period(self, calm: Duration) -> Duration {
        self.timeout(calm).min(MAX_PERIOD).max(calm)
    }

    /// What to add to a wait for another host's request to the source.
    pub(crate) const fn slack(self) -> Duration {
        STEP.saturating_mul((self.0 - 1) * SLACK_ANSWERS)
    }
}
