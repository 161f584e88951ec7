//! Wraps foca's SWIM implementation as a sans-IO state machine.
//!
//! foca's timers are relative and its callbacks immediate; here they become absolute deadlines and a queue. Events do
//! not travel in foca's packets: its custom broadcasts starve behind membership updates, have no cap, and wait behind
//! the slowest item (see `gossip/event_dissemination.rs`).
//!
//! # Behaviour
//!
//! Membership is foca's SWIM, configured for the cluster size N. A node probes a random member every 1.5 s, asks three
//! others after 500 ms, and suspects it after 1.5 s. A suspect is down after 4 s × max(1, log10 N). Each node forwards
//! an update 4·⌈log10(N+1)⌉ times. dfnode differs from plain foca:
//!
//! - **Timers of refuted suspicions are dropped.** They cause 22 needless rejoins in five minutes, with 100 nodes and
//!   5 % loss.
//! - **Suspicions that expired during a suspension restart.** A node that is suspected, or whose timers are a second
//!   late, probes and times out up to three times more slowly for a while (Lifeguard).
//! - **A changed record is announced directly**, not the old one as down.
//! - **foca never sees the node's other generations.** The node moves above a higher one, after a lost disk or a clock
//!   step.
//! - **Down is not final**, so partitions heal. A push/pull's "down" only raises a suspicion, and a higher incarnation
//!   revives. A node that has lost all members discards its verdicts and renews its record. A leaving node uses the
//!   highest incarnation, by which the members tell its goodbye from a crash.
//! - **A verdict that is 1.5 s overdue is fetched** by push/pull, because in foca only the suspecting node resolves it.
//! - **Dead members are remembered for 24 h.** Two are retried every 30 s, by push/pull if none is alive. A push/pull's
//!   "down" for an unknown member is ignored, or it would circulate forever.
//! - **Unknown probe targets get no packets** when a third party names them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use foca::{
    AccumulatingRuntime, Foca, Incarnation, NoCustomBroadcast, OwnedNotification, State, Timer,
    TimerToken,
};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

use crate::wire::{Header, MemberState, Record, swim_datagram};
use crate::{Config, Member, Now, PeerId, Rival, Violation};

mod codec;
mod down_conflicts;
mod filter;
mod identity;
mod suspicions;
mod timers;
mod timing;

use codec::Codec;
use filter::RecordFilter;
use identity::Identity;
use suspicions::Suspicions;
use timers::Timers;
pub(crate) use timing::transmissions;
use timing::{LocalHealth, foca_config};

/// Minimum interval between renewals caused by seeing another generation of our own record.
const CATCH_UP_PERIOD: Duration = Duration::from_secs(1);
/// A timer this late means that the process was suspended, so its suspicions are stale.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(2);
/// Capacity that the output queues keep. A join produces outputs for every member; that extra capacity is released.
const RETAINED_OUTPUTS: usize = 32;
/// Minimum interval between rebuilds of the set of known peers while it is full.
const RECOUNT_PERIOD: Duration = Duration::from_mins(1);

/// An action or notification from SWIM.
#[derive(Debug)]
pub(crate) enum SwimOutput {
    Send {
        to: Member,
        bytes: Bytes,
    },
    Up(Member),
    Changed(Member),
    Down(PeerId),
    /// We were declared down and rejoined with a newer generation.
    Rejoined(Member),
    /// The outcome of a suspicion is overdue and should be fetched by push/pull.
    SuspicionOverdue,
    /// All members went down, so we assumed a partition and moved to a newer generation.
    Renewed(Member),
}

type SwimFoca = Foca<Identity, Codec, Xoshiro256PlusPlus, NoCustomBroadcast>;

/// One node's SWIM state.
pub(crate) struct Swim {
    foca: SwimFoca,
    runtime: AccumulatingRuntime<Identity>,
    filter: Arc<Mutex<RecordFilter>>,
    timers: Timers,
    suspicions: Suspicions,
    health: LocalHealth,
    config: Config,
    /// The cluster size that foca is configured for.
    configured_size: usize,
    news: VecDeque<SwimOutput>,
    /// The token of foca's current timers.
    token: Option<TimerToken>,
    /// The members that we knew when the last of them went down.
    lost: BTreeMap<PeerId, Member>,
    /// Those of the dead and the lost members that announced their leaving.
    goodbyes: BTreeSet<PeerId>,
    is_cut_off: bool,
    seeds: Xoshiro256PlusPlus,
    caught_up: Option<Now>,
    recounted: Option<Now>,
    left: bool,
}

impl Swim {
    pub(crate) fn new(config: Config, me: Member, seed: u64) -> Self {
        let me = Identity::new(me);
        let filter = Arc::new(Mutex::new(RecordFilter::new(me.clone())));
        let mut seeds = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            foca: new_foca(&config, me, &mut seeds, &filter),
            runtime: AccumulatingRuntime::new(),
            filter,
            timers: Timers::default(),
            suspicions: Suspicions::default(),
            health: LocalHealth::default(),
            config,
            configured_size: 1,
            news: VecDeque::new(),
            token: None,
            lost: BTreeMap::new(),
            goodbyes: BTreeSet::new(),
            is_cut_off: false,
            seeds,
            caught_up: None,
            recounted: None,
            left: false,
        }
    }

    pub(crate) fn me(&self) -> &Member {
        self.foca.identity()
    }

    pub(crate) fn take_rival(&self) -> Option<Rival> {
        self.filter().take_rival()
    }

    pub(crate) fn poll_output(&mut self) -> Option<SwimOutput> {
        let news = self.news.pop_front();
        if news.is_none() {
            self.news.shrink_to(RETAINED_OUTPUTS);
        }
        news
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        self.timers
            .next()
            .into_iter()
            .chain(self.suspicions.next())
            .min()
    }

    /// Handles a packet from `from`, which the caller has authenticated.
    pub(crate) fn handle_packet(
        &mut self,
        now: Now,
        from: PeerId,
        packet: &[u8],
    ) -> Result<(), Violation> {
        if self.left {
            return Ok(());
        }
        let (header, _) = Header::from_front(packet)?;
        if header.src.peer != from || from == self.me().peer {
            return Err(Violation::SenderMismatch);
        }
        self.recount_if_full(now);
        if !self.filter().admit(&from) {
            return Err(Violation::TooManyMembers);
        }
        self.filter().incoming(Record {
            member: header.src,
            incarnation: header.src_incarnation,
            state: MemberState::Alive,
        });
        self.revive(now);
        let handled = self.foca.handle_data(packet, &mut self.runtime);
        self.after(now);
        handled.map_err(|error| violation_of(&error))
    }

    /// Fires the timers that are due.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        while let Some((due, timer)) = self.timers.pop_due(now) {
            self.handle_timer(now, now - due, timer);
        }
        self.check_overdue_suspicions(now);
        self.after(now);
    }

    pub(crate) const fn set_delay(&mut self, delay: Duration) {
        self.health.delay = delay;
    }

    fn handle_timer(&mut self, now: Now, late: Duration, timer: Timer<Identity>) {
        self.health.timer_was_late(now, late);
        let forgotten = match &timer {
            Timer::ChangeSuspectToDown {
                member_id,
                incarnation,
                ..
            } => {
                if !self.is_suspect(member_id, *incarnation) {
                    // The suspicion was refuted, but foca would still tell the member that it is down.
                    return;
                }
                if late > SUSPEND_THRESHOLD {
                    let timeout = timing::suspicion_timeout(&self.config, self.size());
                    self.timers.add(now + timeout, timer);
                    return;
                }
                None
            }
            Timer::RemoveDown(id) => Some(id.peer),
            Timer::ProbeRandomMember(_)
            | Timer::SendIndirectProbe { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => None,
        };
        // An incomplete probe is the only error possible here. foca has started the next one already.
        let _incomplete = self.foca.handle_timer(timer, &mut self.runtime);
        if let Some(peer) = forgotten
            && !self.records().any(|record| record.id().peer == peer)
        {
            self.filter().forget(&peer);
            self.goodbyes.remove(&peer);
        }
        self.drain(now);
    }

    /// The records of all other members, including dead ones.
    pub(crate) fn known(&self) -> impl Iterator<Item = Record> {
        self.records().map(identity::to_record)
    }

    /// A member by its key, dead or alive.
    pub(crate) fn find(&self, peer: &PeerId) -> Option<Member> {
        self.records()
            .find(|record| record.id().peer == *peer)
            .map(|record| record.id().member())
            .or_else(|| self.lost.get(peer))
            .cloned()
    }

    /// The members that are down, excluding our own earlier generations.
    pub(crate) fn down(&self) -> impl Iterator<Item = &Member> {
        let me = self.me().peer;
        self.records()
            .filter(|record| record.state() == State::Down)
            .map(|record| record.id().member())
            .chain(self.lost.values())
            .filter(move |member| member.peer != me)
    }

    pub(crate) fn has_left(&self, peer: &PeerId) -> bool {
        self.goodbyes.contains(peer)
    }

    /// Makes `me` our own record; it must be newer than the present one.
    pub(crate) fn change_me(&mut self, now: Now, me: Member) {
        if self.left {
            return;
        }
        let me = Identity::new(me);
        self.filter().set_me(me.clone());
        // Fails only for an equal identity, and a newer one is never equal.
        let _infallible = self.foca.change_identity(me, &mut self.runtime);
        self.after(now);
    }

    /// Announces that this node leaves and stops all timers.
    pub(crate) fn leave(&mut self, now: Now) {
        self.filter().leave();
        let _infallible = self.foca.leave_cluster(&mut self.runtime);
        // Gossip a second round, because we will not retransmit the announcement.
        let _infallible = self.foca.gossip(&mut self.runtime);
        self.drain(now);
        self.timers = Timers::default();
        self.suspicions = Suspicions::default();
        self.left = true;
    }

    fn after(&mut self, now: Now) {
        self.drain(now);
        self.revive(now);
        self.track_suspicions(now);
        self.catch_up(now);
        self.start_over_if_cut_off();
        // An empty update makes foca re-evaluate whether a new identity is connected.
        let _infallible = self
            .foca
            .apply_many(std::iter::empty(), false, &mut self.runtime);
        self.drain(now);
        self.adapt();
    }

    fn drain(&mut self, now: Now) {
        if self.filter().take_suspected() {
            self.health.was_suspected(now);
        }
        let burst = self.runtime.backlog();
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if let Timer::ProbeRandomMember(token) = timer {
                self.token = Some(token);
            }
            let after = self.health.stretch(&timer, after);
            self.timers.add(now + after, timer);
        }
        while let Some(notification) = self.runtime.to_notify() {
            self.note(notification);
        }
        while let Some((to, packet)) = self.runtime.to_send() {
            // The requester of an indirect probe supplies the target's addresses, so send only to known peers.
            let known = self.filter().knows(&to.peer);
            if known && to.peer != self.me().peer {
                self.news.push_back(SwimOutput::Send {
                    to: to.member().clone(),
                    bytes: swim_datagram(&packet).into(),
                });
            }
        }
        if burst > RETAINED_OUTPUTS {
            self.runtime = AccumulatingRuntime::new();
        }
    }

    fn note(&mut self, notification: OwnedNotification<Identity>) {
        match notification {
            OwnedNotification::MemberUp(id) => {
                self.lost.remove(&id.peer);
                self.goodbyes.remove(&id.peer);
                self.filter().came_up(&id.peer);
                self.news.push_back(SwimOutput::Up(id.member().clone()));
            }
            OwnedNotification::MemberDown(id) => {
                let incarnation = self.incarnation(&id);
                if incarnation == Incarnation::MAX {
                    self.goodbyes.insert(id.peer);
                }
                self.news.push_back(SwimOutput::Down(id.peer));
                self.filter().went_down(id, incarnation);
            }
            OwnedNotification::Rename(_, id) => {
                self.filter().came_up(&id.peer);
                self.news
                    .push_back(SwimOutput::Changed(id.member().clone()));
            }
            OwnedNotification::Rejoin(id) => {
                self.filter().set_me(id.clone());
                self.news
                    .push_back(SwimOutput::Rejoined(id.member().clone()));
            }
            OwnedNotification::Idle => self.is_cut_off = true,
            OwnedNotification::Active => self.is_cut_off = false,
            OwnedNotification::Defunct => {}
        }
    }

    /// Moves our generation past a newer one that the cluster remembers, for example after a lost disk or a clock step.
    /// Otherwise the cluster would ignore us forever.
    fn catch_up(&mut self, now: Now) {
        let Some(newest) = self.filter().newer_generation() else {
            return;
        };
        if self
            .caught_up
            .is_some_and(|last| now - last < CATCH_UP_PERIOD)
        {
            return;
        }
        self.caught_up = Some(now);
        let me = Member {
            generation: newest,
            ..self.me().clone()
        }
        .renewed();
        if me.generation <= newest {
            return;
        }
        self.filter().set_me(Identity::new(me.clone()));
        let _infallible = self
            .foca
            .change_identity(Identity::new(me.clone()), &mut self.runtime);
        self.drain(now);
        self.news.push_back(SwimOutput::Rejoined(me));
    }

    /// Reconfigures foca when the cluster's size changes.
    fn adapt(&mut self) {
        let size = self.size();
        if self.configured_size != size {
            self.configured_size = size;
            // Only settings that foca allows to change at run time differ.
            let _infallible = self.foca.set_config(foca_config(&self.config, size));
        }
    }

    fn recount_if_full(&mut self, now: Now) {
        let due = self
            .recounted
            .is_none_or(|last| now - last >= RECOUNT_PERIOD);
        if due && self.filter().is_full() {
            self.recounted = Some(now);
            let known = self.records().map(|record| record.id().peer).collect();
            self.filter().recount(known);
        }
    }

    fn is_suspect(&self, id: &Identity, incarnation: u16) -> bool {
        self.records().any(|record| {
            record.id() == id
                && record.state() == State::Suspect
                && record.incarnation() == incarnation
        })
    }

    fn incarnation(&self, id: &Identity) -> Incarnation {
        let record = self.records().find(|record| record.id() == id);
        record.map_or(0, foca::Member::incarnation)
    }

    fn records(&self) -> impl Iterator<Item = &foca::Member<Identity>> {
        self.foca.iter_membership_state()
    }

    fn size(&self) -> usize {
        self.foca.num_members() + 1
    }

    fn filter(&self) -> MutexGuard<'_, RecordFilter> {
        self.filter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn new_foca(
    config: &Config,
    me: Identity,
    seeds: &mut Xoshiro256PlusPlus,
    filter: &Arc<Mutex<RecordFilter>>,
) -> SwimFoca {
    let rng = Xoshiro256PlusPlus::seed_from_u64(seeds.next_u64());
    Foca::new(
        me,
        foca_config(config, 1),
        rng,
        Codec::new(Arc::clone(filter)),
    )
}

fn violation_of(error: &foca::Error) -> Violation {
    match error {
        foca::Error::DataFromOurselves => Violation::SenderMismatch,
        foca::Error::DataTooBig
        | foca::Error::NotUndead
        | foca::Error::SameIdentity
        | foca::Error::NotConnected
        | foca::Error::IncompleteProbeCycle
        | foca::Error::IndirectForOurselves
        | foca::Error::MalformedPacket
        | foca::Error::Encode(_)
        | foca::Error::Decode(_)
        | foca::Error::CustomBroadcast(_)
        | foca::Error::InvalidConfig => Violation::Malformed("packet"),
    }
}
