//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each retry, up to a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff that grows from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// The delay that follows this many `earlier` ones.
    pub fn delay(self, earlier: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier);
        self.first.saturating_mul(factor).min(self.max)
    }

    /// All delays in order, without end.
    pub fn delays(self) -> impl Iterator<Item = Duration> {
        (0..).map(move |earlier| self.delay(earlier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let seconds = backoff.delays().take(5).map(|delay| delay.as_secs());
        assert_eq!(seconds.collect::<Vec<_>>(), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.delay(u32::MAX).as_secs(), 5);
    }
}
