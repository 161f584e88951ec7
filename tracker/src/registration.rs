//! The client side of coordination: finding a task's coordinator, staying registered, and falling back to acting alone.
//!
//! A request is repeated only if the coordinator has [caught up](NoAnswerReason) without answering it. While that is only behind,
//! the registrant waits and sends nothing. All periods here are [multiplied](TimeoutMultiplier).

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use crate::back_to_source::budget::BackToSourceReason;
use crate::context::Context;
use crate::file::ids::TaskId;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::peers::failure_detector::NoAnswerReason;
use crate::protocol::message::Outcome;
use crate::small_files::request_id;

/// After this many lost requests, the next rank is tried.
const MAX_ATTEMPTS: u32 = 3;
/// A sentinel attempt count: the coordinator is full, so retries are pointless.
const NO_ROOM: u32 = u32::MAX;
/// A registrant that receives no block for this long registers again.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// While nothing happens, that time doubles up to this. A coordinator remembers a stall for two seconds.
const MAX_BACKOFF: Duration = Duration::from_millis(1500);
/// The retry delay after `NotYet`.
const NOT_YET_BACKOFF: Duration = Duration::from_millis(200);
/// The keepalive interval of a registration, so that the coordinator's table does not expire.
const KEEPALIVE_PERIOD: Duration = Duration::from_mins(5);
/// A node may act alone after this long without a response from any coordinator.
const ALONE_AFTER: Duration = Duration::from_secs(1);
/// How often a node without a coordinator decides at random whether to act alone.
const ALONE_PERIOD: Duration = Duration::from_secs(1);
/// How often a node that acts alone probes rank 1. Until rank 1 responds, the node duplicates other nodes' reads.
const RANK_PROBE_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of consecutive redirects. After that, the node backs off to let the views converge.
const MAX_REDIRECTS: u32 = 3;

/// The next action for the task to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send a `Register` message.
    Ask {
        /// The receiver.
        coordinator: PeerId,
        /// The request id.
        request: u64,
    },
    /// No coordinator responds, and this node was randomly selected to be its own.
    ActAlone,
}

/// The state of one task's registration.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
pub(crate) struct Registration {
    task: TaskId,
    coordinator: Option<PeerId>,
    /// Ranks that did not answer, in this round.
    unanswered: Vec<PeerId>,
    /// The id of the last request, or 0 if a new one is to be sent at `next`.
    request: u64,
    asked: Option<u32>,
    /// Whether the answer was `NotYet`. The request is repeated at `next`, unless a `Welcome` comes unasked.
    is_put_off: bool,
    /// When the last request was sent.
    sent: Now,
    /// The id of that request, until it is answered or repeated. Only such an answer shows the response time.
    timed: Option<u64>,
    multiplier: TimeoutMultiplier,
    /// How many requests in a row have only repeated that this node waits.
    polls: u8,
    /// Whether requests offer to [pass a small file on](crate::small_files).
    pub(crate) offers_relay: bool,
    next: Now,
    /// When a coordinator last answered.
    answered: Now,
    /// Whether a request has been answered. Until then, a lease that comes unasked may be from before this node left the
    /// task, and the coordinator has then given its blocks to another reader. A task that leaves is forgotten with this flag.
    has_answer: bool,
    /// When the first unanswered request was sent.
    unanswered_since: Option<Now>,
    redirects: u32,
    /// Whether a redirect was received since the last `Welcome`. If so, `NotYet` does not reset `unanswered_since`.
    was_redirected: bool,
    acting: bool,
    /// When to probe rank 1 next, while acting alone.
    next_rank_probe: Now,
    /// The request id of that probe.
    rank_probe_request: u64,
    /// Whether the ranks were already retried after a source read failed while acting alone.
    retried_ranks: bool,
    /// Whether the last registration said that a local caller is waiting.
    sent_wants: bool,
    /// Whether the coordinator, if any, has answered a registration that said that no local caller is waiting.
    reported_idle: bool,
    /// Whether a coordinator has welcomed this node as waiting since its newest caller came.
    is_known_to_wait: bool,
}

impl Registration {
    pub(crate) const fn new(task: TaskId, now: Now) -> Self {
        Self {
            task,
            coordinator: None,
            unanswered: Vec::new(),
            request: 0,
            asked: None,
            is_put_off: false,
            sent: now,
            timed: None,
            multiplier: TimeoutMultiplier::CALM,
            polls: 0,
            offers_relay: false,
            next: now,
            answered: now,
            has_answer: false,
            unanswered_since: None,
            redirects: 0,
            was_redirected: false,
            acting: false,
            next_rank_probe: now,
            rank_probe_request: 0,
            retried_ranks: false,
            sent_wants: false,
            reported_idle: true,
            is_known_to_wait: false,
        }
    }

    /// Whether this node acts as its own coordinator because no rank responds.
    pub(crate) const fn acts_alone(&self) -> bool {
        self.acting
    }

    /// Whether no coordinator considers this node to be waiting for the task.
    pub(crate) const fn reported_idle(&self) -> bool {
        self.reported_idle && !self.acting
    }

    /// Prepares the reply to a coordinator's `Report` for a task at rest. Returns the request id to use.
    pub(crate) fn report_to(&mut self, cx: &mut Context<'_>, coordinator: PeerId) -> u64 {
        self.coordinator = Some(coordinator);
        self.request = cx.rng.draw() | 1;
        self.request
    }

    /// The coordinator that answered last.
    pub(crate) const fn coordinator(&self) -> Option<PeerId> {
        self.coordinator
    }

    pub(crate) fn poll_timeout(&self) -> Now {
        if self.acting {
            self.next.min(self.next_rank_probe)
        } else {
            self.next
        }
    }

    /// Schedules an immediate registration, to report a state change.
    pub(crate) const fn register_now(&mut self, now: Now) {
        self.next = now;
        self.asked = None;
        self.polls = 0;
        self.request = 0;
    }

    /// Forgets earlier failures to reach coordinators and registers again, as for a new caller.
    pub(crate) fn renew(&mut self, now: Now) {
        self.unanswered_since = None;
        self.was_redirected = false;
        self.reported_idle = false;
        self.is_known_to_wait = false;
        self.unanswered.clear();
        self.register_now(now);
    }

    /// Retries the ranks after a source read failed while acting alone; they may be back and know holders. Returns
    /// `false` if this node is not acting alone or has already retried.
    pub(crate) fn retry_ranks(&mut self, now: Now) -> bool {
        let retries = self.acting && !self.retried_ranks;
        if retries {
            self.acting = false;
            self.coordinator = None;
            self.retried_ranks = true;
            self.renew(now);
        }
        retries
    }

    /// Handles a change in membership or isolation. Switches coordinator if rank 1 changed.
    pub(crate) fn view_changed(&mut self, cx: &mut Context<'_>) {
        let soon = cx.now + Duration::from_micros(cx.rng.below(50_000));
        let Some(coordinator) = self.coordinator else {
            // Cut the long backoff short, because one of the ranks may have returned.
            self.next = self.next.min(soon);
            return;
        };
        let gone = !cx.view.contains(&coordinator) || cx.is_isolated(&coordinator);
        let first = cx.coordinators(&self.task).first().copied();
        if gone || (first.is_some() && first != Some(coordinator) && !self.acting) {
            self.coordinator = None;
            self.asked = None;
            self.request = 0;
            self.unanswered.clear();
            // Add jitter, so that the holders do not all register at once.
            self.next = self.next.min(soon);
        }
    }

    /// Handles the timer. `gained` is when the last block arrived, or `None` if this node is not downloading.
    pub(crate) fn handle_timeout(
        &mut self,
        cx: &mut Context<'_>,
        gained: Option<Now>,
        peers: usize,
    ) -> Option<Step> {
        if let Some(rank) = self.due_rank_probe(cx) {
            return Some(Step::Ask {
                coordinator: rank,
                request: self.rank_probe_request,
            });
        }
        if cx.now < self.next {
            return None;
        }
        self.multiplier = self
            .coordinator
            .map_or_else(|| cx.multiplier(), |it| cx.multiplier_for(&it));
        if self.asked.is_none()
            && self.request != 0
            && !self.is_put_off
            && self.coordinator.is_some()
            && let Some(gained) = gained
        {
            // While blocks arrive, only the keepalive is needed.
            let due = (gained + self.multiplier.period(STALL_TIMEOUT))
                .min(self.answered + KEEPALIVE_PERIOD);
            if cx.now < due {
                self.next = due;
                self.polls = 0;
                return None;
            }
        }
        if let Some(tries) = self.asked {
            let awaited = self.coordinator.filter(|_| tries != NO_ROOM);
            match awaited.map_or(NoAnswerReason::Gone, |it| cx.status(it, self.sent)) {
                NoAnswerReason::CaughtUp if tries < MAX_ATTEMPTS => self.timed = None,
                status if self.stays(cx, status) => {
                    self.next = cx.detector.next_look(cx.now);
                    return None;
                }
                NoAnswerReason::CaughtUp
                | NoAnswerReason::Behind
                | NoAnswerReason::Paused
                | NoAnswerReason::Gone => {
                    return self.give_up_rank(cx, gained.is_some(), peers);
                }
            }
        } else {
            self.request = request_id(cx.rng.draw(), self.offers_relay);
            self.timed = Some(self.request);
            self.is_put_off = false;
            self.polls = self.polls.saturating_add(1);
        }
        let coordinator = self.target(cx)?;
        let tries = self.asked.unwrap_or(0);
        self.asked = Some(tries + 1);
        self.sent_wants = gained.is_some();
        self.unanswered_since.get_or_insert(cx.now);
        self.sent = cx.now;
        self.next = cx.now + cx.detector.answer_time(cx.now, &coordinator);
        Some(Step::Ask {
            coordinator,
            request: self.request,
        })
    }

    /// Whether to keep waiting for the coordinator. One that has paused is left for another rank, which waits for it in
    /// turn, but not for the source.
    fn stays(&self, cx: &mut Context<'_>, status: NoAnswerReason) -> bool {
        if status != NoAnswerReason::Paused {
            return status == NoAnswerReason::Behind;
        }
        let mut untried = cx.coordinators(&self.task);
        untried.retain(|it| Some(*it) != self.coordinator && !self.unanswered.contains(it));
        // They may have paused too, and would otherwise be waited for one after another.
        for rank in &untried {
            cx.status(*rank, self.sent);
        }
        self.was_redirected || untried.is_empty()
    }

    /// The pause before the next request that has no news. The coordinator sends its own news unasked.
    fn backoff(&self) -> Duration {
        let doublings = self.polls.saturating_sub(1).min(3);
        (STALL_TIMEOUT * (1 << doublings))
            .min(MAX_BACKOFF)
            .max(self.multiplier.period(STALL_TIMEOUT))
    }

    /// Records the response time, if `request` is the last one.
    pub(crate) fn time_answer(&mut self, cx: &mut Context<'_>, from: PeerId, request: u64) {
        if self.timed.take_if(|it| *it == request).is_some() && from != cx.view.me() {
            cx.detector.note_answer(cx.now, from, self.sent);
        }
        self.multiplier = cx.multiplier_for(&from);
    }

    /// Returns the rank to probe, if this node acts alone and a probe is due. A rank that responds becomes the
    /// coordinator.
    fn due_rank_probe(&mut self, cx: &mut Context<'_>) -> Option<PeerId> {
        if !self.acting || cx.now < self.next_rank_probe {
            return None;
        }
        self.next_rank_probe = cx.now + cx.multiplier().period(RANK_PROBE_PERIOD);
        let first = cx.coordinators(&self.task).first().copied()?;
        if first == cx.view.me() {
            self.acting = false;
            return None;
        }
        if self.rank_probe_request == 0 {
            self.rank_probe_request = cx.rng.draw() | 1;
        }
        Some(first)
    }

    fn target(&mut self, cx: &mut Context<'_>) -> Option<PeerId> {
        if self.acting {
            self.coordinator = Some(cx.view.me());
        }
        if let Some(coordinator) = self.coordinator {
            return Some(coordinator);
        }
        let ranks = cx.coordinators(&self.task);
        let coordinator = ranks
            .iter()
            .find(|rank| !self.unanswered.contains(rank))
            .or_else(|| ranks.first())
            .copied();
        self.coordinator = coordinator;
        coordinator
    }

    fn give_up_rank(&mut self, cx: &mut Context<'_>, wants: bool, peers: usize) -> Option<Step> {
        self.asked = None;
        if let Some(silent) = self.coordinator.take() {
            self.unanswered.push(silent);
            if silent == cx.view.me() {
                // This node cannot create a table either, so try the ranks again.
                self.acting = false;
                self.next = cx.now;
                return None;
            }
        }
        let ranks = cx.coordinators(&self.task);
        let exhausted = ranks.iter().all(|rank| self.unanswered.contains(rank));
        if exhausted {
            self.unanswered.clear();
        }
        let silent_for = self
            .unanswered_since
            .map_or(Duration::ZERO, |since| cx.now.saturating_since(since));
        if wants && silent_for >= ALONE_AFTER && (exhausted || self.was_redirected) {
            self.next = cx.now + self.multiplier.period(ALONE_PERIOD);
            // About three of the nodes without a coordinator act alone in the first second, and the number doubles
            // every second. Their total is unknown, so assume that it is the whole cluster.
            let all = peers.max(cx.view.others()) as u64;
            let doublings = silent_for.as_secs().saturating_sub(1).min(32);
            let stall = BackToSourceReason::Stall {
                waited: silent_for,
                patience: ALONE_AFTER,
            };
            if cx.rng.below(all + 1) < 3 << doublings && cx.allow_back_to_source(stall) {
                self.acting = true;
                // All probes will share one new request id, so that late responses count.
                self.rank_probe_request = 0;
                self.next_rank_probe = cx.now + RANK_PROBE_PERIOD;
                self.next = cx.now;
                return Some(Step::ActAlone);
            }
            return None;
        }
        self.next = if exhausted && !wants {
            cx.now + KEEPALIVE_PERIOD
        } else {
            cx.now
        };
        None
    }

    /// Whether a message responds to the pending request or is an update from the current coordinator that is not
    /// [outdated](Self::has_answer).
    pub(crate) fn accepts(
        &mut self,
        now: Now,
        from: PeerId,
        request: u64,
        outcome: &Outcome,
    ) -> bool {
        if request == 0 {
            let is_lease = matches!(outcome, Outcome::Welcome { lease: Some(_), .. });
            return self.coordinator == Some(from) && (self.has_answer || !is_lease);
        }
        self.has_answer = true;
        if self.acting && request == self.rank_probe_request {
            match outcome {
                Outcome::Welcome { .. } => {}
                Outcome::NotYet => {
                    self.next_rank_probe = now + self.multiplier.period(NOT_YET_BACKOFF);
                    return false;
                }
                // Keep acting alone unless the rank accepts the registration.
                Outcome::Redirect { .. }
                | Outcome::Busy
                | Outcome::Failed { .. }
                | Outcome::Report
                | Outcome::LeaseGone { .. } => return false,
            }
        } else if request != self.request {
            return false;
        }
        self.acting &= self.coordinator == Some(from);
        self.coordinator = Some(from);
        true
    }

    /// Whether a request is pending.
    pub(crate) const fn is_asking(&self) -> bool {
        self.asked.is_some()
    }

    /// Whether an unsolicited failure may belong to an earlier attempt. If so, the response to the pending request
    /// decides. An outage applies to every node that waited through it, because asking again would restart the retries.
    pub(crate) const fn may_be_outdated(&self, is_outage: bool) -> bool {
        self.is_asking() && !(is_outage && self.is_known_to_wait)
    }

    /// Records a response from a coordinator. Redirects do not count, because they may keep pointing to a dead or
    /// isolated node.
    pub(crate) const fn heard(&mut self) {
        self.unanswered_since = None;
    }

    /// Handles `Report` by registering again, unless the coordinator is full.
    pub(crate) fn report_wanted(&mut self, now: Now) {
        if self.asked != Some(NO_ROOM) {
            self.heard();
            self.register_now(now);
        }
    }

    /// Handles `Welcome`, which may also be unsolicited, such as the acknowledgement of a lease report.
    pub(crate) fn welcomed(&mut self, now: Now, wants: bool) {
        (self.was_redirected, self.is_put_off) = (false, false);
        // Once a real coordinator responds, allow another retry of the ranks.
        self.retried_ranks &= self.acting;
        self.answered = now;
        let is_due = self.request == 0 && self.next <= now;
        self.reported_idle = !wants && !self.sent_wants && !is_due;
        self.is_known_to_wait = wants && (self.is_known_to_wait || self.sent_wants && !is_due);
        self.asked = None;
        self.unanswered_since = None;
        self.redirects = 0;
        self.unanswered.clear();
        // The coordinator still needs a registration that has not been sent yet.
        if is_due {
            return;
        }
        self.next = now
            + if wants {
                self.backoff()
            } else if self.sent_wants {
                // The download ended before this response. The coordinator keeps its table until it learns that.
                Duration::ZERO
            } else {
                KEEPALIVE_PERIOD
            };
    }

    /// Handles `Failed`. The coordinator still considers this node to be waiting.
    pub(crate) fn failed(&mut self, now: Now) {
        self.sent_wants = false;
        self.welcomed(now, false);
        self.reported_idle = false;
    }

    pub(crate) fn not_yet(&mut self, now: Now) {
        self.asked = None;
        self.is_put_off = true;
        if !self.was_redirected {
            self.unanswered_since = None;
        }
        self.next = now + self.multiplier.period(NOT_YET_BACKOFF);
    }

    /// Handles `Busy` by skipping the coordinator like an unresponsive one. A node that is not downloading needs no
    /// table: the coordinator has indexed it, and asks for it when somebody wants the file.
    pub(crate) fn full(&mut self, now: Now, wants: bool) {
        if wants {
            self.asked = Some(NO_ROOM);
            self.next = now + self.multiplier.period(NOT_YET_BACKOFF);
        } else {
            self.welcomed(now, false);
        }
    }

    pub(crate) fn redirected(&mut self, now: Now, to: PeerId) {
        self.asked = None;
        self.request = 0;
        self.redirects += 1;
        self.was_redirected = true;
        if self.redirects > MAX_REDIRECTS {
            self.redirects = 0;
            self.coordinator = None;
            self.next = now + self.multiplier.period(NOT_YET_BACKOFF);
        } else {
            self.coordinator = Some(to);
            self.acting = false;
            self.next = now;
        }
    }

    /// Schedules a registration at `by` in case the coordinator has not responded by then.
    pub(crate) fn expect_answer(&mut self, by: Now) {
        if self.asked.is_none() {
            self.request = 0;
            self.next = self.next.min(by);
        }
    }

    /// Moves on to the next rank because lease reports go unanswered.
    pub(crate) fn coordinator_is_silent(&mut self, now: Now) {
        if let Some(silent) = self.coordinator.take() {
            self.unanswered.push(silent);
        }
        self.register_now(now);
    }
}
