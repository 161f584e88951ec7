//! Measures all responses of one server together, once they have left TCP's slow start.

use std::time::Duration;

use tokio::time::Instant;

use super::concurrency_levels::{
    BestConcurrency, LevelTimes, Levels, Sample, TargetConcurrency, level_of,
};

/// The rates are forgotten after a pause of this length, because the next file may be served differently.
const FORGET_AFTER: Duration = Duration::from_secs(1);
/// For this long, each response that needs a new connection delays the first measurement.
const COLD_TIME: Duration = Duration::from_secs(1);
/// TCP's slow start is taken to last at least this many response times, within the bounds below.
const WARM_UP_LATENCIES: u32 = 5;
const MIN_WARM_UP: Duration = Duration::from_millis(50);
const MAX_WARM_UP: Duration = Duration::from_millis(700);
/// After that, it lasts while each response time brings a quarter more bytes than the one before, for at most this many.
const MAX_ROUNDS: u32 = 16;
const MAX_ROUND: Duration = Duration::from_millis(400);
/// With more reads than this, none tries a second request.
pub(super) const MAX_READS_ON_TRIAL: usize = 64;
/// A burst lasts for the gap before it divided by this, within the bound below. A pause of the receiver is a gap too.
const BURST_DIVISOR: u32 = 8;
const MAX_BURST: Duration = Duration::from_millis(250);

/// A time, and [`Rates::times`] then.
type Moment = (Instant, LevelTimes);

/// The last burst of a response. A server that limits its rate may send a second's bytes at once, which arrive in many
/// chunks. All of them belong to the gap before the burst.
pub(super) struct Burst {
    gap_began: Moment,
    began: Moment,
    last_chunk: Moment,
}

impl Burst {
    /// Adds a chunk. Returns the gap before it if it begins a new burst, and otherwise zero.
    fn add_chunk(&mut self, now: Instant, times: LevelTimes) -> Duration {
        let previous = std::mem::replace(&mut self.last_chunk, (now, times));
        let gap = self.began.0 - self.gap_began.0;
        if now - self.began.0 <= MAX_BURST.min(gap / BURST_DIVISOR) {
            return Duration::ZERO;
        }
        (self.gap_began, self.began) = (previous, (now, times));
        now - previous.0
    }
}

#[derive(Debug, Default)]
pub(super) struct Rates {
    samples: Samples,
    /// The number of long reads.
    pub(super) reads: usize,
    /// How many of them will not use more than one request.
    pub(super) undivided_reads: usize,
    /// The number of responses that have sent bytes.
    flowing: u32,
    /// The time for which their number has been at each level, without warm-ups.
    times: LevelTimes,
    /// The end of the last sample.
    sampled: Option<Instant>,
    /// When the server last sent a byte of any body.
    pub(super) heard: Option<Instant>,
    /// The usual time from a request to its head.
    latency: Option<Duration>,
}

#[derive(Debug, Default)]
struct Samples {
    levels: Levels,
    /// All samples, which give a first guess.
    total: Sample,
    began: Option<Instant>,
    /// The most responses at once, whose connections later ones reuse.
    connections: u32,
    warm_up: Option<WarmUp>,
}

/// The time in which the rate says nothing about the server.
#[derive(Debug, Clone, Copy)]
struct WarmUp {
    /// Its earliest end.
    end: Instant,
    round: Duration,
    rounds: u32,
    round_began: Instant,
    bytes: u64,
    /// The bytes per second of the round before.
    last_rate: Option<u128>,
}

impl WarmUp {
    /// Adds bytes. Returns whether it goes on.
    fn goes_on(&mut self, now: Instant, bytes: u64) -> bool {
        let time = now - self.round_began;
        self.bytes += bytes;
        if time < self.round {
            return true;
        }
        let rate = u128::from(std::mem::take(&mut self.bytes)) * 1_000_000 / time.as_micros();
        let before = self.last_rate.replace(rate);
        (self.round_began, self.rounds) = (now, self.rounds + 1);
        let grows = before.is_none_or(|it| rate > it + it / 4) && self.rounds < MAX_ROUNDS;
        grows || now < self.end
    }
}

impl Rates {
    pub(super) fn latency(&self) -> Duration {
        self.latency.unwrap_or_default()
    }

    /// Returns `None` until a level counts.
    pub(super) fn finding(&self, now: Instant) -> Option<BestConcurrency> {
        self.samples.levels.finding(now)
    }

    /// The bytes per second of one response so far, or zero.
    pub(super) fn guess(&self) -> u64 {
        self.samples.total.rate_of_each()
    }

    /// The time that one response needs for so many `bytes` by that guess, or zero.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        let millis = bytes.saturating_mul(1000).checked_div(self.guess());
        Duration::from_millis(millis.unwrap_or(0))
    }

    /// Whether further connections are known to pay, while few reads are under way.
    pub(super) fn pays(&mut self, now: Instant) -> bool {
        self.advance(now);
        let width = self.finding(now).map(|it| it.width);
        self.flowing as usize <= MAX_READS_ON_TRIAL
            && matches!(
                width,
                Some(TargetConcurrency::Growing(_) | TargetConcurrency::Settled(_))
            )
    }

    /// Records the time since the last sample.
    pub(super) fn advance(&mut self, now: Instant) {
        let time = now - self.sampled.unwrap_or(now);
        if self.flowing > 0 {
            self.sampled = Some(now);
            let (level, sample) = (level_of(self.flowing), Sample::of_time(self.flowing, time));
            self.samples.total = self.samples.total.plus(sample);
            if self.samples.warm_up.is_none() {
                self.times[level] += time;
                self.samples.levels.add(now, level, sample);
            }
        } else if self.reads == 0 && time > FORGET_AFTER + self.latency() {
            (self.samples, self.sampled) = Default::default();
        }
    }

    /// Records that a head has come after this time.
    pub(super) fn on_head(&mut self, took: Duration) {
        self.latency = Some((self.latency.unwrap_or(took) * 7 + took) / 8);
    }

    /// Records bytes of a response, which was `asked` for at that time, and whose last `burst` is given.
    pub(super) fn on_bytes(
        &mut self,
        now: Instant,
        asked: Instant,
        burst: &mut Option<Burst>,
        bytes: usize,
    ) {
        let silent_since = self.heard.replace(now).map_or(asked, |it| it.max(asked));
        self.advance(now);
        let Some(burst) = burst else {
            // While no response flows, no level counts the time, so none gets the burst that follows.
            let gap_began = if self.flowing == 0 { silent_since } else { now };
            *burst = Some(Burst {
                gap_began: (gap_began, self.times),
                began: (now, self.times),
                last_chunk: (now, self.times),
            });
            return self.begin_flow(now);
        };
        let sample = Sample::of_bytes(bytes, burst.add_chunk(now, self.times));
        let ((then, before), (began, after)) = (burst.gap_began, burst.began);
        let samples = &mut self.samples;
        samples.total = samples.total.plus(sample);
        // These bytes had no gap to share.
        if began == then && samples.warm_up.is_none() {
            samples.levels.add(now, level_of(self.flowing), sample);
        }
        // The bytes belong to the levels at which they were on their way.
        for (level, before) in before.into_iter().enumerate() {
            let time = after[level].saturating_sub(before);
            if !time.is_zero() {
                let share = time.div_duration_f64(began - then);
                samples.levels.add(now, level, sample.part(share));
            }
        }
        samples.warm_up.take_if(|it| !it.goes_on(now, bytes as u64));
    }

    /// Records the end of a response that has sent bytes.
    pub(super) fn on_end(&mut self, now: Instant) {
        self.advance(now);
        self.flowing -= 1;
    }

    fn begin_flow(&mut self, now: Instant) {
        (self.flowing, self.sampled) = (self.flowing + 1, Some(now));
        let (latency, samples) = (self.latency(), &mut self.samples);
        let is_cold = now - *samples.began.get_or_insert(now) < COLD_TIME;
        let is_new = self.flowing > samples.connections;
        samples.connections = samples.connections.max(self.flowing);
        if is_cold && is_new && samples.levels.finding(now).is_none() {
            samples.warm_up = Some(WarmUp {
                end: now + (latency * WARM_UP_LATENCIES).clamp(MIN_WARM_UP, MAX_WARM_UP),
                round: latency.clamp(MIN_WARM_UP / 2, MAX_ROUND),
                rounds: 0,
                round_began: now,
                bytes: 0,
                last_rate: None,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_burst_is_no_rate() {
        let (mut rates, start) = (
            Rates {
                reads: 1,
                ..Rates::default()
            },
            Instant::now(),
        );
        let at = |millis: u64| start + Duration::from_millis(millis);
        // A server sends 2 MB once a second. A probe takes two bursts, and the read of the rest begins with the third.
        for (asked, seconds) in [(0, 0..2), (1020, 2..6)] {
            let mut burst = None;
            for second in seconds.clone() {
                for chunk in 0..20 {
                    rates.on_bytes(at(1000 * second + chunk), at(asked), &mut burst, 100_000);
                }
                if second + 1 < seconds.end {
                    let later = at(1000 * second + 300);
                    rates.advance(later);
                    let rate = rates.finding(later).map_or(0, |it| it.single_rate);
                    assert!(rate <= 2_100_000, "{rate} B/s in second {second}");
                }
            }
            rates.on_end(at(1000 * seconds.end - 980));
        }
        assert!(rates.finding(at(5020)).unwrap().single_rate >= 1_900_000);
    }

    #[test]
    fn bursts_never_seem_faster_than_they_are() {
        for gap in (500..=1100).step_by(7) {
            let (mut rates, mut burst, start) = (Rates::default(), None, Instant::now());
            // The server sends 1 MB/s.
            for millis in 0..10 * gap {
                let now = start + Duration::from_millis(millis);
                if millis % gap < 20 {
                    rates.on_bytes(now, start, &mut burst, 50 * usize::try_from(gap).unwrap());
                }
                rates.advance(now);
                let rate = rates.finding(now).map_or(0, |it| it.single_rate);
                assert!(rate <= 1_050_000, "{rate} B/s with gaps of {gap} ms");
            }
            assert!(rates.finding(start).unwrap().single_rate >= 950_000);
        }
    }

    #[test]
    fn one_burst_too_many_leaves_no_higher_peak() {
        let (mut rates, mut burst, start) = (Rates::default(), None, Instant::now());
        for millis in 0..10_000 {
            let now = start + Duration::from_millis(millis);
            if millis % 1000 < 20 {
                let bytes = if millis / 1000 == 4 { 100_000 } else { 50_000 };
                rates.on_bytes(now, start, &mut burst, bytes);
            }
            rates.advance(now);
        }
        assert!(rates.finding(start).unwrap().single_rate <= 1_050_000);
    }
}
