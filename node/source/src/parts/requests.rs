//! Chooses the ranges that a read requests, and the places where it cuts a response.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::ParallelRead;
use super::limits::{
    BYTES_PER_CUT, LONG_TIME, ReadLimits, SHORT_PART_BYTES, USUAL_PART_BYTES, bytes_in,
};
use super::part::{Part, Request};
use super::request_kind::RequestKind;
use crate::control::TargetConcurrency;
use crate::is_web;
use crate::request::MAX_SHARED_BYTES;

/// A server that is known to take many requests is asked for all the rest after this time, while the credentials are
/// still valid.
const REST_AFTER: Duration = Duration::from_secs(1);
/// That request goes to the known redirect target, and then to the URL itself.
const MAX_REQUESTS_FOR_REST: u32 = 2;
/// Between two trials, a read delivers this many times all that it has read before.
const TRIAL_SPACING: u64 = 3;
/// How long a read waits at its limit, for the limit to move or for the tracker to stop it.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// Whether so many `missing` bytes are worth a further request to a server that may count them.
fn is_worth_a_trial(shape: &ReadLimits, missing: u64) -> bool {
    missing >= bytes_in(shape.rate, 2 * LONG_TIME).min(BYTES_PER_CUT)
}

impl ParallelRead<'_> {
    /// Makes the requests that are due.
    pub(super) fn request_more(&mut self) {
        let shape = self.shape();
        if shape.is_wide() {
            self.short_requests = 0;
            self.peak_single_rate = self.peak_single_rate.max(shape.rate);
        }
        self.delay_trial(&shape);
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
        self.share.reserve(self.reserved());
    }

    /// Keeps the next trial away while the read is narrow, and far away once a trial has failed for good. The rates of a
    /// server that sends in bursts often take that verdict back.
    fn delay_trial(&mut self, shape: &ReadLimits) {
        self.trial_failed_at.take_if(|_| !shape.has_failed_trial);
        if shape.width != TargetConcurrency::One {
            return;
        }
        let has_failed_for_good = shape.has_failed_trial
            && (self.trial_failed_at.get_or_insert_with(Instant::now)).elapsed() >= LONG_TIME;
        let bytes = if has_failed_for_good {
            BYTES_PER_CUT
        } else {
            bytes_in(shape.rate, LONG_TIME).min(BYTES_PER_CUT)
        };
        self.next_trial = self.next_trial.max(self.delivered + bytes);
    }

    fn reserved(&self) -> u64 {
        self.bytes_up_to(|part| part.held_to.max(part.received))
    }

    /// Whether a response must reach to the end by now. A store at which further requests pay takes many, but the
    /// registry before it counts them. Any other server may take no further one.
    fn is_rest_due(&self, shape: &ReadLimits) -> bool {
        let takes_many = shape.is_store && shape.is_wide() && !self.continues_probe;
        self.keeps_rest_open() && (!takes_many || self.began.elapsed() >= REST_AFTER)
    }

    /// The bytes that a read delivers before it tries a second request again.
    const fn trial_distance(&self) -> u64 {
        TRIAL_SPACING * (self.delivered - self.range.start)
    }

    /// Makes the only request. It holds back no bytes, so it may be long.
    fn request_first(&mut self, shape: &ReadLimits) {
        let (from, is_web) = (self.delivered, is_web(&self.request.what.url));
        let is_untried = !shape.is_store && !shape.is_wide() && shape.rate > 0;
        let takes_all = self.is_rest_due(shape)
            || shape.is_cold
            || is_web && shape.width == TargetConcurrency::One
            || is_untried && !is_worth_a_trial(shape, self.range.end - from);
        let mut bytes = match shape.width {
            _ if takes_all => self.range.end - from,
            TargetConcurrency::One => bytes_in(shape.rate, LONG_TIME)
                .max(self.trial_distance())
                .max(MAX_SHARED_BYTES),
            TargetConcurrency::Unmeasured | TargetConcurrency::Trial if shape.rate == 0 => {
                USUAL_PART_BYTES
            }
            TargetConcurrency::Unmeasured
            | TargetConcurrency::Trial
            | TargetConcurrency::Growing(_)
            | TargetConcurrency::Settled(_) => shape.part_bytes,
        };
        if !shape.is_wide() && self.is_short() || self.range.end - from < bytes + bytes / 2 {
            bytes = self.range.end - from;
        }
        let is_shared = self.request.read_ahead_limit().is_some()
            && !self.keeps_rest_open()
            && !shape.is_cold
            && (!is_web || shape.is_wide() && shape.is_store)
            && self.range.end - self.range.start > MAX_SHARED_BYTES;
        if is_shared {
            bytes = bytes.min(match shape.limit.saturating_sub(from) {
                0 if self.delivered_at.elapsed() < MAX_PAUSE => return,
                // No read hangs on its limit.
                0 => 2 * SHORT_PART_BYTES,
                allowed => allowed.min(MAX_SHARED_BYTES),
            });
        }
        if self.is_short() && from + bytes == self.range.end {
            // A short read is never cut.
            self.share.keep_one_request();
        }
        let is_long = !is_shared && (takes_all || shape.width == TargetConcurrency::One);
        self.push(from..from + bytes, from, RequestKind::Needed, is_long);
    }

    /// Makes up to `free` requests beside the others.
    fn request_further(&mut self, shape: &ReadLimits, free: u64) {
        let (Some(last), end) = (self.parts.back(), self.range.end) else {
            return;
        };
        let needs_rest = last.range.end < end
            && self.is_rest_due(shape)
            && !self.target.is_paused()
            && self.requests_for_rest < MAX_REQUESTS_FOR_REST;
        let role = self.extra_role();
        let Some(role) = role.or_else(|| needs_rest.then_some(RequestKind::Redirected)) else {
            return;
        };
        let (cut, bytes) = (self.cut_of(last, shape), shape.part_bytes);
        let from = cut.unwrap_or(last.range.end);
        let for_cut = cut.map_or(0, |cut| cut.saturating_sub(last.held_to.max(last.received)));
        let room = shape.room.saturating_sub(self.reserved() + for_cut);
        let to = shape.limit.min(from + room).max(from);
        let all = (end - from).div_ceil(bytes);
        let mut count = free.min(if to == end { all } else { (to - from) / bytes });
        // Each cut wastes a little, so it waits until half of the parts can follow, or some long ones.
        let mut half = (shape.requests() as u64).min(shape.window / bytes) / 2;
        if !shape.is_store {
            half = half.min((BYTES_PER_CUT / 4).div_ceil(bytes));
        }
        let is_trial =
            shape.width == TargetConcurrency::Trial && self.parts.len() == 1 && last.is_open();
        let near = if shape.is_wide() {
            shape.window
        } else {
            2 * bytes
        };
        let is_far = cut.is_none() && last.is_long && from > last.received + near;
        if !(is_trial || shape.is_wide()) || is_far || cut.is_some() && count < half.min(all) {
            count = 0;
        } else if role == RequestKind::Redirected {
            count = count.min(1);
        }
        if count == 0 && needs_rest {
            (count, self.requests_for_rest) = (1, self.requests_for_rest + 1);
        }
        if count == 0 {
            return;
        }
        if let Some((cut, last)) = cut.zip(self.parts.back_mut()) {
            (last.held_to, self.received_at_cut) = (last.held_to.max(cut), last.received);
        }
        (self.cut, self.next_trial) = (cut, self.delivered + self.trial_distance());
        self.has_widened |= shape.is_wide();
        let reaches_end = self.keeps_rest_open() && (shape.is_wide() || self.is_rest_due(shape));
        for index in 0..count {
            let start = from + index * bytes;
            if index + 1 < count || !reaches_end {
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
    fn cut_of(&self, last: &Part, shape: &ReadLimits) -> Option<u64> {
        let missing = last.range.end.saturating_sub(last.received);
        let is_too_long = if last.is_long {
            shape.is_wide() || self.is_trial_due(shape, missing)
        } else {
            // A burst has made the rate seem higher.
            shape.width != TargetConcurrency::One
                && missing > bytes_in(shape.rate, LONG_TIME).max(MAX_SHARED_BYTES)
        };
        let is_cut_usual = is_web(&self.request.what.url) || self.keeps_rest_open();
        // A busy host lags behind a response, and a cut wastes that lag. Only a long rest is worth the risk.
        if missing < BYTES_PER_CUT && (self.load.is_busy() || !is_cut_usual) {
            return None;
        }
        let has_full_socket = last.received >= last.held_to && self.parts.len() > 1;
        let drained = if has_full_socket { USUAL_PART_BYTES } else { 0 };
        let kept = shape.part_bytes.max(drained);
        let is_worth_it = missing > kept + shape.part_bytes / 2
            && !self.is_short()
            && (shape.window >= 2 * USUAL_PART_BYTES || shape.limit == self.range.end);
        // A cut ends `is_long`. Before that, a long part may be held to its end like a short one.
        let is_uncut = last.is_long || last.held_to < last.range.end;
        let can_be_cut = last.is_open() && last.request.is_answered && is_uncut;
        (can_be_cut && is_too_long && is_worth_it).then_some(last.received + kept)
    }

    /// Whether a trial is worth the cut of a response from which so many bytes are `missing`.
    fn is_trial_due(&self, shape: &ReadLimits, missing: u64) -> bool {
        self.keeps_rest_open()
            && self.delivered >= self.next_trial
            && is_worth_a_trial(shape, missing)
    }

    fn push(&mut self, range: Range<u64>, held_to: u64, role: RequestKind, is_long: bool) {
        let request = Request::new((self.ask)(range.clone(), role), role, range.start);
        let mut part = Part::new(range, held_to, request);
        part.is_long = is_long;
        self.short_requests = if is_long { 0 } else { self.short_requests + 1 };
        self.parts.push_back(part);
    }
}
