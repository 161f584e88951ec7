//! What a host has learned about the ways into its zone: from other zones, and from each source.
//!
//! **A zone takes a file from other zones, unless the source is clearly faster; then it reads the source once.** A
//! [race](crate::back_to_source::races) decides that for all files of a source, and its host tells its neighbours in the zone. A verdict
//! expires, so that both ways are tried again now and then. `task/zone_race.rs` runs these races.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::{Now, Zone};
use serde::{Deserialize, Serialize};

/// A source that has won is preferred for this long. No pause between trials is longer either.
const VERDICT_TTL: Duration = Duration::from_mins(10);
/// The pause after a lost race. It grows by this factor with each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const BACKOFF_GROWTH: u32 = 4;
/// A short trial may lose to TCP's slow start, so the pause does not hold for one that is this many times as long.
const LONGER_TRIAL: u64 = 3;
/// Two trials in one zone would share its link, so one keeps others from starting until its verdict, or for this long.
const TRIAL_TIME: Duration = Duration::from_secs(2);
/// The bounds of a rate that a peer names, in bytes per second.
const MIN_RATE: u64 = 256;
const MAX_RATE: u64 = 1 << 40;
/// Maximum number of verdicts. The one that expires first gives way.
const MAX_VERDICTS: usize = 1024;

/// The result of a race between a source and a zone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RouteVerdict {
    pub(crate) zone: Zone,
    /// The bytes per second that the zone has delivered.
    pub(crate) rate: u64,
    /// The length of the read.
    pub(crate) bytes: u64,
    pub(crate) source_won: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct CachedVerdict {
    verdict: RouteVerdict,
    until: Now,
    backoff: Duration,
}

/// The verdicts for pairs of a source and another zone.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    verdicts: BTreeMap<(u64, Zone), CachedVerdict>,
    trial_until: Now,
}

impl Routes {
    fn verdict(&self, now: Now, source: u64, zone: Zone) -> Option<RouteVerdict> {
        let standing = self.verdicts.get(&(source, zone))?;
        (now < standing.until).then_some(standing.verdict)
    }

    /// The best rate of `zones`, if `source` has beaten them all.
    pub(crate) fn beaten_rate(&self, now: Now, source: u64, zones: &[Zone]) -> Option<u64> {
        let mut best = None;
        for zone in zones {
            let verdict = self
                .verdict(now, source, *zone)
                .filter(|it| it.source_won)?;
            best = best.max(Some(verdict.rate));
        }
        best
    }

    /// Whether `source` is worth a trial of so many `bytes` against `zones`.
    pub(crate) fn may_try(&self, now: Now, source: u64, zones: &[Zone], bytes: u64) -> bool {
        let mut verdicts = zones.iter().filter_map(|it| self.verdict(now, source, *it));
        now >= self.trial_until
            && verdicts.all(|it| it.source_won || it.bytes <= bytes / LONGER_TRIAL)
    }

    /// Whether `source` has lately lost to a rate that is not far above `rate`. A loss counts for twice its pause, which
    /// covers the next trial.
    pub(crate) fn is_no_faster(&self, now: Now, source: u64, rate: u64) -> bool {
        let from = self.verdicts.range((source, Zone::default())..);
        let mut own = from.take_while(|((it, _), _)| *it == source);
        own.any(|(_, it)| {
            !it.verdict.source_won && now < it.until + it.backoff && rate >= it.verdict.rate / 2
        })
    }

    pub(crate) fn note_trial(&mut self, now: Now) {
        self.trial_until = now + TRIAL_TIME;
    }

    pub(crate) fn note(&mut self, now: Now, source: u64, verdict: RouteVerdict) {
        let standing = self.verdicts.entry((source, verdict.zone)).or_default();
        if standing.verdict.source_won && now >= standing.until {
            standing.backoff = Duration::ZERO;
        }
        if verdict.source_won {
            standing.until = now + VERDICT_TTL;
        } else if standing.verdict.source_won || now >= standing.until {
            // Only a win that lasts resets the pause, or a source that only seems faster would be tried again and again.
            standing.backoff = (standing.backoff * BACKOFF_GROWTH).clamp(MIN_BACKOFF, VERDICT_TTL);
            standing.until = now + standing.backoff;
        }
        let rate = verdict.rate.clamp(MIN_RATE, MAX_RATE);
        standing.verdict = RouteVerdict { rate, ..verdict };
        self.trial_until = now;
        if self.verdicts.len() > MAX_VERDICTS {
            let first = self.verdicts.iter().min_by_key(|(_, it)| it.until);
            if let Some(key) = first.map(|(key, _)| *key) {
                self.verdicts.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    fn zone(name: &str) -> Zone {
        Zone::try_new(name).expect("a short name")
    }

    const fn verdict(zone: Zone, source_won: bool) -> RouteVerdict {
        RouteVerdict {
            zone,
            rate: 500,
            bytes: 100,
            source_won,
        }
    }

    #[test]
    fn a_loss_speaks_only_of_its_source_and_of_like_rates() {
        let mut routes = Routes::default();
        routes.note(at(0), 1, verdict(zone("far"), false));
        routes.note(at(0), 2, verdict(zone("far"), true));
        let cases = [
            (3, 1, 250),
            (3, 1, 249),
            (4, 1, 500),
            (3, 0, 500),
            (3, 2, 500),
        ];
        let answers =
            cases.map(|(second, source, rate)| routes.is_no_faster(at(second), source, rate));
        assert_eq!(answers, [true, false, false, false, false]);
    }

    #[test]
    fn a_source_must_have_beaten_every_zone_that_could_give() {
        let (mut routes, [shop, office, hall]) = (Routes::default(), ["a", "b", "c"].map(zone));
        routes.note(at(0), 1, verdict(shop, true));
        routes.note(at(0), 1, verdict(hall, false));
        assert_eq!(routes.beaten_rate(at(1), 1, &[shop]), Some(500));
        assert_eq!(routes.beaten_rate(at(1), 1, &[shop, office]), None);
        assert_eq!(routes.beaten_rate(at(1), 1, &[shop, hall]), None);
        assert_eq!(routes.beaten_rate(at(1), 2, &[shop]), None);
        assert_eq!(routes.beaten_rate(at(600), 1, &[shop]), None);
    }

    #[test]
    fn a_short_loss_does_not_delay_a_long_trial() {
        let (mut routes, far) = (Routes::default(), zone("far"));
        routes.note_trial(at(0));
        assert!(!routes.may_try(at(1), 1, &[far], 300));
        routes.note(at(1), 1, verdict(far, false));
        assert!(!routes.may_try(at(1), 1, &[far], 299));
        assert!(routes.may_try(at(1), 1, &[far], 300));
    }

    #[test]
    fn a_losing_source_is_tried_ever_less_often() {
        let (mut routes, far) = (Routes::default(), zone("far"));
        let is_tried = |second: &u64| {
            let is_due = routes.may_try(at(*second), 1, &[far], 100);
            is_due
                .then(|| routes.note(at(*second), 1, verdict(far, false)))
                .is_some()
        };
        let trials: Vec<u64> = (0..2000).filter(is_tried).collect();
        assert_eq!(trials, [0, 2, 10, 42, 170, 682, 1282, 1882]);
    }

    #[test]
    fn verdicts_are_bounded() {
        let mut routes = Routes::default();
        for source in 0..2000 {
            routes.note(at(source), source, verdict(zone("far"), true));
        }
        assert_eq!(routes.verdicts.len(), MAX_VERDICTS);
    }
}
