//! Decides how wide a read may be, how far ahead it may request, and how long its parts are.
//!
//! Another host may take over the end of the range. Beside other hosts, parts therefore end at the tracker's read-ahead
//! limit.

use std::time::Duration;

use dfnode_base::limits::Limiter;
use dfnode_tracker::Extent;

use super::ParallelRead;
use crate::control::{MAX_WEB_CONNECTIONS, ReadAllowance, TargetConcurrency};
use crate::is_web;
use crate::pack::is_in_store;

const MIB: u64 = 1024 * 1024;
/// At a server that is no store, a part has at least [`USUAL_PART_BYTES`]. A longer one takes at most this time, because
/// other files may wait for its connection.
const MAX_PART_TIME: Duration = Duration::from_secs(30);
/// Long parts wait in memory, where they are of no use to the caller and are lost if the read ends. A read therefore gets
/// their window only if all connections to its server bring this many times the rate of one. Where they only compete with
/// other traffic for a full link, they seldom do.
const LONG_PARTS_GAIN: u64 = 5;
/// A long part exceeds an equal share by that share divided by this. The last response brings what all others leave, and
/// must not run alone at the end.
const SURPLUS_DIVISOR: u64 = 25;
/// At a store, a part takes about this time, within the bounds below. In a trial it takes half of it, which shows a rate.
const PART_TIME: Duration = Duration::from_secs(1);
pub(super) const USUAL_PART_BYTES: u64 = 8 * MIB;
/// Parts shrink to this length so that more of them fit into the window.
pub(super) const SHORT_PART_BYTES: u64 = 2 * MIB;
/// A part should take this many response times, and takes at least a quarter of that.
const PART_LATENCIES: u32 = 8;
/// Once the width has settled, parts grow up to [`LONG_TIME`] so that this many bytes lie between two cuts.
pub(super) const BYTES_PER_CUT: u64 = 128 * MIB;
pub(super) const LONG_TIME: Duration = Duration::from_secs(4);
/// The window is the range's length divided by this, or the bytes below, so that hashing overlaps with the download.
const WINDOW_DIVISOR: u64 = 4;
const LEAST_WINDOW_BYTES: u64 = 64 * MIB;
/// A cut wastes up to one response time of one connection, so the window may hold this many.
const WINDOW_LATENCIES: u32 = 200;
/// Slower responses get no parts beside them. Those would wait in memory for long, and be lost if the caller leaves.
const MIN_RATE: u64 = MIB / 8;
/// Up to this length, a range is divided only if that is known to pay.
const MAX_UNTRIED_BYTES: u64 = 3 * USUAL_PART_BYTES;
/// A trial that shows nothing ends after so many requests.
const MAX_TRIAL_REQUESTS: u64 = 4;
/// No host takes over a part of a read that ends within this time.
const ENDS_SOON: Duration = Duration::from_secs(2);
/// The limit is a quarter of the rest ahead. One within the rest divided by this shows that a host has taken over.
const TAKEN_DIVISOR: u64 = 5;

pub(super) fn bytes_in(rate: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
}

/// What a read may request at the moment.
pub(super) struct ReadLimits {
    pub(super) width: TargetConcurrency,
    /// The rate of one response, or zero.
    pub(super) rate: u64,
    /// The memory for all parts.
    pub(super) room: u64,
    /// The offset at which parts must end.
    pub(super) limit: u64,
    /// The bytes that both allow ahead.
    pub(super) window: u64,
    pub(super) part_bytes: u64,
    /// Whether the server is an object store, which expects many requests.
    pub(super) is_store: bool,
    /// Whether it seems to be a cache that lacks the file.
    pub(super) is_cold: bool,
    /// Whether a second request to it has lately brought no gain.
    pub(super) has_failed_trial: bool,
}

impl ReadLimits {
    pub(super) const fn is_wide(&self) -> bool {
        matches!(
            self.width,
            TargetConcurrency::Growing(_) | TargetConcurrency::Settled(_)
        )
    }

    pub(super) const fn requests(&self) -> usize {
        match self.width {
            TargetConcurrency::Unmeasured | TargetConcurrency::One => 1,
            TargetConcurrency::Trial => 2,
            TargetConcurrency::Growing(count) | TargetConcurrency::Settled(count) => count,
        }
    }
}

impl ParallelRead<'_> {
    /// Whether a rate limit is delaying bytes.
    pub(super) fn is_limited(&self) -> bool {
        self.request.what.limits.iter().any(Limiter::is_exhausted)
    }

    /// Whether some response should reach to the end. Several hosts need later requests anyway, and a cut on a link
    /// that they fill would waste bytes, so they do this only for credentials.
    pub(super) fn keeps_rest_open(&self) -> bool {
        let url = &self.request.what.url;
        is_web(url) && self.has_secrets
            || !is_in_store(url) && self.request.read_ahead_limit().is_none()
    }

    fn is_store(&self, advice: &ReadAllowance) -> bool {
        advice.is_store || !is_web(&self.request.what.url)
    }

    /// Whether the range is too short for a trial.
    pub(super) const fn is_short(&self) -> bool {
        self.range.end - self.range.start <= MAX_UNTRIED_BYTES
    }

    pub(super) fn shape(&self) -> ReadLimits {
        let advice = self.share.advice(self.open_parts());
        let rest = self.range.end - self.delivered;
        let room = advice.room.min(self.useful_room(&advice));
        let is_held_back = self.is_limited() || self.load.is_behind;
        let is_untried = matches!(
            advice.width,
            TargetConcurrency::Unmeasured | TargetConcurrency::Trial
        );
        let is_narrow = self.target.is_narrow
            || (1..MIN_RATE).contains(&advice.single_rate) && !self.has_widened
            || room < 2 * SHORT_PART_BYTES
            || is_held_back && !self.has_widened
            || is_untried && (self.is_short() || self.short_requests >= MAX_TRIAL_REQUESTS);
        let mut shape = ReadLimits {
            width: if is_narrow {
                TargetConcurrency::One
            } else {
                advice.width
            },
            rate: advice.single_rate,
            room,
            limit: self
                .range
                .end
                .min(self.request.read_ahead_limit().unwrap_or(u64::MAX)),
            window: 0,
            part_bytes: 0,
            is_store: self.is_store(&advice),
            is_cold: advice.is_cold,
            has_failed_trial: advice.has_failed_trial,
        };
        let is_taken = shape.limit <= self.delivered + rest / TAKEN_DIVISOR;
        if shape.is_wide() && !is_taken && rest <= bytes_in(advice.total_rate, self.safe_time()) {
            shape.limit = self.range.end;
        }
        shape.window = room.min(shape.limit.saturating_sub(self.delivered));
        shape.part_bytes = self.part_bytes(&shape, &advice);
        shape
    }

    /// A read that ends within this time may ignore its limit. Near the file's end other hosts look for work.
    fn safe_time(&self) -> Duration {
        let beyond = self.range.end + 2 * (self.range.end - self.range.start);
        let is_early = matches!(self.request.extent(), Extent::Blocks { meta, .. } if meta.layout.length() > Some(beyond));
        if is_early { ENDS_SOON } else { ENDS_SOON / 2 }
    }

    /// The memory beyond which the read would get no faster, or would gain too little for it.
    fn useful_room(&self, advice: &ReadAllowance) -> u64 {
        let for_source = bytes_in(advice.total_rate, LONG_TIME);
        if !self.is_store(advice) {
            let for_long_parts = bytes_in(self.load.rate, LONG_TIME).max(2 * LEAST_WINDOW_BYTES);
            let single_rate = advice.single_rate.max(self.peak_single_rate);
            if advice.server_rate >= LONG_PARTS_GAIN * single_rate {
                return for_long_parts;
            }
            return for_source.clamp(LEAST_WINDOW_BYTES, for_long_parts);
        }
        let for_overlap = (self.range.end - self.range.start) / WINDOW_DIVISOR;
        let for_trial = bytes_in(advice.single_rate, 2 * PART_TIME);
        let for_cuts = bytes_in(advice.single_rate, advice.latency * WINDOW_LATENCIES);
        let for_receiver = bytes_in(self.load.rate, LONG_TIME / 2);
        let useful = for_overlap.min(for_source).max(for_cuts).max(for_trial);
        useful.min(for_receiver).max(LEAST_WINDOW_BYTES)
    }

    fn part_bytes(&self, shape: &ReadLimits, advice: &ReadAllowance) -> u64 {
        let (within, requests) = (|time| bytes_in(shape.rate, time), shape.requests() as u64);
        let for_latency = within(advice.latency * PART_LATENCIES);
        if shape.is_wide() && !shape.is_store {
            return self.share_of_connection(shape, for_latency);
        }
        let least = within(PART_TIME).min(SHORT_PART_BYTES).max(for_latency / 4);
        let usual = within(PART_TIME).min(USUAL_PART_BYTES).max(for_latency);
        let wanted = match shape.width {
            TargetConcurrency::Unmeasured | TargetConcurrency::Trial | TargetConcurrency::One => {
                within(PART_TIME / 2).max(for_latency)
            }
            TargetConcurrency::Settled(_) if self.keeps_rest_open() => {
                usual.max(within(LONG_TIME).min(BYTES_PER_CUT / requests))
            }
            TargetConcurrency::Growing(_) | TargetConcurrency::Settled(_) => usual,
        };
        let fitting = wanted.min(shape.window / requests).max(least);
        fitting.min(shape.room / 4).max(SHORT_PART_BYTES / 8)
    }

    /// The length of a part at a server that may count requests. It is at least `for_latency`.
    fn share_of_connection(&self, shape: &ReadLimits, for_latency: u64) -> u64 {
        let (within, requests) = (|time| bytes_in(shape.rate, time), shape.requests() as u64);
        let reached = self.delivered + self.bytes_up_to(|it| it.received);
        let missing = self.range.end.saturating_sub(reached);
        let wanted = if matches!(shape.width, TargetConcurrency::Growing(_)) {
            // This leaves shares for the connections that may follow.
            (missing / MAX_WEB_CONNECTIONS as u64).min(within(2 * PART_TIME))
        } else {
            let equal = missing.div_ceil(requests);
            (equal + equal / SURPLUS_DIVISOR).min(within(MAX_PART_TIME))
        };
        let least = for_latency.max(within(PART_TIME / 2)).max(USUAL_PART_BYTES);
        let fitting = wanted.min(shape.window / requests).max(least);
        fitting.min(shape.room / 4)
    }
}
