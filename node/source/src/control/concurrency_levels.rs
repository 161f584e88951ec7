//! The rates that a server gives to different numbers of responses at once, and the number that follows from them.
//!
//! The rates are averages over time, so that bursts do not count. They are those of all reads together, because on a
//! full link one read gains only what the others lose.

#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates are estimates"
)]

use std::time::Duration;

use tokio::time::Instant;

/// There is a level for each power of two.
const LEVELS: usize = 12;
/// A level counts once it was observed for so many seconds.
const MIN_SECONDS: f64 = 0.25;
/// It must also cover this many of the usual gaps between bursts, each of which counts for at most that time.
const MIN_GAPS: f64 = 4.0;
/// A level covers its last one or two periods of so many seconds.
const PERIOD_SECONDS: f64 = 1.0;
/// A level is wider than another if it has this many times as many responses.
const WIDER: f64 = 1.45;
/// A wider level pays if it raises the rate by this factor.
const MIN_GAIN: f64 = 1.4;
/// The factor by which the width grows. It is half as much once each response has lost half of its rate, or there are
/// many.
const GROWTH: f64 = 4.0;
const MANY_RESPONSES: f64 = 24.0;
/// Some requests always wait for their first byte, so there are this many for each response that pays.
const HEADROOM: f64 = 1.25;
/// A width that has not paid is tried again after this time.
const RETRIAL_AFTER: Duration = Duration::from_secs(30);

/// A time for each level.
pub(super) type LevelTimes = [Duration; LEVELS];

pub(super) fn level_of(responses: u32) -> usize {
    (responses.max(1).ilog2() as usize).min(LEVELS - 1)
}

/// How many requests should be open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetConcurrency {
    /// One for each read, until the rate is known.
    Unmeasured,
    /// Two for each read, to see whether that pays.
    Trial,
    /// One for each read.
    One,
    /// So many, and perhaps more soon.
    Growing(usize),
    /// So many, because more have not paid.
    Settled(usize),
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    bytes: f64,
    seconds: f64,
    response_seconds: f64,
    /// The sum of the gaps before bytes, each weighted with its length.
    weighted_gaps: f64,
}

impl Sample {
    pub(super) fn of_time(responses: u32, time: Duration) -> Self {
        Self {
            seconds: time.as_secs_f64(),
            response_seconds: time.as_secs_f64() * f64::from(responses),
            ..Self::default()
        }
    }

    /// Bytes that have come after a `gap` in their response.
    pub(super) fn of_bytes(bytes: usize, gap: Duration) -> Self {
        Self {
            bytes: bytes as f64,
            weighted_gaps: gap.as_secs_f64() * gap.as_secs_f64().min(MIN_SECONDS),
            ..Self::default()
        }
    }

    /// This `share` of a sample of bytes.
    pub(super) fn part(self, share: f64) -> Self {
        Self {
            bytes: self.bytes * share,
            weighted_gaps: self.weighted_gaps * share,
            ..self
        }
    }

    fn counts(self) -> bool {
        let usual_gap = (self.weighted_gaps / self.response_seconds).min(MIN_SECONDS);
        self.bytes > 0.0 && self.seconds >= MIN_SECONDS.max(MIN_GAPS * usual_gap)
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            seconds: self.seconds + other.seconds,
            response_seconds: self.response_seconds + other.response_seconds,
            weighted_gaps: self.weighted_gaps + other.weighted_gaps,
        }
    }

    /// The bytes per second of one response, or zero for an empty sample.
    pub(super) fn rate_of_each(self) -> u64 {
        (self.bytes / self.response_seconds.max(1e-3)) as u64
    }

    fn rate(self) -> f64 {
        self.bytes / self.seconds
    }

    fn responses(self) -> f64 {
        self.response_seconds / self.seconds
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct RateAtConcurrency {
    current: Sample,
    previous: Sample,
    /// The time since the last bytes. It joins a period together with the bytes that end it.
    gap: Sample,
    seen: Option<Instant>,
    /// The best recent result of [`Self::slower_period`], and its time.
    peak: Option<(Sample, Instant)>,
}

impl RateAtConcurrency {
    fn recent(&self) -> Sample {
        self.current.plus(self.previous).plus(self.gap)
    }

    /// The slower of the two periods, or the only one. A burst too many inflates only one of two.
    fn slower_period(&self) -> Sample {
        if self.previous.seconds > 0.0 && self.previous.rate() < self.current.rate() {
            self.previous
        } else {
            self.current
        }
    }

    /// The sample to compare with other levels. A dip, as when the receiver pauses, must not make those look better.
    fn best(&self) -> Sample {
        let (recent, peak) = (self.recent(), self.peak.map(|(peak, _)| peak));
        peak.filter(|it| it.rate() > recent.rate())
            .unwrap_or(recent)
    }
}

#[derive(Debug, Default)]
pub(super) struct Levels([RateAtConcurrency; LEVELS]);

/// What the levels say. The rates are in bytes per second.
pub(super) struct BestConcurrency {
    pub(super) width: TargetConcurrency,
    /// The rate of one response among the fewest.
    pub(super) single_rate: u64,
    pub(super) best_rate: u64,
}

impl Levels {
    pub(super) fn add(&mut self, now: Instant, level: usize, sample: Sample) {
        let level = &mut self.0[level];
        level.seen = Some(now);
        level.gap = level.gap.plus(sample);
        if sample.bytes == 0.0 {
            return;
        }
        // A period ends only where some response begins a burst.
        if level.current.seconds >= PERIOD_SECONDS && sample.weighted_gaps > 0.0 {
            let held = level.slower_period();
            let is_beaten = |(peak, at): (Sample, Instant)| {
                peak.rate() <= held.rate() || now - at >= RETRIAL_AFTER
            };
            if held.counts() && level.peak.is_none_or(is_beaten) {
                level.peak = Some((held, now));
            }
            level.previous = std::mem::take(&mut level.current);
        }
        level.current = level.current.plus(std::mem::take(&mut level.gap));
    }

    /// Returns `None` until a level counts.
    pub(super) fn finding(&self, now: Instant) -> Option<BestConcurrency> {
        let mut levels = self.0.iter();
        let fewest = levels
            .by_ref()
            .map(RateAtConcurrency::best)
            .find(|it| it.counts())?;
        let known = levels
            .filter_map(|level| Some((level.best(), level.seen?)))
            .filter(|(sample, _)| sample.counts());
        let (mut best, mut pays, mut has_tried_more) = (fewest, false, false);
        for (sample, seen) in known {
            let (wider, gain) = (
                sample.responses() / best.responses(),
                sample.rate() / best.rate(),
            );
            if wider < WIDER {
                continue;
            }
            if gain >= MIN_GAIN {
                (best, pays, has_tried_more) = (sample, true, false);
            } else if gain < f64::midpoint(1.0, wider) {
                has_tried_more |= now - seen < RETRIAL_AFTER;
            }
        }
        let times = |factor: f64| (best.responses() * factor).ceil() as usize;
        let is_crowded =
            best.rate_of_each() < fewest.rate_of_each() / 2 || best.responses() >= MANY_RESPONSES;
        let width = match (pays, has_tried_more) {
            (false, false) => TargetConcurrency::Trial,
            (false, true) => TargetConcurrency::One,
            (true, false) if is_crowded => TargetConcurrency::Growing(times(GROWTH / 2.0)),
            (true, false) => TargetConcurrency::Growing(times(GROWTH)),
            (true, true) => TargetConcurrency::Settled(times(HEADROOM)),
        };
        Some(BestConcurrency {
            width,
            single_rate: fewest.rate_of_each(),
            best_rate: best.rate() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dip_does_not_undo_a_width_that_has_paid() {
        const STEP: Duration = Duration::from_millis(100);
        let (mut levels, mut now) = (Levels::default(), Instant::now());
        let mut observe = |responses, bytes_of_each: usize, steps| {
            let bytes = Sample::of_bytes(bytes_of_each * responses as usize, STEP);
            for _ in 0..steps {
                now += STEP;
                let sample = Sample::of_time(responses, STEP).plus(bytes);
                levels.add(now, level_of(responses), sample);
            }
            levels.finding(now).map(|it| it.width)
        };
        observe(1, 200_000, 10);
        observe(12, 200_000, 10);
        let wide = observe(30, 200_000, 50);
        assert!(matches!(wide, Some(TargetConcurrency::Growing(60..))));
        assert_eq!(observe(30, 50_000, 30), wide);
        assert!(matches!(
            observe(30, 50_000, 300),
            Some(TargetConcurrency::Settled(..20))
        ));
    }
}
