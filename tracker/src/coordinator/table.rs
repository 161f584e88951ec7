//! The coordinator's table for one task: the registrants and this node's role.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::holder_search::HolderSearch;
use super::leases::{SourceLimits, SourceReadState};
use super::race_history::RaceHistory;
use super::registrants::Registrants;
use super::validations::Validations;
use super::zone_gateways::Zones;
use crate::context::Context;
use crate::file::ids::TaskId;
use crate::file::meta::Meta;
use crate::file::wanted_ranges::WantedBytes;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Extent, Lease, Message, Outcome, PeerRef, Register, Registered};
use crate::small_files::offers_relay;

/// Maximum number of registrants per table. Further ones are served but left out of peer lists.
pub(super) const MAX_REGISTRANTS: usize = 16_384;
/// Changes are copied to rank 2 after this long.
const COPY_DELAY: Duration = Duration::from_millis(50);
/// While registrations arrive, rank 2 gets a copy this often even without changes, so that its table does not expire.
const COPY_PERIOD: Duration = Duration::from_mins(5);
/// A registrant that gets no blocks registers again within seconds. After this long without a message, none is waiting.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

/// This node's coordinator role for the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    /// No role yet.
    Idle,
    /// Stores rank 1's copy.
    Backup,
    /// Probes the other ranks before becoming active.
    Asking {
        until: Now,
        /// Whether this node is rank 1 in its own view.
        as_first: bool,
    },
    /// The better ranks are silent since `since`. Waits for the registrants to register here.
    Recovering { since: Now, until: Now },
    /// Grants leases.
    Active,
    /// A better rank took over. It is assumed to be alive until `until`.
    HandedOver { to: PeerId, until: Now },
}

#[derive(Debug)]
pub(super) struct Table {
    pub(super) task: TaskId,
    pub(super) role: Role,
    /// The request id of probes to other ranks. Late responses count too.
    pub(super) asked: u64,
    /// When they were last probed.
    pub(super) probed: Now,
    /// The ranks that have not responded.
    pub(super) waiting: BTreeSet<PeerId>,
    /// Holders that were asked for the version, and have not answered.
    pub(super) reporting: BTreeSet<PeerId>,
    /// When to probe the better ranks next, while this node stands in for them.
    pub(super) next_rank_probe: Option<Now>,
    pub(super) registrants: Registrants,
    pub(super) search: HolderSearch,
    pub(super) zones: Zones,
    pub(super) leases: SourceReadState,
    pub(super) validations: Validations,
    pub(super) turns: RaceHistory,
    pub(super) last_used: Now,
    pub(super) census_began: Now,
    /// The next deadline of the running census, if any.
    pub(super) census_until: Option<Now>,
    pub(super) census_ended: Option<Now>,
    pub(super) copy_at: Option<Now>,
    copied: Now,
    /// The search for readers is suspended until this time.
    pub(super) search_backoff_until: Option<Now>,
}

impl Table {
    pub(super) fn new(task: TaskId, now: Now) -> Self {
        Self {
            task,
            role: Role::Idle,
            asked: 0,
            probed: now,
            waiting: BTreeSet::new(),
            reporting: BTreeSet::new(),
            next_rank_probe: None,
            registrants: Registrants::default(),
            search: HolderSearch::default(),
            zones: Zones::default(),
            leases: SourceReadState::new(),
            validations: Validations::default(),
            turns: RaceHistory::default(),
            last_used: now,
            census_began: now,
            census_until: None,
            census_ended: None,
            copy_at: None,
            copied: now,
            search_backoff_until: None,
        }
    }

    /// The memory used by the block sets, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.registrants.bytes() + self.leases.bytes()
    }

    /// Whether no download depends on the table: it is only a copy, or has no leases and no registrant that waits.
    pub(super) fn is_idle(&self, now: Now) -> bool {
        let is_abandoned = now.saturating_since(self.last_used) >= ABANDONED_AFTER;
        let nobody_waits = is_abandoned || self.registrants.values().all(|known| !known.wants);
        !self.acts() || self.leases.out.is_empty() && nobody_waits
    }

    pub(super) fn changed(&mut self, now: Now) {
        if self.copy_at.is_none() {
            self.copy_at = Some(now + self.leases.multiplier.period(COPY_DELAY));
        }
    }

    pub(super) fn send_outcome(
        &self,
        cx: &mut Context<'_>,
        to: PeerId,
        request: u64,
        outcome: Outcome,
    ) {
        cx.send(
            to,
            Message::Registered(Registered {
                task: self.task,
                request,
                outcome,
            }),
        );
    }

    /// Handles a registration.
    pub(super) fn register(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: PeerId,
        register: Register,
        holders: &[PeerId],
    ) {
        self.last_used = cx.now;
        if cx.now.saturating_since(self.copied) >= COPY_PERIOD {
            self.changed(cx.now);
        }
        if let Role::HandedOver { to, .. } = self.role {
            self.send_outcome(
                cx,
                from,
                register.request,
                Outcome::Redirect { coordinator: to },
            );
            return;
        }
        let stalled = register.stalled;
        let request = register.request;
        self.note_answer(cx.now, from, &register);
        self.enter(cx, from, register);
        self.note_holders(&from, holders);
        self.holder_answered(cx, limits, &from);
        self.survey_answered(cx, limits, &from);
        if self.role != Role::Active {
            self.send_outcome(cx, from, request, Outcome::NotYet);
            return;
        }
        if self.leases.fails_now(cx.now)
            && self.registrants.get(&from).is_some_and(|known| known.wants)
            && let Some(failure) = self.leases.failure()
        {
            self.send_outcome(cx, from, request, Outcome::Failed { failure });
            return;
        }
        let lease = self.next_lease(cx, limits, from);
        self.welcome(cx, from, request, lease, holders);
        if !self.open_borders(cx) {
            self.send_border(cx, from, holders);
        }
        self.end_census_if_complete(cx, limits);
        if stalled {
            self.check_gateways(cx, from);
            self.begin_census(cx, &from);
            let lacks = self
                .registrants
                .get(&from)
                .is_some_and(|known| !known.can_read && self.leases.has_unread_for(known));
            if holders.is_empty() && lacks {
                self.fail_if_no_reader(cx);
            } else if lacks && self.leases.readers() == 0 {
                // The version may have been dropped for a read that then failed.
                self.ask_holders(cx, holders);
                if self.search.note_starved(cx.now, cx.multiplier_for(&from)) {
                    self.fail_if_no_reader(cx);
                }
            }
        }
        self.grant_others(cx, limits);
    }

    /// The version in a registration, if the table has none and no probe is about to report a newer one.
    fn version_to_adopt<'a>(&self, register: &'a Register) -> Option<&'a Meta> {
        let meta = register.meta.as_ref()?;
        let awaits_source = |lease: &Lease| match lease.extent {
            Extent::Probe => true,
            // The holder has turned this table's probe into a validation.
            Extent::Validate { .. } => self.leases.out.contains_key(&lease.id),
            Extent::Blocks { .. } => false,
        };
        if self.leases.meta.is_some() || register.leases.iter().any(awaits_source) {
            return None;
        }
        // Nobody could read the rest.
        if meta.has_no_source() && register.holds != Holds::All {
            return None;
        }
        // An active reader will report the current version, whereas a holder's may be stale. A stream without a reader
        // can never be completed.
        let is_remnant = self.leases.has_dropped_response && register.holds != Holds::All;
        let can_be_whole = !meta.single || meta.layout.length().is_some() && !is_remnant;
        let is_witness =
            register.holds != Holds::Nothing && self.leases.readers() == 0 && can_be_whole;
        (is_witness || !register.leases.is_empty()).then_some(meta)
    }

    /// Records the state reported in a registration.
    fn enter(&mut self, cx: &mut Context<'_>, from: PeerId, register: Register) {
        let version = register.meta.as_ref().map(|meta| meta.version);
        if self.leases.meta.is_none() {
            // A probe in a copied table may have ended, and must not keep its reader's version out.
            self.leases.note_ended(&from, &register.leases);
        }
        if let Some(meta) = self.version_to_adopt(&register) {
            self.leases.adopt_meta(meta.clone());
            // The report of a probe may have been lost.
            for lease in &register.leases {
                if self
                    .leases
                    .out
                    .get(&lease.id)
                    .is_some_and(|out| out.is_probe)
                {
                    self.leases.note_reply(cx.now, lease.id);
                }
            }
        }
        let ours = self.leases.meta.as_ref();
        let unknown = ours.is_none();
        let both = ours.zip(register.meta.as_ref());
        let same = both.is_some_and(|(ours, theirs)| ours.is_same_version(theirs));
        let blocks = ours.and_then(|meta| meta.layout.blocks());
        let of_ours = |holds: &Holds| {
            let unpacked = same.then(|| holds.unpack(blocks)).flatten();
            unpacked.unwrap_or_default()
        };
        let [holds, nearby] = [&register.holds, &register.nearby].map(of_ours);
        if same {
            self.leases.note_ended(&from, &register.leases);
            self.leases.unread.subtract(&holds);
            self.leases.unread.subtract(&nearby);
            // Reset the count of version changes once a registrant has the whole file. The end of a read does not prove
            // that, because a read may end early when peers have the rest.
            let known = version.and_then(|version| self.leases.knowledge.of(version));
            if register.holds == Holds::All && known.is_some_and(|known| known.reply.is_some()) {
                self.leases.versions = 0;
            }
        }
        // A holder keeps a pinned version that the source has begun to refuse, and calls it private from then on.
        let is_private = register.meta.as_ref().is_some_and(|theirs| !theirs.public);
        let is_withdrawn = same && is_private && !register.wants && register.holds == Holds::All;
        if is_withdrawn && let Some(ours) = self.leases.meta.as_mut().filter(|ours| ours.public) {
            ours.public = false;
            self.changed(cx.now);
        }
        if same || unknown {
            for lease in register.leases {
                self.leases.note_lease(cx.now, from, lease);
            }
        }
        if !self.registrants.contains(&from) && self.registrants.len() >= MAX_REGISTRANTS {
            return;
        }
        let known = self.registrants.enter(cx.now, from);
        known.heard = cx.now;
        known.asked = None;
        known.addr = register.addr.or(known.addr);
        known.asks_again = register.stalled || known.wants && register.wants && !holds.is_empty();
        known.note_wants(cx.now, register.wants);
        known.is_background = cx.priorities.take_for_register(from, &self.task);
        known.reported_at = cx.now;
        if !register.can_read {
            // The next `can_read` will be for a new caller, which may have other credentials.
            self.leases.refused.remove(&from);
        }
        known.is_resting = false;
        known.relay.is_willing = offers_relay(register.request);
        known.can_read = register.can_read && !self.leases.refused.contains(&from);
        known.version = version;
        let scope = WantedBytes::of(register.parts);
        self.registrants.note(&from, [holds, nearby], scope);
        self.enter_zone(cx, from);
        let max_age_ms = Some(register.max_age_ms).filter(|age| register.wants && *age != u64::MAX);
        self.note_need(cx.now, &from, register.request, max_age_ms);
    }

    pub(super) fn welcome(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        request: u64,
        lease: Option<Lease>,
        holders: &[PeerId],
    ) {
        let peers = self.sample(cx, to, holders);
        let supplier = self.registrants.get(&to).and_then(|it| it.relay.supplier);
        self.answer(cx, to, request, lease, peers);
        if supplier.is_some_and(|(peer, _)| !self.zones.are_together(cx, &peer, &to)) {
            self.send_lone_border(cx, to);
        }
    }

    /// Acknowledges a report, so that the reader knows that its coordinator is alive.
    pub(super) fn acknowledge(&mut self, cx: &mut Context<'_>, to: PeerId) {
        self.answer(cx, to, 0, None, Vec::new());
    }

    fn answer(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        request: u64,
        lease: Option<Lease>,
        peers: Vec<PeerRef>,
    ) {
        let meta = self.leases.meta.clone();
        let meta = meta.filter(|_| !self.awaits_validation(&to));
        if let Some(known) = self.registrants.get_mut(&to) {
            known.is_withheld = meta.is_none();
        }
        let known = self.registrants.get(&to);
        let announce = known.is_some_and(|known| known.announces);
        // Unread blocks count as one reader: they will be read, possibly after a backoff.
        let will_be_read = known.is_some_and(|known| self.leases.has_unread_for(known));
        let readers = self.leases.readers().max(usize::from(will_be_read));
        let outcome = Outcome::Welcome {
            peers,
            meta,
            lease,
            announce,
            readers: u32::try_from(readers).unwrap_or(u32::MAX),
        };
        self.send_outcome(cx, to, request, outcome);
    }

    pub(super) fn drop_registrant(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        peer: &PeerId,
    ) {
        let known = self.registrants.remove(peer);
        self.holder_answered(cx, limits, peer);
        self.survey_answered(cx, limits, peer);
        self.leave_zone(cx, peer);
        let reading = self.leases.revoke_of(peer);
        if reading {
            self.keep_spread();
        }
        if known || reading {
            self.changed(cx.now);
            self.grant_others(cx, limits);
        }
    }

    /// Removes blocks that registrants hold from the unread set, since a lost reader may have spread them after its
    /// last report. Blocks reported as nearby do not count: the lost reader may be their only holder.
    pub(super) fn keep_spread(&mut self) {
        let held = self.registrants.held_by_responsive();
        self.leases.unread.subtract(&held);
    }

    /// Removes blocks that registrants or their neighbours hold from the unread set.
    pub(super) fn keep_held(&mut self) {
        let held = self.registrants.held();
        self.leases.unread.subtract(&held);
    }

    pub(super) fn poll_timeout(&self) -> Option<Now> {
        let role = match &self.role {
            Role::Asking { until, .. } | Role::Recovering { until, .. } => Some(*until),
            Role::Active => [self.leases.poll_timeout(), self.next_rank_probe]
                .into_iter()
                .flatten()
                .min(),
            Role::Idle | Role::Backup | Role::HandedOver { .. } => None,
        };
        [
            role,
            self.census_until,
            self.copy_at,
            self.validation_timeout(),
            self.search.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        self.advance_search(cx, limits);
        self.handle_role_timeout(cx, limits);
        self.handle_validation_timeout(cx, limits);
        if self.census_until.is_some_and(|at| cx.now >= at) {
            self.handle_census_timeout(cx, limits);
        }
        if self.copy_at.is_some_and(|at| cx.now >= at) {
            self.copy_at = None;
            self.copied = cx.now;
            self.copy_to_second(cx);
        }
    }
}
