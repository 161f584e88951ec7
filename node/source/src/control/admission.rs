//! Learns from a server's refusals how many requests it allows, and queues the others. It reads no clock and does no I/O.
//!
//! A refusal that this host may have caused is no failure. The request waits for its turn instead:
//!
//! - If the server is serving other requests of this host, it may limit their number. The *limit* becomes the number that
//!   is still open. Now and then one request *probes* beyond it, and each success there raises it by two.
//! - If it serves none, but this host has lately asked harder than one plain client, a quota may be used up. The caller
//!   pauses for longer and longer, until such a quota must have been renewed.
//!
//! A request that is refused again is checked against a path that the server has just served. If the server still gives
//! that, the trouble is the request's own.
//!
//! Any other refusal is the source's own trouble, and goes to the caller at once, so that the cluster can stand in.
//!
//! A server that restarts refuses requests too, however few they are. So if it breaks a response, or turns a connection away
//! while it serves none, and no response outlasts that, the limits of the callers that it has refused since are forgotten. That
//! happens once in a limit's lifetime, because a server that goes down twice may not bear this host's requests.
//!
//! A limit counts all requests of the host, but binds only the credential that was refused, because a quota may be that
//! credential's own. Callers that wait take turns.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::response::retry_after::Pause;

/// The limit on the callers with a limit. The one that was refused longest ago makes room.
const MAX_CALLERS: usize = 64;
/// A limit is forgotten this long after its last refusal.
const LIMIT_LIFETIME: Duration = Duration::from_mins(10);
/// The time between two probes. It doubles whenever one is refused.
const MIN_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Optional requests make no probes. Their limit doubles once in so many seconds without a refusal.
const RECOVERY_SECONDS: u64 = 30;
/// The pause for a quota, which doubles until a request is served.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(4);
/// Most quotas are renewed each minute.
const QUOTA_WINDOW: Duration = Duration::from_secs(70);
/// Requests that are refused together, within this time of a success, may have met a rate limit. They wait as long again.
const BURST_TIME: Duration = Duration::from_secs(3);
/// A request that is refused this often within its limit, while others are served, has a fault of its own.
const MAX_STRIKES: u32 = 4;
/// The same for a quota, where each success costs several refusals of whichever requests are next.
const MAX_QUOTA_STRIKES: u32 = 32;
/// Open responses explain a refusal only if one has brought a head or a byte within this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// A server may count a response for this long after this host has read its end, or has closed it.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// How long a request may wait for its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// The cluster can answer instead, so it waits only for the operator's cap, and its refusal teaches nothing.
    Prompt,
    /// It waits briefly for a free place, and not for a quota, because the cluster may know the answer.
    Question,
    /// It waits for a place and for a quota.
    Content,
    /// It only speeds a read up. It never waits, and never takes the last place.
    Optional,
}

/// Who asks.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdmissionRequest {
    /// A hash of the credential.
    pub(super) caller: u64,
    /// The operator's limit, which counts the requests that have the same.
    pub(super) cap: usize,
    pub(super) urgency: Urgency,
    /// Whether the server has refused this very request before.
    pub(super) was_refused: bool,
}

impl AdmissionRequest {
    /// The part of its cap that it may fill. Content leaves a place to questions, which cannot wait for a download.
    fn usable_cap(self) -> usize {
        match self.urgency {
            Urgency::Prompt | Urgency::Question => self.cap,
            Urgency::Content => (self.cap - 1).max(1),
            Urgency::Optional => self.cap - 1,
        }
    }
}

/// An open request.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenRequest {
    applicant: AdmissionRequest,
    admitted: Instant,
    /// The open requests when it was admitted, with itself.
    level: usize,
    is_probe: bool,
    /// Who has given it content, if anybody.
    served_by: Option<AnsweredBy>,
}

/// Who has responded to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnsweredBy {
    /// The server itself.
    Origin,
    /// Another one, to which it redirects. What flows from there says nothing about the server's own state.
    RedirectTarget,
}

/// How a request was turned away.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusal {
    /// With a status, and perhaps the pause that the server asks for.
    Busy(AnsweredBy, Option<Duration>),
    /// The connection was refused or closed.
    Disconnected,
}

/// The responses with content from one kind of [`AnsweredBy`].
#[derive(Debug, Default)]
struct ResponseActivity {
    open: usize,
    last_end: Option<Instant>,
}

/// The refusals of one request.
#[derive(Debug, Default)]
pub(super) struct RefusalsPerRequest {
    at_limit: u32,
    at_quota: u32,
    last: Option<Instant>,
}

impl RefusalsPerRequest {
    pub(super) const fn has_any(&self) -> bool {
        self.last.is_some()
    }
}

/// What follows a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterRefusal {
    /// The request waits for its turn, and is sent again.
    Requeue,
    /// Its caller gets the refusal.
    Fail,
}

#[derive(Debug, Clone, Copy)]
struct LearnedLimit {
    width: usize,
    /// The width at the last refusal.
    refused_width: usize,
    refused: Instant,
    /// Until when a refusal may mean that this host has used up a quota.
    quota_until: Instant,
    /// The probes of new requests, and of those that were refused before. One broken file thus delays no other.
    probes: [LimitProbes; 2],
    paused_until: Instant,
    pause: Duration,
    /// The end of a pause that the server has asked of an optional request.
    optional_from: Instant,
}

#[derive(Debug, Clone, Copy)]
struct LimitProbes {
    last: Instant,
    interval: Duration,
}

impl LimitProbes {
    const fn new(now: Instant) -> Self {
        Self {
            last: now,
            interval: MIN_PROBE_INTERVAL,
        }
    }
}

impl LearnedLimit {
    fn next_probe(&self, applicant: AdmissionRequest) -> Instant {
        let probes = self.probes[usize::from(applicant.was_refused)];
        probes.last + probes.interval
    }

    fn optional_width(&self, now: Instant) -> usize {
        if now < self.optional_from.max(self.paused_until) {
            return 0;
        }
        let doublings = ((now - self.refused).as_secs() / RECOVERY_SECONDS).min(16);
        self.width.saturating_mul(1 << doublings)
    }
}

struct Waiter<T> {
    id: u64,
    applicant: AdmissionRequest,
    waker: T,
}

/// The requests to one server. `T` wakes one that waits.
pub(super) struct Admission<T> {
    open: usize,
    /// Those of them that are optional.
    optional: usize,
    /// Those with a cap, by that.
    capped: BTreeMap<usize, usize>,
    served: [ResponseActivity; 2],
    limits: BTreeMap<u64, LearnedLimit>,
    queue: VecDeque<Waiter<T>>,
    next_id: u64,
    /// The caller that has left the queue last.
    last_caller: u64,
    /// When the server last gave a request content.
    pub(super) last_served: Option<Instant>,
    last_optional: Option<Instant>,
    /// The first sign of a restart, unless the server has served a request since.
    down_since: Option<Instant>,
    /// When limits were last forgotten after a restart.
    last_restart: Option<Instant>,
}

impl<T> Default for Admission<T> {
    fn default() -> Self {
        Self {
            open: 0,
            served: Default::default(),
            optional: 0,
            capped: BTreeMap::new(),
            limits: BTreeMap::new(),
            queue: VecDeque::new(),
            next_id: 0,
            last_caller: 0,
            last_served: None,
            last_optional: None,
            down_since: None,
            last_restart: None,
        }
    }
}

fn is_within(now: Instant, then: Option<Instant>, age: Duration) -> bool {
    then.is_some_and(|then| now - then < age)
}

impl<T> Admission<T> {
    fn limit(&self, now: Instant, caller: u64) -> Option<&LearnedLimit> {
        let limit = self.limits.get(&caller);
        limit.filter(|it| now - it.refused < LIMIT_LIFETIME)
    }

    pub(super) fn has_limits(&self, now: Instant) -> bool {
        self.limits.keys().any(|it| self.limit(now, *it).is_some())
    }

    pub(super) const fn has_optional(&self) -> bool {
        self.optional > 0
    }

    /// How many requests may be open if one of them is optional, and how many more such fit now.
    pub(super) fn optional_places(
        &self,
        now: Instant,
        applicant: AdmissionRequest,
    ) -> (usize, usize) {
        let limit = self.limit(now, applicant.caller);
        let width = limit.map_or(usize::MAX, |it| it.optional_width(now));
        let free = width.saturating_sub(self.open + 1);
        let has_queue = (self.queue.iter()).any(|it| it.applicant.caller == applicant.caller);
        let free = if has_queue { 0 } else { free };
        let allowed = width.saturating_sub(1).min(applicant.usable_cap());
        (allowed, free.min(self.free_of_cap(applicant)))
    }

    fn free_of_cap(&self, applicant: AdmissionRequest) -> usize {
        let open = self.capped.get(&applicant.cap).copied().unwrap_or(0);
        applicant.usable_cap().saturating_sub(open)
    }

    pub(super) fn fits(&self, now: Instant, applicant: AdmissionRequest) -> bool {
        let fits_limit = |it: &LearnedLimit| {
            now >= it.paused_until && (self.open < it.width || now >= it.next_probe(applicant))
        };
        self.free_of_cap(applicant) > 0
            && match applicant.urgency {
                Urgency::Prompt => true,
                Urgency::Question | Urgency::Content => {
                    self.limit(now, applicant.caller).is_none_or(fits_limit)
                }
                Urgency::Optional => self.optional_places(now, applicant).1 > 0,
            }
    }

    fn admit(&mut self, now: Instant, applicant: AdmissionRequest) -> OpenRequest {
        self.limits
            .retain(|_, it| now - it.refused < LIMIT_LIFETIME);
        self.open += 1;
        if applicant.cap < usize::MAX {
            *self.capped.entry(applicant.cap).or_default() += 1;
        }
        let mut is_probe = false;
        match (applicant.urgency, self.limits.get_mut(&applicant.caller)) {
            (Urgency::Optional, _) => {
                (self.optional, self.last_optional) = (self.optional + 1, Some(now));
            }
            (Urgency::Question | Urgency::Content, Some(limit)) if self.open > limit.width => {
                (
                    is_probe,
                    limit.probes[usize::from(applicant.was_refused)].last,
                ) = (true, now);
            }
            (Urgency::Prompt | Urgency::Question | Urgency::Content, _) => {}
        }
        OpenRequest {
            applicant,
            admitted: now,
            level: self.open,
            is_probe,
            served_by: None,
        }
    }

    /// Admits a request if it need not wait. Call [`poll`](Self::poll) first, so that it overtakes nobody.
    pub(super) fn try_admit(
        &mut self,
        now: Instant,
        applicant: AdmissionRequest,
    ) -> Option<OpenRequest> {
        self.fits(now, applicant)
            .then(|| self.admit(now, applicant))
    }

    /// Queues a request. Returns the id with which it can [leave](Self::cancel).
    pub(super) fn enqueue(&mut self, applicant: AdmissionRequest, waker: T) -> u64 {
        self.next_id += 1;
        let waiter = Waiter {
            id: self.next_id,
            applicant,
            waker,
        };
        // Questions are over in a moment, and their clients have the shorter timeouts.
        let is_question = |it: &Waiter<T>| it.applicant.urgency != Urgency::Content;
        if is_question(&waiter) {
            let behind = self.queue.partition_point(is_question);
            self.queue.insert(behind, waiter);
        } else {
            self.queue.push_back(waiter);
        }
        self.next_id
    }

    pub(super) fn cancel(&mut self, id: u64) {
        self.queue.retain(|it| it.id != id);
    }

    /// The next request of the queue whose turn has come.
    pub(super) fn poll(&mut self, now: Instant) -> Option<(T, OpenRequest)> {
        let fits = |it: &Waiter<T>| self.fits(now, it.applicant);
        let is_other = |it: &Waiter<T>| it.applicant.caller != self.last_caller && fits(it);
        let index = self.queue.iter().position(is_other);
        let index = index.or_else(|| self.queue.iter().position(fits))?;
        let waiter = self.queue.remove(index)?;
        self.last_caller = waiter.applicant.caller;
        Some((waiter.waker, self.admit(now, waiter.applicant)))
    }

    /// When time alone may let a request go on.
    pub(super) fn poll_timeout(
        &self,
        now: Instant,
        applicant: AdmissionRequest,
    ) -> Option<Instant> {
        let limit = self.limit(now, applicant.caller)?;
        let times = [limit.paused_until, limit.next_probe(applicant)];
        times.into_iter().find(|at| now < *at)
    }

    /// Records that a request has got content.
    pub(super) fn on_served(&mut self, now: Instant, slot: &mut OpenRequest, by: AnsweredBy) {
        if slot.served_by.is_some() {
            return;
        }
        (slot.served_by, self.last_served) = (Some(by), Some(now));
        if let Some(down_since) = self.down_since.take_if(|at| *at <= slot.admitted)
            && self.served.iter().all(|it| it.open == 0)
        {
            self.on_restart(now, down_since);
        }
        self.served[by as usize].open += 1;
        let limit = self.limits.get_mut(&slot.applicant.caller);
        let Some(limit) = limit.filter(|it| it.refused <= slot.admitted) else {
            return;
        };
        limit.pause = Duration::ZERO;
        if slot.level > limit.refused_width {
            limit.width = limit.width.max(slot.level - 1).saturating_add(2);
            limit.probes = [LimitProbes::new(now); 2];
        }
    }

    /// Records a sign that the server is down, such as a response that has broken off.
    pub(super) fn on_down(&mut self, now: Instant) {
        self.down_since.get_or_insert(now);
    }

    fn on_restart(&mut self, now: Instant, down_since: Instant) {
        let is_from_outage = |it: &LearnedLimit| it.refused >= down_since;
        if self.limits.values().any(is_from_outage)
            && !is_within(now, self.last_restart, LIMIT_LIFETIME)
        {
            self.limits.retain(|_, it| !is_from_outage(it));
            self.last_restart = Some(now);
        }
    }

    /// Records the end of a request, whatever its outcome.
    pub(super) fn on_end(&mut self, now: Instant, slot: &OpenRequest) {
        self.open -= 1;
        if let Some(open) = self.capped.get_mut(&slot.applicant.cap) {
            *open -= 1;
        }
        self.optional -= usize::from(slot.applicant.urgency == Urgency::Optional);
        if let Some(by) = slot.served_by {
            let served = &mut self.served[by as usize];
            (served.open, served.last_end) = (served.open - 1, Some(now));
        }
    }

    /// Whether `responder` has been serving other requests at some time `since` then. `heard` is the time of the last byte.
    fn is_crowded(
        &self,
        now: Instant,
        responder: AnsweredBy,
        since: Instant,
        heard: Option<Instant>,
    ) -> bool {
        let served = &self.served[responder as usize];
        served.open > 0 && is_within(now, heard.max(self.last_served), PROGRESS_TIMEOUT)
            || served.last_end > Some(since)
    }

    /// Whether that is true of the server, or of one to which it redirects.
    pub(super) fn serves_any(&self, now: Instant, since: Instant, heard: Option<Instant>) -> bool {
        let responders = [AnsweredBy::Origin, AnsweredBy::RedirectTarget];
        (responders.into_iter()).any(|it| self.is_crowded(now, it, since, heard))
    }

    /// When the server counts none of the responses that have ended any longer.
    pub(super) fn released_at(&self) -> Option<Instant> {
        let last_end = self.served.iter().filter_map(|it| it.last_end).max();
        last_end.map(|at| at + RELEASE_TIME)
    }

    /// Ends the pauses of `caller`, because they came from a request that the server refuses for its own sake.
    pub(super) fn forgive(&mut self, now: Instant, caller: u64) {
        if let Some(limit) = self.limits.get_mut(&caller) {
            (limit.paused_until, limit.pause) = (now, Duration::ZERO);
            limit.probes = [LimitProbes::new(now); 2];
        }
    }

    /// Allows `caller` no more than so many open requests, or else than are open now.
    pub(super) fn narrow(&mut self, now: Instant, caller: u64, width: Option<usize>) {
        self.restrict(now, caller, width.unwrap_or(self.open));
    }

    fn restrict(&mut self, now: Instant, caller: u64, width: usize) -> &mut LearnedLimit {
        let oldest = self.limits.iter().min_by_key(|it| it.1.refused);
        if let Some((&oldest, _)) = oldest
            && self.limits.len() >= MAX_CALLERS
            && !self.limits.contains_key(&caller)
        {
            self.limits.remove(&oldest);
        }
        let limit = self.limits.entry(caller).or_insert_with(|| LearnedLimit {
            width,
            refused_width: width,
            refused: now,
            quota_until: now,
            probes: [LimitProbes::new(now); 2],
            paused_until: now,
            pause: Duration::ZERO,
            optional_from: now,
        });
        (limit.width, limit.refused_width) = (width.max(1), width.max(1));
        limit.refused = now;
        for probes in &mut limit.probes {
            probes.last = now;
        }
        limit
    }

    /// Judges the refusal of a request that is still open. `heard` is the time of the server's last byte.
    pub(super) fn on_refused(
        &mut self,
        now: Instant,
        slot: &OpenRequest,
        strikes: &mut RefusalsPerRequest,
        refusal: Refusal,
        heard: Option<Instant>,
    ) -> AfterRefusal {
        let AdmissionRequest {
            caller, urgency, ..
        } = slot.applicant;
        let (responder, named) = match refusal {
            Refusal::Busy(responder, pause) => (responder, pause.unwrap_or_default()),
            Refusal::Disconnected => (AnsweredBy::Origin, Duration::ZERO),
        };
        if matches!(refusal, Refusal::Disconnected) && !self.serves_any(now, slot.admitted, heard) {
            self.on_down(now);
        }
        let others = self.open - 1;
        if urgency == Urgency::Optional {
            self.restrict(now, caller, others).optional_from = now + named;
            return AfterRefusal::Fail;
        }
        let is_crowded = self.is_crowded(now, responder, slot.admitted, heard);
        let quota_until = self.limit(now, caller).map(|it| it.quota_until);
        let is_burst = slot.level > 1 && is_within(now, self.last_served, BURST_TIME);
        let has_asked_hard =
            is_burst || quota_until > Some(now) || is_within(now, self.last_optional, QUOTA_WINDOW);
        let may_be_quota = urgency == Urgency::Content
            && matches!(refusal, Refusal::Busy(_, None))
            && has_asked_hard;
        if urgency == Urgency::Prompt || !is_crowded && !may_be_quota {
            return AfterRefusal::Fail;
        }
        let was_passed = |at| self.last_served > Some(at);
        let serves_others = is_crowded || strikes.last.is_some_and(was_passed);
        // Some servers close the connection on any range, and the caller must get to its plain GET.
        let is_strike = !slot.is_probe || matches!(refusal, Refusal::Disconnected);
        strikes.at_limit += u32::from(is_crowded && is_strike);
        strikes.at_quota += u32::from(serves_others && !is_crowded);
        strikes.last = Some(now);
        let limit = self.restrict(now, caller, others);
        if slot.is_probe {
            let probes = &mut limit.probes[usize::from(slot.applicant.was_refused)];
            probes.interval = (probes.interval * 2).min(MAX_PROBE_INTERVAL);
        }
        if serves_others {
            limit.quota_until = now + QUOTA_WINDOW;
        } else if is_burst {
            limit.quota_until = limit.quota_until.max(now + BURST_TIME);
        }
        // A long pause is for the caller to announce.
        if strikes.at_limit > MAX_STRIKES
            || strikes.at_quota > MAX_QUOTA_STRIKES
            || named > Pause::SHORT
        {
            return AfterRefusal::Fail;
        }
        if !is_crowded && limit.paused_until <= slot.admitted {
            limit.pause = (limit.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
            limit.paused_until = now + limit.pause;
        }
        AfterRefusal::Requeue
    }
}
