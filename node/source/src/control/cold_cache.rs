//! Judges whether a server is a cache that lacks the file. It reads no clock and does no I/O.
//!
//! Such a cache fetches the file from its beginning for each request, so the later a range, the later its first byte. Any
//! server is late now and then, though. A range that was late, but came before a cache could have got there, raises a doubt.
//! A second trial then decides, because a cache whose source is faster than this host's connection looks the same.

use std::time::Duration;

use tokio::time::Instant;

/// A first byte is early if it takes less than this part of the time in which one response would reach its offset.
const EARLY_SHARE: f64 = 0.75;
/// No byte is early after this time. A cache may fetch for as long as its request stays open.
const MAX_EARLY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
enum Verdict {
    /// A range was late.
    Suspected,
    /// Its first byte, which came at this time, was early all the same.
    Doubted(Instant),
    /// A range that was requested after that was late too.
    Confirmed,
}

/// The verdict on one server, and its end.
#[derive(Debug, Default)]
pub(super) struct ColdCache(Option<(Verdict, Instant)>);

/// Whether a first byte after this `wait` is early, at an offset that one response needs `to_reach`.
fn is_early(wait: Duration, to_reach: Duration) -> bool {
    wait < to_reach.mul_f64(EARLY_SHARE).min(MAX_EARLY)
}

impl ColdCache {
    fn verdict(&self, now: Instant) -> Option<Verdict> {
        self.0.filter(|(_, end)| now < *end).map(|it| it.0)
    }

    /// Whether the server should get no further request for a range.
    pub(super) fn is_assumed(&self, now: Instant) -> bool {
        matches!(
            self.verdict(now),
            Some(Verdict::Suspected | Verdict::Confirmed)
        )
    }

    pub(super) fn needs_trial(&self, now: Instant) -> bool {
        matches!(self.verdict(now), Some(Verdict::Doubted(_)))
    }

    /// Whether a range that is late after this `wait` may be so by chance.
    pub(super) fn may_be_chance(&self, now: Instant, wait: Duration, to_reach: Duration) -> bool {
        let is_first_trial = match self.verdict(now) {
            Some(Verdict::Suspected) => true,
            Some(Verdict::Doubted(since)) => wait > now - since,
            Some(Verdict::Confirmed) | None => false,
        };
        is_first_trial && is_early(wait, to_reach)
    }

    /// Records that a range is late after this `wait`. The verdict `lasts` so long.
    pub(super) fn on_late_range(&mut self, now: Instant, wait: Duration, lasts: Duration) {
        let verdict = match self.verdict(now) {
            // One pause of the server delays the trials of all reads.
            Some(Verdict::Doubted(since)) if wait > now - since => return,
            Some(Verdict::Doubted(_) | Verdict::Confirmed) => Verdict::Confirmed,
            Some(Verdict::Suspected) | None => Verdict::Suspected,
        };
        self.0 = Some((verdict, now + lasts));
    }

    /// Records the first byte of a late range. Returns whether its read should make a second trial.
    pub(super) fn on_late_byte(
        &mut self,
        now: Instant,
        wait: Duration,
        to_reach: Duration,
    ) -> bool {
        let may_be_chance = self.may_be_chance(now, wait, to_reach);
        if may_be_chance && let Some((verdict @ Verdict::Suspected, _)) = &mut self.0 {
            *verdict = Verdict::Doubted(now);
        }
        may_be_chance
    }

    /// Records the first byte of a range that was not late.
    pub(super) fn on_prompt_byte(&mut self, now: Instant, wait: Duration, to_reach: Duration) {
        if self.needs_trial(now) && is_early(wait, to_reach) {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Duration = Duration::from_millis(400);
    const FAR: Duration = Duration::from_secs(10);
    const LASTS: Duration = Duration::from_mins(1);

    #[test]
    fn an_old_suspicion_raises_no_doubt() {
        let (mut cache, now) = (ColdCache::default(), Instant::now());
        cache.on_late_range(now, LATE, LASTS);
        assert!(!cache.on_late_byte(now + LASTS, LATE, FAR));
        assert!(!cache.needs_trial(now + LASTS));
    }

    #[test]
    fn only_a_later_request_confirms_a_cold_cache() {
        let (mut cache, now) = (ColdCache::default(), Instant::now());
        cache.on_late_range(now, LATE, LASTS);
        assert!(cache.on_late_byte(now, LATE, FAR));
        let soon = now + LATE / 2;
        cache.on_late_range(soon, LATE, LASTS);
        assert!(cache.on_late_byte(soon, LATE, FAR) && cache.needs_trial(soon));
        let later = now + 2 * LATE;
        cache.on_late_range(later, LATE, LASTS);
        assert!(!cache.on_late_byte(later, LATE, FAR) && cache.is_assumed(later));
    }
}
