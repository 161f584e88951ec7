//! Handles the answers to a read's requests, their refusals, and responses that fall silent or crawl.

use std::time::Duration;

use dfnode_tracker::SourceFailure;
use tokio::time::Instant;

use super::limits::{USUAL_PART_BYTES, bytes_in};
use super::part::{HedgedRequest, Part, Request};
use super::request_kind::RequestKind;
use super::{DRAIN_TIME, ParallelRead};
use crate::redact::host_of;
use crate::response::body::Sink;
use crate::response::failure::{silent, transient};
use crate::response::retry_after::Pause;

/// A part is silent after this time, and as many usual response times as below.
const SILENT_AFTER: Duration = Duration::from_secs(5);
const SILENT_LATENCIES: u32 = 4;
/// A part crawls if it has only the usual rate divided by this, for the same time, while a later one is complete.
pub(super) const CRAWL_DIVISOR: u64 = 8;
/// A new redirect target that fails sooner has not expired, but refuses the width.
const MIN_TARGET_LIFE: Duration = Duration::from_secs(1);

/// Two passing errors within this time count as a refusal.
const ERRORS_WITHIN: Duration = Duration::from_secs(2);

/// A read that fails loses the parts that wait in memory. If it holds many bytes, it waits for a server to restart, until a
/// request fails after this time.
const MAX_RESTART_TIME: Duration = Duration::from_secs(15);
/// Meanwhile a pause between its requests lasts until it makes up half of the whole wait, within these bounds.
const MIN_RESTART_PAUSE: Duration = Duration::from_millis(250);
const MAX_RESTART_PAUSE: Duration = Duration::from_secs(2);

/// What a read knows of the place where its further parts are requested.
#[derive(Debug, Default)]
pub(super) struct PartEndpoint {
    /// When a response came from there, unless it has refused a request since.
    found: Option<Instant>,
    has_served_extra: bool,
    /// Whether further parts are useless, as at a URL that works once, or after a trial that crawled.
    pub(super) is_narrow: bool,
    /// When a further request last failed in a way that may pass.
    failed: Option<Instant>,
    /// When the read last halved its width.
    narrowed: Option<Instant>,
    /// The end of the pause that the server has asked for.
    paused_until: Option<Instant>,
    /// Whether the read waits for the server to restart.
    is_down: bool,
}

impl PartEndpoint {
    pub(super) fn is_paused(&self) -> bool {
        self.is_down || self.paused_until.is_some_and(|end| Instant::now() < end)
    }
}

impl ParallelRead<'_> {
    /// The role of a further request. It is `None` while one request finds the target for all.
    pub(super) fn extra_role(&self) -> Option<RequestKind> {
        if self.target.found.is_some() {
            return Some(RequestKind::Extra);
        }
        let finds = |it: &Part| {
            it.is_open() && !it.request.is_answered && it.request.role != RequestKind::Extra
        };
        (!self.parts.iter().any(finds)).then_some(RequestKind::Redirected)
    }

    pub(super) fn open_parts(&self) -> usize {
        self.parts.iter().filter(|part| part.is_open()).count()
    }

    /// Requests the rest of a broken part.
    pub(super) fn repeat(&mut self, index: usize, role: RequestKind) {
        let part = &mut self.parts[index];
        part.request = Request::new((self.ask)(part.missing(), role), role, part.received);
        (part.is_repeated, part.judged) = (true, (Instant::now(), part.received));
    }

    pub(super) fn handle_answer(&mut self, index: usize) {
        let role = self.parts[index].request.role;
        self.target.is_down = false;
        if role == RequestKind::Needed {
            for part in self.parts.iter_mut().filter(|it| it.is_broken()) {
                part.is_repeated = false;
            }
        }
        if role == RequestKind::Extra {
            self.target.has_served_extra = true;
        } else {
            self.target.found.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn handle_first_bytes(&mut self, index: usize) {
        let (server, request) = (self.share.gate.server(), &self.parts[index].request);
        if server.note_first_byte(request.asked.elapsed(), request.from) {
            self.abandon_cut();
            self.next_trial = self.delivered;
        }
        self.judge_cut();
    }

    pub(super) fn handle_end(&mut self, index: usize) {
        let is_replacement = self.cut <= Some(self.parts[index].range.start);
        if self.parts[index].has_delivered() {
            self.note_end(index);
            return self.judge_cut();
        }
        self.note_end(index);
        if is_replacement {
            self.abandon_cut();
        }
        let is_void = |part: &Part| {
            !part.is_open()
                && part.received == part.range.start
                && part.request.role != RequestKind::Needed
        };
        while self.parts.back().is_some_and(is_void) {
            self.parts.pop_back();
        }
    }

    /// Learns from a response that has ended. The controller has already heard of a busy server.
    fn note_end(&mut self, index: usize) {
        let (open, part) = (self.open_parts() + 1, &self.parts[index]);
        let request = &part.request;
        if request.is_answered || request.role == RequestKind::Needed {
            // The server limits the length of its responses, so further parts would only leave gaps.
            self.target.is_narrow |= part.is_broken() && request.failure.is_none();
            return;
        }
        // Requests that were made together count once.
        let (gate, narrowed) = (&self.share.gate, &mut self.target.narrowed);
        let mut narrow = || {
            if *narrowed <= Some(request.asked) {
                *narrowed = Some(Instant::now());
                gate.halve(open);
            }
        };
        match request.failure {
            Some(SourceFailure::Busy { retry_after_ms, .. }) => {
                let pause = Duration::from_millis(retry_after_ms);
                self.target.paused_until = Some(Instant::now() + pause);
            }
            Some(SourceFailure::Transient { .. }) => {
                let before = self.target.failed.replace(Instant::now());
                if before.is_some_and(|at| at.elapsed() < ERRORS_WITHIN) {
                    narrow();
                }
            }
            None => narrow(),
            Some(_) if request.role == RequestKind::Redirected => self.target.is_narrow = true,
            Some(_) => {
                if let Some(found) = self.target.found.take_if(|at| *at <= request.asked) {
                    let is_new = request.asked - found < MIN_TARGET_LIFE;
                    if is_new {
                        narrow();
                    }
                    self.target.is_narrow |= is_new && !self.target.has_served_extra;
                }
            }
        }
    }

    /// Asks again for a broken part that the receiver waits for. Returns `false` if the receiver should do that.
    ///
    /// # Errors
    /// If the part has failed, and either cannot go on or is the only one.
    pub(super) fn mend_first(&mut self) -> Result<bool, SourceFailure> {
        if !self.parts.front().is_some_and(Part::is_broken) {
            return Ok(true);
        }
        if self.wait_for_restart() {
            return Ok(true);
        }
        let is_only = self.parts.len() == 1;
        let is_crowded = self.open_parts() > 1;
        let first = self.parts.front_mut();
        let Some(part) = first.filter(|it| it.is_broken() && it.waiting.is_empty()) else {
            return Ok(true);
        };
        let request = &mut part.request;
        // The server may have refused it because of the other parts. A long pause counts once it refuses a needed one.
        let is_refused = !request.is_answered && request.role != RequestKind::Needed;
        let is_long_pause = request.failure.as_ref().and_then(Pause::of).is_some();
        if let Some(failure) = request.failure.take_if(|_| is_long_pause && !is_refused) {
            return Err(failure);
        }
        let waited = request.heard.elapsed();
        if is_refused
            && (is_crowded && waited < DRAIN_TIME
                || !is_long_pause && self.target.is_paused() && waited < Pause::SHORT)
        {
            return Ok(true);
        }
        let (failure, has_progressed) = (
            part.request.failure.take(),
            part.received > part.request.from,
        );
        if has_progressed && is_only {
            return failure.map_or(Ok(false), Err);
        }
        if !has_progressed && part.request.role == RequestKind::Needed {
            let short = || transient("the source sends less than it was asked for");
            return Err(failure.unwrap_or_else(short));
        }
        self.repeat(0, RequestKind::Needed);
        Ok(true)
    }

    /// Repeats the first part's request now and then, if the server seems to be down. Returns whether the read goes on so.
    fn wait_for_restart(&mut self) -> bool {
        let is_unserved =
            |it: &&Part| it.request.role == RequestKind::Needed && !it.has_delivered();
        let Some(Part { request, .. }) = self.parts.front().filter(is_unserved) else {
            return false;
        };
        let named_pause = match request.failure {
            Some(SourceFailure::Transient { .. }) => Duration::ZERO,
            Some(SourceFailure::Busy {
                status: 503,
                retry_after_ms,
            }) => Duration::from_millis(retry_after_ms),
            Some(_) | None => return false,
        };
        let (waited, paused) = (self.delivered_at.elapsed(), request.heard.elapsed());
        if waited.saturating_sub(paused) >= MAX_RESTART_TIME
            || named_pause > Pause::SHORT
            || self.bytes_up_to(|it| it.received) < USUAL_PART_BYTES
        {
            return false;
        }
        self.target.is_down = true;
        // A response that is not read would seem to have outlasted the restart.
        for part in &mut self.parts {
            if part.has_delivered() && part.received >= part.held_to {
                (part.request.response, part.hedge) = (None, None);
            }
        }
        let pause = (waited / 2).clamp(MIN_RESTART_PAUSE, MAX_RESTART_PAUSE);
        if paused >= pause.max(named_pause) {
            self.repeat(0, RequestKind::Needed);
        }
        true
    }

    /// Asks once for the rest of each silent or crawling part if the server answers others, and tells the receiver of a stall.
    ///
    /// # Errors
    /// If the read has stalled, and the receiver takes no such reports.
    pub(super) fn watch_silence(&mut self, sink: &Sink) -> Result<(), SourceFailure> {
        let advice = self.share.advice(self.open_parts());
        if advice.is_cold {
            self.abandon_cold_cut();
        }
        let limit = SILENT_AFTER + advice.latency * SILENT_LATENCIES;
        let server = self.share.gate.server();
        let is_being_fetched = |it: &Part| {
            !it.has_delivered() && it.request.asked.elapsed() < server.time_to_reach(it.received)
        };
        if self.parts.iter().any(is_being_fetched) {
            return self.report_stall(sink);
        }
        let least = bytes_in(advice.single_rate, limit) / CRAWL_DIVISOR;
        let last_complete = self.parts.iter().rposition(|it| it.missing().is_empty());
        let (now, is_limited, mut index) = (Instant::now(), self.is_limited(), 0);
        let waits = |part: &&Part| part.is_open() && !part.has_delivered();
        let unanswered = self.parts.iter().filter(waits).count();
        while index < self.parts.len() {
            let (has_others, part) = (self.parts.len() > 1, &mut self.parts[index]);
            let is_silent = now - part.request.heard >= limit;
            if is_limited || part.received >= part.judged.1 + least {
                part.judged = (now, part.received);
            }
            let crawls = now - part.judged.0 >= limit && last_complete > Some(index);
            let (has_delivered, request) = (part.has_delivered(), &mut part.request);
            if !is_limited && request.response.is_some() && (is_silent || crawls) {
                let replaces = self.cut.is_some_and(|cut| cut <= part.range.start);
                let answers_others = if request.is_answered {
                    has_others
                } else {
                    replaces || index == 0 && self.delivered > self.range.start
                };
                let has_waited = unanswered > 1 || now - request.heard >= 2 * limit;
                if replaces && !has_delivered && has_waited {
                    // The server lets further requests wait.
                    request.response = None;
                    self.handle_end(index);
                } else if (answers_others || crawls) && !part.was_hedged {
                    part.hedge = Some(HedgedRequest {
                        response: (self.ask)(part.missing(), RequestKind::Extra),
                        from: part.received,
                        head: None,
                        needless_at: part.received + if is_silent { 0 } else { least },
                    });
                    part.was_hedged = true;
                }
            }
            index += 1;
        }
        self.report_stall(sink)
    }

    fn report_stall(&mut self, sink: &Sink) -> Result<(), SourceFailure> {
        let has_begun = |part: &&Part| part.is_open() && part.has_delivered();
        let first = self.parts.front().filter(has_begun);
        let heard = first.map(|part| part.request.heard.max(self.delivered_at));
        let is_stalled = heard.is_some_and(|at| at.elapsed() >= sink.patience.stall);
        if !is_stalled || self.is_ready() || self.is_limited() || self.reported_stall == heard {
            return Ok(());
        }
        self.reported_stall = heard;
        let failure = silent(&host_of(&self.request.what.url), sink.patience.stall);
        match &sink.stalls {
            Some(stalls) => drop(stalls.try_send(failure)),
            None => return Err(failure),
        }
        Ok(())
    }
}
