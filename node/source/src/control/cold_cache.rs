//! Judges whether a server is a cache that lacks the file. It reads no clock and does no I/O.
//!
//! Such a cache fetches the file from its beginning for each request, so the later a range, the later its first byte. Any
//! server is late now and then, though. A range that was late, but came before a cache could have got there, is therefore
//! followed by one more trial. Only one, because a cache whose source is faster than this host's connection looks the same.

use std::time::Duration;

use tokio::time::Instant;

/// A first byte is early if it takes less than this part of the time in which one response would reach its offset.
const EARLY_SHARE: f64 = 0.75;
/// No byte is early after this time. A cache may fetch for as long as its request stays open.
const MAX_EARLY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum ColdCache {
    /// No range has been late.
    #[default]
    Unseen,
    /// One range was late, which counts until this time.
    Suspected(Instant),
    /// Its first byte was early all the same, so the next trial decides.
    Doubted,
    /// That trial was late too, which counts until this time.
    Confirmed(Instant),
}

/// Whether a first byte after this `wait` is early, at an offset that one response needs `to_reach`.
fn is_early(wait: Duration, to_reach: Duration) -> bool {
    wait < to_reach.mul_f64(EARLY_SHARE).min(MAX_EARLY)
}

impl ColdCache {
    /// Whether the server should get no further request for a range.
    pub(super) fn is_assumed(self, now: Instant) -> bool {
        matches!(self, Self::Suspected(end) | Self::Confirmed(end) if now < end)
    }

    pub(super) const fn needs_trial(self) -> bool {
        matches!(self, Self::Doubted)
    }

    /// Whether a late range may yet show that the server is no such cache.
    pub(super) fn may_be_doubted(self, wait: Duration, to_reach: Duration) -> bool {
        matches!(self, Self::Suspected(_)) && is_early(wait, to_reach)
    }

    /// Records a late range, which counts `until` then.
    pub(super) fn on_late_range(&mut self, now: Instant, until: Instant) {
        *self = match *self {
            Self::Doubted => Self::Confirmed(until),
            Self::Confirmed(end) if now < end => Self::Confirmed(until),
            Self::Unseen | Self::Suspected(_) | Self::Confirmed(_) => Self::Suspected(until),
        };
    }

    /// Records the first byte of a range. Returns whether it has raised the doubt.
    pub(super) fn on_first_byte(
        &mut self,
        wait: Duration,
        to_reach: Duration,
        is_late: bool,
    ) -> bool {
        let raises_doubt = is_late && self.may_be_doubted(wait, to_reach);
        if raises_doubt {
            *self = Self::Doubted;
        } else if !is_late && self.needs_trial() && is_early(wait, to_reach) {
            *self = Self::Unseen;
        }
        raises_doubt
    }
}
