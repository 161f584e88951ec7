//! One task on this node: what local callers want of it, its session, its registration and its reads.

mod announce;
mod compact;
mod confirmations;
mod coordination;
mod digest_dispute;
mod first_read_claim;
mod gossip_hints;
mod loss_recovery;
mod memory_window;
mod peer_rate;
mod plain_data;
mod priorities;
mod reads;
mod reports;
mod small_file;
mod source_race;
mod unspread_blocks;
mod version_authorization;
mod zone_judge;
mod zone_race;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use self::confirmations::EvidenceSearch;
use self::digest_dispute::Dispute;
pub(crate) use self::plain_data::ClaimState;
use self::plain_data::{
    AnnouncementState, DownloadPace, LossDetection, SmallFileRequest, UnregisteredDownload,
};
use self::unspread_blocks::UnspreadBlocks;
use crate::compact::free_unused;
use crate::context::Context;
use crate::file::ids::{BlockDigest, BlockIndex, TaskId, VersionId};
use crate::file::version_rule::SourceKnowledge;
use crate::file::wanted_ranges::Part;
use crate::inventory::TOLD_COORDINATORS;
use crate::output::{BlameReason, Output, TaskEvent, TaskFailure, Verdict};
use crate::protocol::message::{LeaseEnd, Message};
use crate::protocol::rate_limit::DiskLimit;
use crate::registration::{Registration, Step};
use crate::session::SwarmSession;
use crate::source_read::{Read, ReadPurpose, UnsignedDigests};
use crate::wait_reason::WaitReason;

/// The combined requirements of a task's local callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DownloadRequest {
    /// Whether this node may read the source for it.
    pub can_read: bool,
    /// Whether the callers' requests carry credentials. If so, the source must authorize them.
    pub credentialed: bool,
    /// For content requested by digest, the version that the callers' own authority serves.
    ///
    /// Such content is immutable, and access is checked per caller outside the tracker. Blocks of another authority's
    /// version are accepted from peers but never read on behalf of these callers, because their authority may serve
    /// different bytes.
    pub named: Option<VersionId>,
    /// The version that the source has just reported to the newest caller. It needs no validation.
    pub seen: Option<VersionId>,
    /// How long before the caller came the source may last have been asked.
    pub max_age: Duration,
    /// The wanted part, or `None` for the whole file. Only blocks that overlap some caller's part are fetched.
    pub part: Option<Part>,
}

/// State that must outlast the callers also belongs in `compact.rs`.
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
#[derive(Debug)]
pub(crate) struct Task {
    id: TaskId,
    pub(crate) session: SwarmSession,
    registration: Registration,
    wish: Option<DownloadRequest>,
    /// Whether the node takes blocks whether or not the source authorizes its callers.
    pub(crate) is_replica: bool,
    pub(crate) claim: Option<ClaimState>,
    reads: BTreeMap<u64, Read>,
    /// Finished reads whose blocks have not spread yet, by lease id.
    spreading: BTreeMap<u64, UnspreadBlocks>,
    /// Unsigned digests of finished reads.
    to_sign: Vec<UnsignedDigests>,
    /// The version that the source itself gave to this node's callers.
    authorized_version: Option<VersionId>,
    /// The version that is public, whatever peers say of it.
    public_version: Option<VersionId>,
    knowledge: SourceKnowledge,
    inquiry: Option<Box<EvidenceSearch>>,
    /// The status with which the source now refuses callers that it authorized for this version earlier.
    refusal: Option<u16>,
    /// Whether the rule for versions lets every caller go on.
    current: bool,
    /// The version that the source is known not to have any more.
    outdated: Option<VersionId>,
    restarts: u32,
    announcing: AnnouncementState,
    unwelcomed: Option<UnregisteredDownload>,
    pub(crate) complete_emitted: bool,
    alone_emitted: bool,
    dispute: Dispute,
    losses: LossDetection,
    /// Stands for the server that its callers name. Tasks with one source share their [route](crate::back_to_source::zone_routes).
    pub(crate) source: u64,
    pace: Option<Box<DownloadPace>>,
    /// What the coordinator is told of the disk, once that has been behind.
    disk_limit: Option<DiskLimit>,
    file_request: Option<Box<SmallFileRequest>>,
    has_asked_for_file: bool,
    /// Whether peers may wait here for a small file that has yet to come. The first `Welcome` with the version decides.
    is_relay: Option<bool>,
    /// Whether the file waits for its [start](crate::load::admission_queue).
    is_in_line: bool,
}

impl Task {
    pub(crate) fn new(id: TaskId, now: Now) -> Self {
        Self {
            id,
            session: SwarmSession::new(id, now),
            registration: Registration::new(id, now),
            wish: None,
            is_replica: false,
            claim: None,
            reads: BTreeMap::new(),
            spreading: BTreeMap::new(),
            to_sign: Vec::new(),
            authorized_version: None,
            public_version: None,
            knowledge: SourceKnowledge::default(),
            inquiry: None,
            refusal: None,
            current: false,
            outdated: None,
            restarts: 0,
            announcing: AnnouncementState::default(),
            unwelcomed: None,
            complete_emitted: false,
            alone_emitted: false,
            dispute: Dispute::default(),
            losses: LossDetection::default(),
            source: 0,
            pace: None,
            disk_limit: None,
            file_request: None,
            has_asked_for_file: false,
            is_relay: None,
            is_in_line: false,
        }
    }

    pub(crate) const fn is_wanted(&self) -> bool {
        self.wish.is_some()
    }

    /// Whether the task has no callers and no blocks.
    pub(crate) fn is_idle(&self) -> bool {
        self.wish.is_none() && self.session.have.is_empty()
    }

    /// Whether the file is complete, has no callers, and no coordinator considers this node to be waiting. Such a task
    /// is listed in inventories and has no timers.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.wish.is_none()
            && !self.session.have.is_empty()
            && self.session.is_complete()
            && self.reads.is_empty()
            && self.spreading.is_empty()
            && self.to_sign.is_empty()
            && self.registration.reported_idle()
    }

    /// Whether membership changes affect the task: it is not at rest, or has neighbours.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_at_rest() || self.session.neighbour_count() > 0
    }

    /// Frees the empty maps of a task without callers. An emptied `BTreeMap` keeps a node of eleven entries.
    pub(crate) fn free_unused(&mut self) {
        if self.wish.is_none() {
            free_unused(&mut self.reads);
            free_unused(&mut self.spreading);
            self.session.free_unused();
        }
    }

    /// Whether this node is waiting for blocks or for a validation.
    fn waits(&self) -> bool {
        self.wish.is_some()
            && !self.complete_emitted
            && !(self.current && self.session.has_its_part())
    }

    pub(crate) fn wait_reason(&self) -> Option<WaitReason> {
        if !self.waits() {
            return None;
        }
        let session = &self.session;
        let has_all = session.is_complete() || session.has_its_part();
        Some(if has_all || self.reads.values().any(Read::is_validation) {
            WaitReason::Validation
        } else if self.reads.len() > usize::from(self.race().is_some()) {
            WaitReason::Source
        } else if session.meta.is_some() && session.neighbour_count() > 0 {
            WaitReason::Peers
        } else {
            WaitReason::Lease
        })
    }

    pub(crate) fn readers(&self) -> usize {
        self.reads.len()
    }

    fn emit(&self, cx: &mut Context<'_>, event: TaskEvent) {
        cx.out.push_back(Output::Task {
            task: self.id,
            event,
        });
    }

    /// Emits `Alone` or `NotAlone` if that state has changed.
    pub(crate) fn emit_alone(&mut self, cx: &mut Context<'_>) {
        let alone = self.acts_alone();
        if std::mem::replace(&mut self.alone_emitted, alone) != alone {
            let event = if alone {
                TaskEvent::Alone
            } else {
                TaskEvent::NotAlone
            };
            self.emit(cx, event);
        }
    }

    /// Adds a caller that came at `came`.
    pub(crate) fn register(&mut self, cx: &mut Context<'_>, wish: DownloadRequest, came: Now) {
        if self.is_only_claimed() {
            self.wish = None;
        }
        let waited = self.waits();
        self.session.want_part(wish.part, self.wish.is_none());
        if !waited {
            self.session.last_gain = cx.now;
            self.reset_cut_off();
        }
        let merged = self.wish.map_or(wish, |old| DownloadRequest {
            part: wish.part,
            can_read: old.can_read || wish.can_read,
            credentialed: old.credentialed && wish.credentialed,
            named: old
                .named
                .filter(|named| Some(*named) == self.version())
                .or(wish.named),
            seen: wish.seen,
            max_age: old.max_age.min(wish.max_age),
        });
        self.wish = Some(merged);
        self.restarts = 0;
        self.refusal = None;
        let is_seen = wish.seen.is_some() && wish.seen == self.version();
        if is_seen || self.version().is_none() {
            self.authorized_version = wish.seen.or(self.authorized_version);
        }
        // Only the coordinator knows whether the rest of an abandoned download is still to be had.
        let takes_all = wish.part.is_none() || self.is_single();
        if !waited && takes_all && !self.session.is_complete() {
            self.knowledge.doubt();
        }
        // A new response would restart the callers that are receiving this one.
        if waited && self.current && self.is_single() {
            self.knowledge.note_unshared(cx.now.into());
        }
        self.add_need(cx.now, came, &wish);
        self.current = false;
        self.apply_rule(cx);
        self.complete_emitted = false;
        if self.session.is_complete() && self.current && self.is_authorized() {
            self.finish(cx);
            return;
        }
        self.session.want(cx);
        if !waited && self.claim.is_none() && self.version().is_none() {
            self.is_in_line =
                !cx.admission
                    .enter(cx.now, cx.multiplier(), self.session.class(), self.id);
        }
        if self.claimed_lease().is_none() && !self.is_in_line {
            self.start(cx);
        }
    }

    /// Goes on without the source, until a caller comes that lets this node read it.
    pub(crate) fn stop_reading(&mut self, cx: &mut Context<'_>) {
        if let Some(wish) = &mut self.wish {
            wish.can_read = false;
        }
        self.return_leases(cx);
        self.registration.register_now(cx.now);
    }

    fn return_leases(&mut self, cx: &mut Context<'_>) {
        let disputes = |read: &Read| read.purpose == ReadPurpose::Arbitration;
        if self.reads.values().any(disputes) {
            self.dispute = Dispute::default();
        }
        let reads: Vec<u64> = self.reads.keys().copied().collect();
        for lease in reads {
            self.end_read(cx, lease, Some(LeaseEnd::Returned));
            cx.out.push_back(Output::StopSource {
                task: self.id,
                lease,
            });
        }
    }

    /// Stops the download after the last local caller left.
    pub(crate) fn service_down(&mut self, cx: &mut Context<'_>) {
        self.wish = None;
        self.is_replica = false;
        self.inquiry = None;
        self.unwelcomed = None;
        self.dispute.fresh_blocks = 0;
        cx.admission.end(&self.id);
        if std::mem::take(&mut self.is_in_line) {
            cx.admission.leave_line(&self.id);
        }
        self.cancel_file_request(cx);
        self.session.unwant(cx);
        self.session.close_window(cx);
        self.return_leases(cx);
        self.pace = None;
        if self.session.have.is_empty() {
            if let Some(coordinator) = self.registration.coordinator() {
                cx.send(coordinator, Message::Leave(self.id));
            }
        } else if !self.is_at_rest() {
            self.registration.register_now(cx.now);
        }
    }

    fn fail(&mut self, cx: &mut Context<'_>, failure: TaskFailure) {
        if self.wish.is_some() {
            self.emit(cx, TaskEvent::Failed(failure));
            self.service_down(cx);
        }
    }

    /// Handles a damaged block by resuming the download for any callers. Also updates the coordinator and the
    /// neighbours, which would never offer a block that they believe this node has.
    pub(crate) fn lose_block(&mut self, cx: &mut Context<'_>, block: BlockIndex) {
        self.complete_emitted = false;
        self.dispute = Dispute::default();
        if self.wish.is_some() {
            self.session.want(cx);
        }
        if self.session.lose_block(block) {
            self.session.resend_hello(cx);
        }
        self.registration.register_now(cx.now);
    }

    /// Emits `Complete` once, when every block is held and no caller waits for a ruling.
    fn finish(&mut self, cx: &mut Context<'_>) {
        if !self.session.is_complete()
            || !self.current
            || !self.is_authorized()
            || self
                .reads
                .values()
                .any(|read| read.purpose == ReadPurpose::Arbitration)
        {
            return;
        }
        if !self.complete_emitted {
            self.complete_emitted = true;
            self.session.wants = false;
            self.emit(cx, TaskEvent::Complete);
            self.registration.register_now(cx.now);
            if self.is_single() {
                // Tell the coordinator before the next caller registers. Otherwise it would still protect this finished
                // download from a new response.
                self.ask_if_due(cx, 0);
            }
            self.announce(cx);
        }
    }

    pub(crate) fn handle_block(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        version: VersionId,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> Verdict {
        let verdict = self.session.handle_block(cx, from, version, block, digest);
        match verdict {
            Verdict::Good(_) => {
                self.note_pace(cx, block);
                self.reset_cut_off();
                self.announce(cx);
                self.finish_if_done(cx);
            }
            Verdict::Useless => {}
            Verdict::Altered => {
                cx.blame(from, BlameReason::AlteredBytes);
            }
        }
        verdict
    }

    /// Emits `Complete` if callers wait and nothing is left to do.
    pub(crate) fn finish_if_done(&mut self, cx: &mut Context<'_>) {
        if self.wish.is_some()
            && self.session.is_complete()
            && self
                .reads
                .values()
                .all(|read| read.purpose != ReadPurpose::Authorization)
        {
            self.finish(cx);
        }
    }

    /// Whether there is nothing here that a later caller or a peer could use.
    pub(crate) fn holds_nothing(&self) -> bool {
        self.session.have.is_empty() && !self.session.is_complete()
    }

    /// Leaves the swarm because this node no longer holds the task.
    pub(crate) fn leave(&mut self, cx: &mut Context<'_>) {
        self.service_down(cx);
        if !self.session.have.is_empty() {
            let listed = cx
                .coordinators(&self.id)
                .into_iter()
                .take(TOLD_COORDINATORS);
            let told: BTreeSet<PeerId> = listed.chain(self.registration.coordinator()).collect();
            for coordinator in told {
                cx.send(coordinator, Message::Leave(self.id));
            }
        }
        self.withdraw_announcement(cx);
        self.leave_session(cx);
    }

    fn leave_session(&mut self, cx: &mut Context<'_>) {
        // Include silent neighbours, or they would treat the next `Hello` as already answered.
        for peer in self.session.greeted() {
            cx.send(peer, Message::Bye(self.id));
        }
        self.session.lose_all(cx);
        cx.slots.forget(&self.id);
    }

    /// Removes an isolated peer. Its digests stay valid unless it signed a false one: a peer that corrupts relayed
    /// blocks may still have signed correctly, and rereading its blocks would load the source.
    pub(crate) fn isolate(&mut self, cx: &mut Context<'_>, peer: &PeerId, reason: BlameReason) {
        if reason == BlameReason::FalseDigest {
            let have = &self.session.have;
            self.session
                .ledger
                .distrust(peer, |block| have.contains(block));
        }
        self.session.lose(cx, peer);
    }

    /// Whether the task needs its own registration, as opposed to an inventory entry.
    fn registers(&self) -> bool {
        (self.wish.is_some() || !self.session.have.is_empty())
            && !self.is_at_rest()
            && !self.is_in_line
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let registration = self.registers().then(|| self.registration.poll_timeout());
        let reads = self.reads.values().map(Read::poll_timeout).min();
        // Leftover digests are signed immediately.
        let to_sign = (!self.to_sign.is_empty()).then(|| Now::from_micros(0));
        let spreading = self.spreading_timeout();
        [
            registration,
            reads,
            spreading,
            to_sign,
            self.file_request.as_ref().map(|request| request.due),
            self.session.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Handles expired timers. Returns the digests to sign, and whether this node should become its own coordinator.
    pub(crate) fn handle_timeout(
        &mut self,
        cx: &mut Context<'_>,
        interested: usize,
    ) -> (Vec<UnsignedDigests>, bool) {
        self.check_file_request(cx);
        self.follow_hints(cx);
        if let Some(due) = self
            .session
            .poll_timeout()
            .filter(|due| *due <= cx.now && self.waits())
        {
            cx.back_to_source.note_lateness(cx.now - due);
        }
        if self.session.window.is_none() {
            self.watch_pace(cx);
        } else if self.session.is_window_full() {
            // A slow caller is no stall.
            self.session.last_gain = cx.now;
            self.reset_cut_off();
        }
        self.session.handle_timeout(cx);
        let may_wait = cx.has_many_reads && self.session.neighbour_count() == 0;
        let due = self
            .reads
            .values_mut()
            .filter_map(|read| read.due_unsigned(cx.now, may_wait));
        let unsigned = self.to_sign.drain(..).chain(due).collect();
        self.tick_reads(cx);
        self.end_overdue_validations(cx);
        self.look_for_losses(cx);
        let alone = self.registers() && self.ask_if_due(cx, interested) == Some(Step::ActAlone);
        (unsigned, alone)
    }
}
