//! Decides whether a job reads a file again after a failure. It does no I/O and reads no clock.
//!
//! A definite answer of the source ends the job, such as a refusal of a fresh login. Any other fault of the source may
//! pass, so the job waits for that.

use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_node::get::GetError;
use dfnode_source::Pause;
use tokio::time::Instant;

/// The pauses stay short, because the job should go on soon after its source is back.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// A preheat fails when a file has failed for this long without progress.
const PREHEAT_PATIENCE: Duration = Duration::from_mins(5);
/// The same for a pin. It bounds how long the node keeps a login that never expires.
const PIN_PATIENCE: Duration = Duration::from_hours(24);

/// What an attempt has learned besides its error.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::jobs) struct AttemptFindings {
    /// How many bytes of the file this host had at its end.
    pub(in crate::jobs) bytes: u64,
    /// Whether the source's last failure will repeat itself, as an untrusted certificate does.
    pub(in crate::jobs) is_final: bool,
}

/// The failures of one file.
pub(in crate::jobs) struct Retries {
    patience: Duration,
    /// Whether each attempt gets a new token if the last one has expired.
    can_log_in: bool,
    most_bytes: u64,
    streak: Option<FailureStreak>,
}

/// The failures since the last progress.
struct FailureStreak {
    since: Instant,
    failures: u32,
    was_refused: bool,
}

impl Retries {
    pub(in crate::jobs) const fn new(is_pin: bool, can_log_in: bool) -> Self {
        Self {
            patience: if is_pin {
                PIN_PATIENCE
            } else {
                PREHEAT_PATIENCE
            },
            can_log_in,
            most_bytes: 0,
            streak: None,
        }
    }

    /// The pause before the next attempt, or `None` if the job fails with `error`.
    pub(in crate::jobs) fn next(
        &mut self,
        now: Instant,
        error: &GetError,
        attempt: AttemptFindings,
    ) -> Option<Duration> {
        let has_progressed = attempt.bytes > self.most_bytes;
        if has_progressed {
            self.most_bytes = attempt.bytes;
            self.streak = None;
        }
        let streak = self.streak.get_or_insert(FailureStreak {
            since: now,
            failures: 0,
            was_refused: false,
        });
        let may_pass = match error {
            GetError::SourceRefused { .. } => {
                has_progressed || self.can_log_in && !streak.was_refused
            }
            GetError::SourceFailed { .. } => has_progressed || !attempt.is_final,
            // While a registry or hub is down, its requests go only to peers.
            GetError::NoSource => true,
            GetError::NotFound
            | GetError::DigestMismatch { .. }
            | GetError::NoSpace
            | GetError::Timeout
            | GetError::Changed
            | GetError::Unproved
            | GetError::Cluster { .. }
            | GetError::Usage { .. }
            | GetError::Cancelled
            | GetError::Internal { .. } => false,
        };
        let asked_for = error.pause().map(|pause| pause.length);
        let has_time = now - streak.since < self.patience
            || asked_for.is_some() && streak.failures < Pause::MAX_IN_A_ROW;
        let pause = asked_for.unwrap_or_else(|| BACKOFF.delay(streak.failures));
        streak.failures += 1;
        streak.was_refused = matches!(error, GetError::SourceRefused { .. });
        (may_pass && has_time).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: GetError = GetError::SourceRefused { status: 401 };

    fn failed(what: &str) -> GetError {
        let what = what.to_owned();
        GetError::SourceFailed { what }
    }

    /// For how many minutes a job tries while each attempt fails in this way.
    fn minutes(is_pin: bool, error: &GetError, is_final: bool) -> u64 {
        let (began, mut waited) = (Instant::now(), Duration::ZERO);
        let mut retries = Retries::new(is_pin, true);
        let attempt = AttemptFindings { bytes: 1, is_final };
        while let Some(pause) = retries.next(began + waited, error, attempt) {
            waited += pause;
        }
        waited.as_secs() / 60
    }

    #[test]
    fn only_a_passing_fault_is_waited_out() {
        assert_eq!(minutes(true, &failed("down"), false), 24 * 60);
        assert_eq!(minutes(false, &failed("down"), false), 5);
        let busy = failed("it is busy (status 429) and asks for a pause of 300 s");
        assert_eq!(minutes(false, &busy, false), 25);
        assert_eq!(minutes(true, &failed("untrusted"), true), 0);
        assert_eq!(minutes(true, &GetError::NotFound, false), 0);
        assert_eq!(minutes(true, &REFUSED, false), 0);
    }

    #[test]
    fn a_long_layer_may_outlast_many_tokens() {
        let (mut retries, mut now) = (Retries::new(false, true), Instant::now());
        let mut attempt = AttemptFindings::default();
        for bytes in 0..100 {
            now += Duration::from_mins(1);
            attempt.bytes = bytes;
            assert!(retries.next(now, &REFUSED, attempt).is_some());
        }
        assert_eq!(retries.next(now, &REFUSED, attempt), None);
    }
}
