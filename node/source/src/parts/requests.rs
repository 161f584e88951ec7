//! Chooses the ranges that a read requests.
//!
//! Another host may take over the end of the range. Beside other hosts, parts therefore end at the tracker's read-ahead
//! limit.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dfnode_base::limits::Limiter;
use dfnode_tracker::Extent;

use super::Plan;
use super::gauge::Advice;
use super::levels::Width;
use super::part::{Part, Request};
use super::role::Role;
use crate::is_web;

const MIB: u64 = 1024 * 1024;
/// A part takes about this time, within the bounds below.
const PART_TIME: Duration = Duration::from_secs(1);
const MIN_PART_BYTES: u64 = MIB / 4;
const USUAL_PART_BYTES: u64 = 8 * MIB;
/// Parts shrink to this length so that more of them fit into the window.
const SHORT_PART_BYTES: u64 = 2 * MIB;
/// A part should take this many response times, and takes at least a quarter of that.
const PART_LATENCIES: u32 = 8;
/// Once the width has settled, parts grow up to [`LONG_PART_TIME`] so that this many bytes lie between two cuts.
const BYTES_PER_CUT: u64 = 128 * MIB;
const LONG_PART_TIME: Duration = Duration::from_secs(4);
/// No response is cut for a smaller window.
const MIN_CUT_WINDOW_BYTES: u64 = 16 * MIB;
/// The window is the range's length divided by this, or the bytes below, so that hashing overlaps with the download.
const WINDOW_DIVISOR: u64 = 4;
const LEAST_WINDOW_BYTES: u64 = 64 * MIB;
/// The window holds at most what the receiver takes in this time, or the source sends in twice that.
const WINDOW_TIME: Duration = Duration::from_secs(2);
/// A cut wastes up to one response time of one connection, so the window may hold this many.
const WINDOW_LATENCIES: u32 = 200;

/// Slower responses get no parts beside them. Those would wait in memory for long, and be lost if the caller leaves.
const MIN_RATE: u64 = MIB / 8;
/// Up to this length, a range is divided only if that is known to pay.
const MAX_UNTRIED_BYTES: u64 = 24 * MIB;
/// The request beside which a second one is tried takes about this time, and the second a third of it.
const TRIAL_TIME: Duration = Duration::from_millis(1500);
/// A trial that shows nothing ends after so many requests.
const MAX_TRIAL_REQUESTS: u64 = 4;
/// A long response is cut for another trial only once in so many bytes.
const BYTES_PER_RETRIAL: u64 = 512 * MIB;
/// A web server is asked for all the rest after this time, while the credentials are still valid.
const REST_AFTER: Duration = Duration::from_secs(1);
/// That request goes to the known redirect target, and then to the URL itself.
const MAX_REQUESTS_FOR_REST: u32 = 2;

/// A long request to a store takes at least [`LONG_PART_TIME`], or is this many times all that was read. A trial may
/// follow each.
const LONG_REQUEST_GROWTH: u64 = 3;
/// The longest request to a store beside other hosts. One that takes over usually begins four pieces ahead.
pub(super) const MAX_SHARED_BYTES: u64 = 12 * MIB;
/// How long a read waits at its limit, for the limit to move or for the tracker to stop it.
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// No host takes over a part of a read that ends within this time.
const ENDS_SOON: Duration = Duration::from_secs(2);
/// The limit is a quarter of the rest ahead. One within the rest divided by this shows that a host has taken over.
const TAKEN_DIVISOR: u64 = 5;

fn bytes_in(rate: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
}

/// What a read may request at the moment.
struct Shape {
    width: Width,
    /// The rate of one response, or zero.
    rate: u64,
    /// The memory for all parts.
    room: u64,
    /// The offset at which parts must end.
    limit: u64,
    /// The bytes that both allow ahead.
    window: u64,
    part_bytes: u64,
}

impl Shape {
    const fn is_wide(&self) -> bool {
        matches!(self.width, Width::Growing(_) | Width::Settled(_))
    }

    const fn requests(&self) -> usize {
        match self.width {
            Width::Unmeasured | Width::One => 1,
            Width::Trial => 2,
            Width::Growing(count) | Width::Settled(count) => count,
        }
    }
}

impl Plan<'_> {
    /// Makes the requests that are due.
    pub(super) fn request_more(&mut self) {
        let shape = self.shape();
        if shape.is_wide() {
            self.short_requests = 0;
        }
        if self.parts.is_empty() {
            self.cut = None;
            self.request_first(&shape);
        }
        let mut free = shape.requests().saturating_sub(self.open_parts());
        for index in 0..self.parts.len() {
            let part = &self.parts[index];
            let is_due = free > 0
                && !self.target.is_paused()
                && part.is_broken()
                && !part.is_repeated
                && self.parts.len() > 1;
            if is_due && let Some(role) = self.extra_role() {
                self.repeat(index, role);
                free -= 1;
            }
        }
        if self.cut.is_none() {
            self.request_further(&shape, free as u64);
        }
        self.share
            .reserve(self.reserved(), self.open_parts().saturating_sub(1));
    }

    /// Whether a rate limit is delaying bytes.
    pub(super) fn is_limited(&self) -> bool {
        self.request.what.limits.iter().any(Limiter::is_exhausted)
    }

    fn reserved(&self) -> u64 {
        self.bytes_up_to(|part| part.held_to.max(part.received))
    }

    /// The tracker's limit, if other hosts want the file.
    fn read_ahead_limit(&self) -> Option<u64> {
        let limit = self.request.read_ahead_limit.as_ref()?.load(Relaxed);
        (limit < u64::MAX).then_some(limit)
    }

    /// Whether some response should reach to the end. Several hosts need later requests anyway, and a cut on a link
    /// that they fill would waste bytes, so they do this only for credentials.
    fn keeps_rest_open(&self) -> bool {
        is_web(&self.request.what.url) && (self.has_secrets || self.read_ahead_limit().is_none())
    }

    fn is_rest_due(&self) -> bool {
        self.keeps_rest_open() && self.began.elapsed() >= REST_AFTER
    }

    fn shape(&self) -> Shape {
        let advice = self.share.advice();
        let (length, rest) = (
            self.range.end - self.range.start,
            self.range.end - self.delivered,
        );
        let room = advice.room.min(self.useful_room(&advice));
        let is_held_back = self.is_limited() || self.load.is_behind;
        let is_untried = matches!(advice.width, Width::Unmeasured | Width::Trial);
        let is_narrow = self.target.is_narrow
            || (1..MIN_RATE).contains(&advice.single_rate) && !self.has_widened
            || room < 2 * SHORT_PART_BYTES
            || is_held_back && !self.has_widened
            || is_untried
                && (length <= MAX_UNTRIED_BYTES || self.short_requests >= MAX_TRIAL_REQUESTS);
        let mut shape = Shape {
            width: if is_narrow { Width::One } else { advice.width },
            rate: advice.single_rate,
            room,
            limit: self
                .range
                .end
                .min(self.read_ahead_limit().unwrap_or(u64::MAX)),
            window: 0,
            part_bytes: 0,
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

    /// The memory beyond which the read would get no faster.
    fn useful_room(&self, advice: &Advice) -> u64 {
        let for_overlap = (self.range.end - self.range.start) / WINDOW_DIVISOR;
        let for_source = bytes_in(advice.total_rate, 2 * WINDOW_TIME);
        let for_cuts = bytes_in(advice.single_rate, advice.latency * WINDOW_LATENCIES);
        let for_receiver = bytes_in(self.load.rate, WINDOW_TIME);
        let useful = for_overlap.min(for_source).max(for_cuts);
        useful.min(for_receiver).max(LEAST_WINDOW_BYTES)
    }

    fn part_bytes(&self, shape: &Shape, advice: &Advice) -> u64 {
        let (within, requests) = (|time| bytes_in(shape.rate, time), shape.requests() as u64);
        let for_latency = within(advice.latency * PART_LATENCIES);
        let least = within(PART_TIME).min(SHORT_PART_BYTES).max(for_latency / 4);
        let usual = within(PART_TIME).min(USUAL_PART_BYTES).max(for_latency);
        let wanted = match shape.width {
            Width::Unmeasured | Width::Trial | Width::One => within(TRIAL_TIME / 3),
            Width::Settled(_) if self.keeps_rest_open() => {
                usual.max(within(LONG_PART_TIME).min(BYTES_PER_CUT / requests))
            }
            Width::Growing(_) | Width::Settled(_) => usual,
        };
        let fitting = wanted.min(shape.window / requests).max(least);
        fitting.min(shape.room / 4).max(MIN_PART_BYTES)
    }

    /// Makes the only request. It holds back no bytes, so it may be long.
    fn request_first(&mut self, shape: &Shape) {
        let (from, is_web) = (self.delivered, is_web(&self.request.what.url));
        let takes_all = self.is_rest_due() || is_web && shape.width == Width::One;
        let mut bytes = match shape.width {
            _ if takes_all => self.range.end - from,
            Width::One => bytes_in(shape.rate, LONG_PART_TIME)
                .max(LONG_REQUEST_GROWTH * (from - self.range.start))
                .max(MAX_SHARED_BYTES),
            Width::Unmeasured | Width::Trial if shape.rate == 0 => USUAL_PART_BYTES,
            Width::Unmeasured | Width::Trial => bytes_in(shape.rate, TRIAL_TIME).max(MIB),
            Width::Growing(_) | Width::Settled(_) => shape.part_bytes,
        };
        let is_short = !shape.is_wide() && self.range.end - self.range.start <= MAX_UNTRIED_BYTES;
        if is_short || self.range.end - from < bytes + bytes / 2 {
            bytes = self.range.end - from;
        }
        let is_shared = self.read_ahead_limit().is_some()
            && !self.keeps_rest_open()
            && (!is_web || shape.is_wide())
            && self.range.end - self.range.start > MAX_SHARED_BYTES;
        if is_shared {
            bytes = bytes.min(match shape.limit.saturating_sub(from) {
                0 if self.delivered_at.elapsed() < MAX_PAUSE => return,
                // No read hangs on its limit.
                0 => 2 * SHORT_PART_BYTES,
                allowed => allowed.min(MAX_SHARED_BYTES),
            });
        }
        let is_long = !is_shared && (takes_all || shape.width == Width::One);
        self.push(from..from + bytes, from, Role::Needed, is_long);
    }

    /// Makes up to `free` requests beside the others.
    fn request_further(&mut self, shape: &Shape, free: u64) {
        let (Some(last), end) = (self.parts.back(), self.range.end) else {
            return;
        };
        let needs_rest = last.range.end < end
            && self.is_rest_due()
            && !self.target.is_paused()
            && self.requests_for_rest < MAX_REQUESTS_FOR_REST;
        let role = self.extra_role();
        let Some(role) = role.or_else(|| needs_rest.then_some(Role::Redirected)) else {
            return;
        };
        let (cut, bytes) = (self.cut_of(last, shape), shape.part_bytes);
        let from = cut.unwrap_or(last.range.end);
        let for_cut = cut.map_or(0, |cut| cut.saturating_sub(last.held_to.max(last.received)));
        let room = shape.room.saturating_sub(self.reserved() + for_cut);
        let to = shape.limit.min(from + room).max(from);
        let all = (end - from).div_ceil(bytes);
        let mut count = free.min(if to == end { all } else { (to - from) / bytes });
        // Each cut wastes a little, so it waits until half of the parts can follow.
        let half = (shape.requests() as u64).min(shape.window / bytes) / 2;
        let is_trial = shape.width == Width::Trial && self.parts.len() == 1 && last.is_open();
        let near = if shape.is_wide() {
            shape.window
        } else {
            2 * bytes
        };
        let is_far = cut.is_none() && last.is_long && from > last.received + near;
        if !(is_trial || shape.is_wide()) || is_far || cut.is_some() && count < half.min(all) {
            count = 0;
        } else if role == Role::Redirected {
            count = count.min(1);
        }
        if count == 0 && needs_rest {
            (count, self.requests_for_rest) = (1, self.requests_for_rest + 1);
        }
        if count == 0 {
            return;
        }
        if let Some((cut, last)) = cut.zip(self.parts.back_mut()) {
            last.held_to = last.held_to.max(cut);
        }
        (self.cut, self.tried_at) = (cut, self.delivered);
        self.has_widened |= shape.is_wide();
        for index in 0..count {
            let start = from + index * bytes;
            if index + 1 < count || !self.keeps_rest_open() {
                let end = end.min(start + bytes);
                self.push(start..end, end, role, false);
                continue;
            }
            // A response that is not read fills its socket, and a cut would waste that.
            let held = (2 * bytes).max(USUAL_PART_BYTES).min(shape.room / 4);
            let is_useless = self.load.is_behind && !self.has_widened;
            let held_to = if is_useless { start } else { start + held };
            self.push(start..end, held_to.min(end), role, true);
        }
    }

    /// Where to end the last response, if it is too long for further parts to begin after it.
    fn cut_of(&self, last: &Part, shape: &Shape) -> Option<u64> {
        let missing = last.range.end.saturating_sub(last.received);
        let is_too_long = if last.is_long {
            shape.is_wide()
                || self.keeps_rest_open() && self.delivered - self.tried_at >= BYTES_PER_RETRIAL
        } else {
            // A burst has made the rate seem higher.
            shape.width != Width::One
                && missing > bytes_in(shape.rate, LONG_PART_TIME).max(MAX_SHARED_BYTES)
        };
        let has_full_socket = last.received >= last.held_to && self.parts.len() > 1;
        let drained = if has_full_socket { USUAL_PART_BYTES } else { 0 };
        // A busy host lags behind a response, and a cut wastes that lag. Only a long rest is worth the risk.
        let is_short = missing < BYTES_PER_CUT;
        if is_short && (self.load.is_busy() || !is_web(&self.request.what.url)) {
            return None;
        }
        let kept = (shape.part_bytes / if is_short { 2 } else { 1 }).max(drained);
        let is_worth_it = missing > kept + shape.part_bytes
            && self.range.end - self.range.start > MAX_UNTRIED_BYTES
            && (shape.window >= MIN_CUT_WINDOW_BYTES || shape.limit == self.range.end);
        let can_be_cut =
            last.is_open() && last.request.is_answered && last.held_to < last.range.end;
        (can_be_cut && is_too_long && is_worth_it).then_some(last.received + kept)
    }

    fn push(&mut self, range: Range<u64>, held_to: u64, role: Role, is_long: bool) {
        let request = Request::new((self.ask)(range.clone(), role), role, range.start);
        let mut part = Part::new(range, held_to, request);
        part.is_long = is_long;
        self.short_requests = if is_long { 0 } else { self.short_requests + 1 };
        self.parts.push_back(part);
    }
}
