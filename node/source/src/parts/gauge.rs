//! Measures all responses of each server, and divides its width and the host's memory equally among the long reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use url::{Position, Url};

use super::levels::{LevelTimes, Levels, Sample, Width, level_of};
use super::role::Role;
use crate::events::SourceEvent;

/// Beyond this many servers, those without a read are forgotten.
const MAX_SERVERS: usize = 256;
/// The rates are forgotten after a pause of this length, because the next file may be served differently.
const FORGET_AFTER: Duration = Duration::from_secs(1);
/// For this long, each response that needs a new connection delays the first measurement.
const COLD_TIME: Duration = Duration::from_secs(1);
/// TCP's slow start is taken to last this many response times, within the bounds below.
const WARM_UP_LATENCIES: u32 = 5;
const MIN_WARM_UP: Duration = Duration::from_millis(50);
const MAX_WARM_UP: Duration = Duration::from_millis(700);
/// After a refusal, the allowed width doubles once in so many seconds.
const RECOVERY_SECONDS: u64 = 30;
/// With more reads than this, none tries a second request.
const MAX_READS_ON_TRIAL: usize = 64;

/// The gauges of all servers.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    servers: Mutex<BTreeMap<String, Arc<Gauge>>>,
    memory: Arc<Memory>,
}

/// The long reads of all servers, and the bytes that they have reserved.
#[derive(Debug, Default)]
struct Memory {
    reads: AtomicU64,
    reserved: AtomicU64,
}

impl Gauges {
    /// The gauge of the server of `url`, which includes the servers that it redirects to.
    pub(crate) fn of(&self, url: &Url) -> Arc<Gauge> {
        let name = &url[Position::BeforeHost..Position::AfterPort];
        let mut servers = self.servers.lock();
        if let Some(gauge) = servers.get(name) {
            return Arc::clone(gauge);
        }
        if servers.len() >= MAX_SERVERS {
            servers.retain(|_, gauge| Arc::strong_count(gauge) > 1);
        }
        let gauge = Arc::new(Gauge {
            state: Mutex::default(),
            memory: Arc::clone(&self.memory),
        });
        servers.insert(name.to_owned(), Arc::clone(&gauge));
        gauge
    }
}

/// What is known of one server.
#[derive(Debug)]
pub(crate) struct Gauge {
    state: Mutex<State>,
    memory: Arc<Memory>,
}

#[derive(Debug, Default)]
struct State {
    rates: Rates,
    reads: usize,
    /// Their open requests beyond one each.
    extras: usize,
    /// The number of responses that have sent bytes.
    flowing: u32,
    /// Those of them that are parts of long reads.
    parts_flowing: usize,
    /// The time for which their number has been at each level.
    times: LevelTimes,
    /// The end of the last sample.
    sampled: Option<Instant>,
    heard: Option<Instant>,
    /// The usual time from a request to its head.
    latency: Option<Duration>,
    refusal: Option<Refusal>,
}

#[derive(Debug, Default)]
struct Rates {
    levels: Levels,
    /// All samples, which give a first guess.
    total: Sample,
    began: Option<Instant>,
    /// The most responses at once, whose connections later ones reuse.
    connections: u32,
    warm_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Refusal {
    at: Instant,
    pause: Duration,
    width: usize,
}

impl Refusal {
    fn allowed_width(self, now: Instant) -> usize {
        let since = (now - self.at).checked_sub(self.pause);
        let doublings = since.map(|since| (since.as_secs() / RECOVERY_SECONDS).min(16));
        doublings.map_or(1, |doublings| self.width << doublings)
    }
}

impl State {
    /// Records the time since the last sample.
    fn advance(&mut self, now: Instant) {
        let time = now - self.sampled.unwrap_or(now);
        if self.flowing > 0 {
            self.sampled = Some(now);
            let level = level_of(self.flowing);
            self.times[level] += time;
            self.add(now, level, Sample::of_time(self.flowing, time));
        } else if self.reads == 0 && time > FORGET_AFTER + self.latency.unwrap_or_default() {
            (self.rates, self.sampled) = Default::default();
        }
    }

    fn add(&mut self, now: Instant, level: usize, sample: Sample) {
        let rates = &mut self.rates;
        rates.total = rates.total.plus(sample);
        if rates.warm_at.is_none_or(|at| at <= now) {
            rates.levels.add(now, level, sample);
        }
    }

    fn begin_flow(&mut self, now: Instant) {
        (self.flowing, self.sampled) = (self.flowing + 1, Some(now));
        let rates = &mut self.rates;
        let is_cold = now - *rates.began.get_or_insert(now) < COLD_TIME;
        let is_new = self.flowing > rates.connections;
        rates.connections = rates.connections.max(self.flowing);
        if is_cold && is_new && rates.levels.finding(now).is_none() {
            let warm_up = self.latency.unwrap_or_default() * WARM_UP_LATENCIES;
            rates.warm_at = Some(now + warm_up.clamp(MIN_WARM_UP, MAX_WARM_UP));
        }
    }
}

impl Gauge {
    pub(super) fn has_extras(&self) -> bool {
        self.state.lock().extras > 0
    }

    /// Whether responses are flowing that belong to no long read, such as a probe's.
    pub(crate) fn has_short_reads(&self) -> bool {
        let state = self.state.lock();
        state.flowing as usize > state.parts_flowing
    }

    /// Allows no further parts for this time, and then half as many.
    pub(super) fn pause_extras(&self, pause: Duration) {
        let (mut state, at) = (self.state.lock(), Instant::now());
        if state.refusal.is_none_or(|last| last.at + last.pause <= at) {
            let width = state.reads + state.extras / 2;
            state.refusal = Some(Refusal {
                at,
                pause,
                width: width.max(1),
            });
        }
    }

    /// Whether further connections are known to pay, while few reads are under way.
    pub(super) fn pays(&self) -> bool {
        let mut state = self.state.lock();
        state.advance(Instant::now());
        let found = state.rates.levels.finding(Instant::now());
        state.flowing as usize <= MAX_READS_ON_TRIAL
            && found.is_some_and(|it| matches!(it.width, Width::Growing(_) | Width::Settled(_)))
    }

    /// When the server last sent a byte of any body.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.state.lock().heard
    }
}

/// Measures one response, from its request until this is dropped.
pub(crate) struct Flow {
    gauge: Arc<Gauge>,
    is_part: bool,
    /// The time of its request, unless it continues an earlier response.
    asked: Mutex<Option<Instant>>,
    /// The time of its last bytes, and [`State::times`] then.
    last: Mutex<Option<(Instant, LevelTimes)>>,
}

impl Flow {
    pub(crate) fn new(gauge: Arc<Gauge>, role: Role) -> Self {
        Self {
            gauge,
            is_part: role != Role::Whole,
            asked: Mutex::new(Some(Instant::now())),
            last: Mutex::default(),
        }
    }

    pub(crate) fn skip_latency(&self) {
        *self.asked.lock() = None;
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.last.lock().is_some()
    }

    pub(crate) fn see(&self, event: &SourceEvent) {
        let (mut state, mut last) = (self.gauge.state.lock(), self.last.lock());
        let now = Instant::now();
        let SourceEvent::Bytes(bytes) = event else {
            if let Some(asked) = self.asked.lock().take() {
                let took = now - asked;
                state.latency = Some((state.latency.unwrap_or(took) * 7 + took) / 8);
            }
            return;
        };
        state.heard = Some(now);
        state.advance(now);
        let Some((then, before)) = last.replace((now, state.times)) else {
            state.parts_flowing += usize::from(self.is_part);
            return state.begin_flow(now);
        };
        if now == then {
            let level = level_of(state.flowing);
            return state.add(now, level, Sample::of_bytes(bytes.len(), Duration::ZERO));
        }
        // The bytes belong to the levels at which they were on their way.
        let (gap, sample) = (now - then, Sample::of_bytes(bytes.len(), now - then));
        for (level, before) in before.into_iter().enumerate() {
            let time = state.times[level].saturating_sub(before);
            if !time.is_zero() {
                state.add(now, level, sample.part(time.div_duration_f64(gap)));
            }
        }
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        if self.last.get_mut().is_some() {
            let mut state = self.gauge.state.lock();
            state.advance(Instant::now());
            state.flowing -= 1;
            state.parts_flowing -= usize::from(self.is_part);
        }
    }
}

/// What the host has for all long reads.
#[derive(Debug, Clone, Copy)]
pub(super) struct Means {
    pub(super) memory_bytes: u64,
    /// The limit on the connections to one server.
    pub(super) connections: usize,
}

/// One read's share. The rates are in bytes per second, and zero while they are unknown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Advice {
    pub(super) width: Width,
    /// The rate of one response.
    pub(super) single_rate: u64,
    /// The rate that the read can expect in all.
    pub(super) total_rate: u64,
    pub(super) latency: Duration,
    /// The memory that the read may reserve in all.
    pub(super) room: u64,
}

/// Counts a long read and its memory until it is dropped.
pub(super) struct Share {
    gauge: Arc<Gauge>,
    means: Means,
    reserved: u64,
    extras: usize,
}

impl Share {
    pub(super) fn take(gauge: Arc<Gauge>, means: Means) -> Self {
        let mut state = gauge.state.lock();
        state.advance(Instant::now());
        state.reads += 1;
        drop(state);
        gauge.memory.reads.fetch_add(1, Relaxed);
        Self {
            gauge,
            means,
            reserved: 0,
            extras: 0,
        }
    }

    pub(super) fn advice(&self) -> Advice {
        let mut state = self.gauge.state.lock();
        let (now, reads) = (Instant::now(), state.reads);
        state.advance(now);
        let found = state.rates.levels.finding(now);
        let allowed = state.refusal.map_or(usize::MAX, |it| it.allowed_width(now));
        let most = allowed.min(self.means.connections) / reads;
        let width = match found.as_ref().map_or(Width::Unmeasured, |it| it.width) {
            _ if most <= 1 => Width::One,
            Width::Unmeasured | Width::Trial if reads > MAX_READS_ON_TRIAL => Width::One,
            Width::Settled(all) if all <= reads => Width::One,
            Width::Growing(all) => Width::Growing(all.div_ceil(reads).min(most)),
            Width::Settled(all) => Width::Settled(all.div_ceil(reads).min(most)),
            width @ (Width::Unmeasured | Width::Trial | Width::One) => width,
        };
        let guess = state.rates.total.rate_of_each();
        let (memory, budget) = (&self.gauge.memory, self.means.memory_bytes);
        let of_others = memory.reserved.load(Relaxed).saturating_sub(self.reserved);
        Advice {
            width,
            single_rate: found.as_ref().map_or(guess, |it| it.single_rate),
            total_rate: found.map_or(0, |it| it.best_rate / reads as u64),
            latency: state.latency.unwrap_or_default(),
            room: (budget / memory.reads.load(Relaxed)).min(budget.saturating_sub(of_others)),
        }
    }

    /// Sets the bytes that this read has reserved, and its open requests beyond the first.
    pub(super) fn reserve(&mut self, bytes: u64, extras: usize) {
        let mut state = self.gauge.state.lock();
        state.extras = state.extras + extras - std::mem::replace(&mut self.extras, extras);
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.reserved, bytes));
        self.gauge.memory.reserved.fetch_add(change, Relaxed);
    }

    /// Halves the width, because the server has refused a request that was `asked` as one of `open` ones of this read.
    pub(super) fn narrow(&self, asked: Instant, open: usize, pause: Duration) {
        let mut state = self.gauge.state.lock();
        // Requests that were made together count once.
        if state.refusal.is_none_or(|last| last.at <= asked) {
            state.refusal = Some(Refusal {
                at: Instant::now(),
                pause,
                width: (open * state.reads / 2).max(1),
            });
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.reserve(0, 0);
        self.gauge.memory.reads.fetch_sub(1, Relaxed);
        self.gauge.state.lock().reads -= 1;
    }
}
