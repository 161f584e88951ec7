//! Knows once for each peer, and for all tasks, whether it is slow or gone.
//!
//! A task whose answer is overdue repeats nothing. It asks for the peer's [`NoAnswerReason`], which costs one *ping* however
//! many tasks wait. A ping is an empty `Inventory`, and passes through the same queues as the request. If the peer
//! answers it, or any other later request, the awaited answer will not come any more.
//!
//! A peer that sends nothing at all may be dead or only paused. If a process is stopped or starved of processor time, its
//! kernel still accepts TCP connections on its port, so the driver makes a *host check*: it connects to the peer. A
//! suspended virtual machine, or a node without TCP, counts as dead.
//!
//! The answers also give each peer's response time, and the host's [`TimeoutMultiplier`]. So do small files, which may be all that
//! a host receives while the queues fill.
//!
//! The ping is an `Inventory` because releases from ef1c14e on answer that from their event loop.

mod estimate;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use self::estimate::Estimate;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::rng::Rng;

/// How long a host check may take on a calm host. It starts this long before a timeout.
pub(crate) const CHECK_TIME: Duration = Duration::from_millis(250);
/// A calm peer nearby answers within this time.
pub(crate) const ANSWER_TIME: Duration = Duration::from_millis(100);
/// How often a calm host looks at a peer that it waits for. No host takes longer than [`CHECK_TIME`].
const LOOK_PERIOD: Duration = Duration::from_millis(50);
/// A peer whose host is up has paused after this silence.
pub(crate) const PAUSED_AFTER: Duration = Duration::from_secs(1);
/// It is gone after this silence.
const MIN_PATIENCE: Duration = Duration::from_secs(3);
/// A peer that has paused before gets twice the length of that pause, up to this limit.
const MAX_PATIENCE: Duration = Duration::from_secs(10);
/// No silence of fewer response times means anything, and a host that is up gets twice as many.
const SILENT_RESPONSES: u32 = 6;
/// A peer that answers no ping for as many response times is gone, whatever else it sends. These are the limits.
const MIN_WAIT: Duration = Duration::from_secs(10);
const MAX_WAIT: Duration = Duration::from_secs(30);
/// A queue that fills at once may hold up a host check for this long, before any answer has shown the overload.
const FULL_QUEUE_TIME: Duration = Duration::from_secs(1);
/// No overload explains a longer silence of a peer whose host refuses the connection.
const MAX_REFUSED_SILENCE: Duration = Duration::from_secs(1);
/// A request and its answer wait about this often for a processor of this host.
const WAITS_PER_ANSWER: u32 = 6;
/// A small file takes about as long as this many answers, because its supplier waits for it too.
const ANSWERS_PER_FILE: u32 = 2;
/// An answer that a timer sends may follow the answer to a later request by a response time, up to this limit.
const MAX_OVERTAKING: Duration = Duration::from_millis(500);
/// The pause between unanswered pings doubles up to this.
const MAX_PING_PERIOD: Duration = Duration::from_secs(2);
/// A silence is forgotten if nobody has looked at it for this long.
const SILENCE_TTL: Duration = Duration::from_secs(5);
/// Up to this much of a peer's quickest answer is put down to distance instead of queues.
const MAX_DISTANCE: Duration = Duration::from_millis(200);
/// Answers of one peer that arrive within this time have waited together, and count once.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);
/// Maximum number of recorded peers. At the limit, those that nobody waits for are forgotten, and further ones are gone.
const MAX_PEERS: usize = 1024;

/// Why a peer has not answered a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoAnswerReason {
    /// It has answered a later one. The request or its answer was lost, or the peer is silent on purpose.
    CaughtUp,
    /// It may only be slow.
    Behind,
    /// It sends nothing, but its host may be up. Another peer may be tried, but not the source.
    Paused,
    Gone,
}

/// The result of a host check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostCheckResult {
    /// The driver has reported nothing. It may make no checks.
    Unknown,
    Up,
    Silent,
    Refuses,
}

/// A time in which a peer sends nothing. Only time that this node has watched counts, because it may have paused itself.
#[derive(Debug, Clone, Copy)]
struct Silence {
    length: Duration,
    /// The length at which the host check was requested.
    checked: Option<Duration>,
    host: HostCheckResult,
}

/// Pings without an answer.
#[derive(Debug, Clone, Copy)]
struct UnansweredPings {
    watched: Duration,
    next: Now,
}

#[derive(Debug, Default)]
struct PeerLiveness {
    heard: Now,
    looked: Now,
    response: Estimate,
    quickest: Option<Duration>,
    /// When the latest request that it has answered was sent.
    answered: Option<Now>,
    /// When its latest answer came. A peer that is working through its queue needs no ping.
    last_answer: Now,
    /// An earlier value of `answered`, and when that becomes `caught_up`.
    settling: (Option<Now>, Now),
    /// No request up to this time will be answered any more.
    caught_up: Option<Now>,
    pinged: Now,
    pings: Option<UnansweredPings>,
    silence: Option<Silence>,
    last_pause: Duration,
}

impl PeerLiveness {
    fn distance(&self) -> Duration {
        self.quickest.unwrap_or_default().min(MAX_DISTANCE)
    }

    fn settle(&mut self, now: Now) {
        let (answered, due) = self.settling;
        if now > due {
            self.caught_up = answered;
            if self.answered > answered {
                let overtaking = self.response.at(now).min(MAX_OVERTAKING);
                self.settling = (self.answered, now + overtaking);
            }
        }
    }

    /// Counts the time since the last look. A new silence began no earlier than `since`.
    fn watch(
        &mut self,
        now: Now,
        since: Now,
        answer_time: Duration,
    ) -> (&mut UnansweredPings, &mut Silence) {
        let passed = now - std::mem::replace(&mut self.looked, now);
        if passed > SILENCE_TTL {
            (self.pings, self.silence) = (None, None);
        }
        if let Some(pings) = &mut self.pings {
            pings.watched += passed.min(CHECK_TIME);
        }
        if let Some(silence) = &mut self.silence {
            silence.length += passed.min(CHECK_TIME);
        }
        let pings = UnansweredPings {
            watched: Duration::ZERO,
            next: self.pinged.max(self.last_answer).max(since) + answer_time,
        };
        let silence = Silence {
            length: (now - since.max(self.heard)).min(PAUSED_AFTER.saturating_sub(CHECK_TIME)),
            checked: None,
            host: HostCheckResult::Unknown,
        };
        (
            self.pings.get_or_insert(pings),
            self.silence.get_or_insert(silence),
        )
    }
}

/// How the peers of this node answer.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    peers: BTreeMap<PeerId, PeerLiveness>,
    /// How long answers usually wait in queues, here or elsewhere.
    delay: Estimate,
    /// How late this host's own timers are. That shows an overload before any answer does.
    lateness: Estimate,
    /// How long small files take from more than one peer.
    file_time: Estimate,
    /// The sender of the last small file, and how long that took.
    last_file: Option<(PeerId, Duration)>,
    to_ping: BTreeSet<PeerId>,
    to_check: BTreeSet<PeerId>,
}

impl FailureDetector {
    pub(crate) fn delay(&self, now: Now) -> Duration {
        self.delay
            .at(now)
            .max(self.lateness.at(now) * WAITS_PER_ANSWER)
            .max(self.file_time.at(now) / ANSWERS_PER_FILE)
    }

    pub(crate) fn note_lateness(&mut self, now: Now, late: Duration) {
        if self.lateness.age(now) >= SAMPLE_PERIOD {
            self.lateness.lean(now, late);
        }
    }

    /// Records how long a small file has taken. One slow peer says nothing about the queues, so two must agree.
    pub(crate) fn note_file(&mut self, now: Now, from: PeerId, took: Duration) {
        let last = self.last_file.replace((from, took));
        if let Some((_, before)) = last.filter(|(other, _)| *other != from) {
            self.file_time
                .follow(now, took.min(before).min(MAX_PATIENCE));
        }
    }

    /// The stretch of waits for no particular peer. One slow answer among quick ones hardly changes it.
    pub(crate) fn multiplier(&self, now: Now) -> TimeoutMultiplier {
        TimeoutMultiplier::at(self.delay(now))
    }

    pub(crate) fn multiplier_for(&self, now: Now, peer: &PeerId) -> TimeoutMultiplier {
        let known = self.peers.get(peer);
        let own = known.map(|known| known.response.at(now).saturating_sub(known.distance()));
        TimeoutMultiplier::at(own.unwrap_or_default().max(self.delay(now)))
    }

    fn response_time(&self, now: Now, peer: &PeerId) -> Duration {
        let own = self.peers.get(peer).map(|known| known.response.at(now));
        own.unwrap_or_default().max(self.delay(now))
    }

    /// After this time, an answer of `peer` is overdue. One that alone was slow may since have died, so it gets little more.
    pub(crate) fn answer_time(&self, now: Now, peer: &PeerId) -> Duration {
        let expected = self
            .response_time(now, peer)
            .min(self.delay(now) + MAX_DISTANCE);
        (expected * 2).clamp(ANSWER_TIME, MAX_PING_PERIOD)
    }

    /// When a task that keeps waiting should ask for the status again.
    pub(crate) fn next_look(&self, now: Now) -> Now {
        now + self.multiplier(now).timeout(LOOK_PERIOD).min(CHECK_TIME)
    }

    /// The status of `peer`, which owes a message since `since` and was last asked for it at `asked`.
    pub(crate) fn status(
        &mut self,
        now: Now,
        rng: &mut Rng,
        peer: PeerId,
        since: Now,
        asked: Now,
    ) -> NoAnswerReason {
        let answer_time = self.answer_time(now, &peer);
        let meaningless = self.response_time(now, &peer) * SILENT_RESPONSES;
        let is_queue_full = self.is_one_of_several_silent(now, &peer);
        self.enter(now, peer);
        let Some(known) = self.peers.get_mut(&peer) else {
            return NoAnswerReason::Gone;
        };
        known.settle(now);
        if known.caught_up >= Some(asked) {
            return NoAnswerReason::CaughtUp;
        }
        if known.answered >= Some(asked) {
            return NoAnswerReason::Behind;
        }
        let patience = (known.last_pause * 2).clamp(MIN_PATIENCE, MAX_PATIENCE);
        let (pings, silence) = known.watch(now, since, answer_time);
        if now >= pings.next {
            let pause = pings.watched.clamp(answer_time, MAX_PING_PERIOD);
            let percent = u32::try_from(rng.below(50)).unwrap_or(0);
            pings.next = now + pause * (75 + percent) / 100;
            self.to_ping.insert(peer);
        }
        if silence.checked.is_none() && silence.length >= answer_time {
            silence.checked = Some(silence.length);
            self.to_check.insert(peer);
        }
        let checked = silence.checked.unwrap_or(MAX_WAIT);
        let unreached = (checked + CHECK_TIME).max(meaningless);
        let drained = unreached.max(checked + FULL_QUEUE_TIME);
        let (paused_after, gone_after) = match silence.host {
            HostCheckResult::Unknown => (PAUSED_AFTER.max(meaningless), unreached),
            HostCheckResult::Up => (PAUSED_AFTER.max(meaningless), patience.max(meaningless * 2)),
            HostCheckResult::Silent if is_queue_full => (unreached.max(PAUSED_AFTER), drained),
            HostCheckResult::Silent => (unreached, drained),
            HostCheckResult::Refuses => (MAX_REFUSED_SILENCE, unreached.min(MAX_REFUSED_SILENCE)),
        };
        let is_deaf = pings.watched >= (meaningless * 2).clamp(MIN_WAIT, MAX_WAIT);
        if silence.length >= gone_after || is_deaf {
            NoAnswerReason::Gone
        } else if silence.length >= paused_after {
            NoAnswerReason::Paused
        } else {
            NoAnswerReason::Behind
        }
    }

    /// Whether the host checks of `peer` and of another are both late. They probably wait in this host's own queue.
    fn is_one_of_several_silent(&self, now: Now, peer: &PeerId) -> bool {
        let is_silent = |known: &PeerLiveness| {
            known
                .silence
                .is_some_and(|it| it.host == HostCheckResult::Silent)
        };
        let mut others = self.peers.iter().filter(|(id, _)| *id != peer);
        self.peers.get(peer).is_some_and(is_silent)
            && others.any(|(_, known)| is_silent(known) && now - known.looked < PAUSED_AFTER)
    }

    /// Makes a record for `peer` if there is room.
    fn enter(&mut self, now: Now, peer: PeerId) {
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&peer) {
            let is_awaited =
                |it: &PeerLiveness| it.pings.is_some() && now - it.looked <= SILENCE_TTL;
            self.peers.retain(|_, known| is_awaited(known));
            self.to_check.retain(|id| self.peers.contains_key(id));
        }
        if self.peers.len() < MAX_PEERS {
            self.peers.entry(peer).or_default();
        }
    }

    /// Records the answer to a request that was sent once, at `sent`.
    pub(crate) fn note_answer(&mut self, now: Now, peer: PeerId, sent: Now) {
        self.enter(now, peer);
        // Other requests of that moment may have followed it.
        let before = Now::from_micros(sent.as_micros().saturating_sub(1));
        self.note_answers_up_to(now, &peer, before);
    }

    fn note_answers_up_to(&mut self, now: Now, peer: &PeerId, sent: Now) {
        let Some(known) = self.peers.get_mut(peer) else {
            return;
        };
        let took = (now - sent).min(MAX_PATIENCE);
        known.quickest = Some(known.quickest.map_or(took, |quickest| quickest.min(took)));
        if known.response.age(now) >= SAMPLE_PERIOD {
            known.response.follow(now, took);
            self.delay.lean(now, took.saturating_sub(known.distance()));
        }
        (known.heard, known.last_answer) = (now, now);
        known.pings = None;
        known.answered = known.answered.max(Some(sent));
        known.settle(now);
    }

    /// The next peer to ping, and the request id. It holds the time, and is even, unlike that of a real inventory.
    pub(crate) fn poll_ping(&mut self, now: Now) -> Option<(PeerId, u64)> {
        let peer = self.to_ping.pop_first()?;
        self.peers.entry(peer).and_modify(|it| it.pinged = now);
        Some((peer, now.as_micros() << 1))
    }

    /// Records the acknowledgement of an inventory, if that was a ping.
    pub(crate) fn handle_noted(&mut self, now: Now, peer: &PeerId, request: u64) {
        let sent = Now::from_micros(request >> 1);
        let is_news = |known: &PeerLiveness| sent <= known.pinged && Some(sent) > known.answered;
        if request.is_multiple_of(2) && self.peers.get(peer).is_some_and(is_news) {
            self.note_answers_up_to(now, peer, sent);
        }
    }

    /// The next peer whose host is to be checked.
    pub(crate) fn poll_check(&mut self) -> Option<PeerId> {
        self.to_check.pop_first()
    }

    /// Records the result of a host check.
    pub(crate) fn note_host(&mut self, peer: &PeerId, host: HostCheckResult) {
        if let Some(silence) = self.peers.get_mut(peer).and_then(|it| it.silence.as_mut()) {
            silence.host = host;
        }
    }

    /// Records a message or block data from `peer`.
    pub(crate) fn heard(&mut self, now: Now, peer: &PeerId) {
        let Some(known) = self.peers.get_mut(peer) else {
            return;
        };
        known.heard = now;
        if let Some(silence) = known
            .silence
            .take()
            .filter(|it| it.host == HostCheckResult::Up)
        {
            let pause = silence.length + (now - known.looked);
            if (PAUSED_AFTER..=MAX_PATIENCE).contains(&pause) {
                known.last_pause = pause;
            }
        }
    }

    pub(crate) fn is_heard_since(&self, peer: &PeerId, since: Now) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|known| known.heard > since)
    }

    /// Forgets a member that has come or gone.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.peers.remove(peer);
        self.to_check.remove(peer);
    }
}
