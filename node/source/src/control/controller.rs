//! All that a host has learned about one server, and the width that follows from it. It reads no clock and does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use super::admission::{
    Admission, AdmissionRequest, AfterRefusal, OpenRequest, Refusal, RefusalsPerRequest,
};
use super::cold_cache::ColdCache;
use super::concurrency_levels::TargetConcurrency;
use super::rates::{MAX_READS_ON_TRIAL, Rates};

/// The limit on the connections to a server that is no object store.
pub(crate) const MAX_WEB_CONNECTIONS: usize = 32;
/// A range is late, which is the sign of a [`ColdCache`], after this time plus so many usual response times.
const LATE_RANGE: Duration = Duration::from_millis(300);
const LATE_LATENCIES: u32 = 4;
/// After a late range, a server gets no trial for this long. At a store, that is more likely chance.
const COLD_CACHE_TIME: Duration = Duration::from_mins(1);
const COLD_STORE_TIME: Duration = Duration::from_secs(10);
/// A store fails a request now and then. Only two within this time count as a limit.
const ERRORS_WITHIN: Duration = Duration::from_secs(2);

/// The state of one server. `T` wakes a request that waits.
pub(super) struct Controller<T> {
    pub(super) admission: Admission<T>,
    pub(super) rates: Rates,
    /// Whether it is an object store, which expects many short requests. Other servers may count them.
    pub(super) is_store: bool,
    pub(super) cold_cache: ColdCache,
    last_refusal: Option<Instant>,
}

impl<T> Default for Controller<T> {
    fn default() -> Self {
        Self {
            admission: Admission::default(),
            rates: Rates::default(),
            is_store: false,
            cold_cache: ColdCache::default(),
            last_refusal: None,
        }
    }
}

impl<T> Controller<T> {
    /// The time after which a range is late, once a response has come.
    pub(super) fn range_patience(&self) -> Option<Duration> {
        let latency = Some(self.rates.latency()).filter(|it| !it.is_zero())?;
        Some(LATE_RANGE + latency * LATE_LATENCIES)
    }

    pub(super) fn on_late_range(&mut self, now: Instant, wait: Duration) {
        if !self.rates.pays(now) || self.cold_cache.needs_trial(now) {
            let time = if self.is_store {
                COLD_STORE_TIME
            } else {
                COLD_CACHE_TIME
            };
            self.cold_cache.on_late_range(now, wait, time);
        }
    }

    /// Records a head that `took` so long. A store's are late now and then.
    pub(super) fn on_head(&mut self, now: Instant, took: Duration, is_later_range: bool) {
        if is_later_range && !self.is_store && self.range_patience().is_some_and(|it| took > it) {
            return self.on_late_range(now, took);
        }
        self.rates.on_head(took);
    }

    /// Records the first byte of a range at `offset`. Returns whether it was late, but perhaps only by chance.
    pub(super) fn on_first_byte(&mut self, now: Instant, wait: Duration, offset: u64) -> bool {
        let to_reach = self.rates.time_for(offset);
        if self.range_patience().is_some_and(|it| wait >= it) {
            return self.cold_cache.on_late_byte(now, wait, to_reach);
        }
        self.cold_cache.on_prompt_byte(now, wait, to_reach);
        false
    }

    pub(super) fn is_cold(&self, now: Instant) -> bool {
        self.cold_cache.is_assumed(now)
    }

    /// How long a cold cache may take to reach `offset`, if it has to share its own link.
    pub(super) fn time_to_reach(&self, now: Instant, offset: u64) -> Duration {
        if !self.is_cold(now) {
            return Duration::ZERO;
        }
        (self.rates.time_for(offset) * 2).min(COLD_CACHE_TIME)
    }

    /// Judges the refusal of a request that is still open.
    pub(super) fn on_refused(
        &mut self,
        now: Instant,
        slot: &OpenRequest,
        strikes: &mut RefusalsPerRequest,
        refusal: Refusal,
    ) -> AfterRefusal {
        let before = self.last_refusal.replace(now);
        let is_rare = self.is_store && before.is_none_or(|at| now - at >= ERRORS_WITHIN);
        if is_rare {
            return AfterRefusal::Fail;
        }
        (self.admission).on_refused(now, slot, strikes, refusal, self.rates.heard)
    }

    /// The width of one long read, which has `open` requests. The host has so many `connections` for the server.
    pub(super) fn width(
        &self,
        now: Instant,
        applicant: AdmissionRequest,
        open: usize,
        connections: usize,
    ) -> TargetConcurrency {
        let (undivided, found) = (self.rates.undivided_reads, self.rates.finding(now));
        let reads = (self.rates.reads - undivided).max(1);
        let left_of = |all: usize| all.saturating_sub(undivided).max(1);
        let share_of = |all| left_of(all).div_ceil(reads);
        let usual = if self.is_store {
            connections
        } else {
            connections.min(MAX_WEB_CONNECTIONS)
        };
        let (allowed, free) = self.admission.optional_places(now, applicant);
        let most = (left_of(usual.min(allowed)) / reads).min(open.max(1).saturating_add(free));
        let found = match found {
            None => TargetConcurrency::Unmeasured,
            Some(_) if self.cold_cache.needs_trial(now) => TargetConcurrency::Trial,
            Some(found) => found.width,
        };
        match found {
            _ if most <= 1 || self.is_cold(now) => TargetConcurrency::One,
            TargetConcurrency::Unmeasured | TargetConcurrency::Trial
                if self.rates.reads > MAX_READS_ON_TRIAL =>
            {
                TargetConcurrency::One
            }
            TargetConcurrency::Settled(all) if left_of(all) <= reads => TargetConcurrency::One,
            TargetConcurrency::Growing(all) if share_of(all) < most => {
                TargetConcurrency::Growing(share_of(all))
            }
            TargetConcurrency::Growing(all) | TargetConcurrency::Settled(all) => {
                TargetConcurrency::Settled(share_of(all).min(most))
            }
            width @ (TargetConcurrency::Unmeasured
            | TargetConcurrency::Trial
            | TargetConcurrency::One) => width,
        }
    }
}
