//! The tracker that each node runs. It connects tasks, coordinators, neighbours and gossip.

mod cluster_availability;
mod config;
mod confirmations;
mod cross_authority;
mod dispatch;
mod events;
mod first_read_claims;
mod footprint;
mod inputs;
mod interface;
mod inventories;
mod memory_windows;
mod overload;
mod peer_isolation;
mod priorities;
mod rate_limits;
mod replicas;
mod small_files;
mod source_races;
mod tasks;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfnode_gossip::{Member, Now, PeerId};

pub use self::config::Config;
pub use self::footprint::Footprint;
use self::tasks::Tasks;
use crate::announcements::Announcements;
use crate::back_to_source::budget::BackToSourceBudget;
use crate::back_to_source::races::SharedRaceState;
use crate::context::{Context, LinkActivity};
use crate::coordinator::{CoordinatorTables, SourceLimits};
use crate::file::block_set::BlockSet;
use crate::file::digest_ledger::Verify;
use crate::file::ids::{BlockDigest, BlockIndex, TaskId};
use crate::file::meta::Meta;
use crate::inventory::{Churn, Index, Outbox, Rounds};
use crate::load::admission_queue::AdmissionQueue;
use crate::load::priority::Priorities;
use crate::load::slots::{DirectionPools, Slots};
use crate::output::{BlameReason, Output};
use crate::peers::announced_holders::AnnouncedHolders;
use crate::peers::failure_detector::FailureDetector;
use crate::peers::membership::MemberView;
use crate::peers::outliers::Outliers;
use crate::protocol::message::{Message, SignedBatch};
use crate::rng::Rng;
use crate::small_files::SmallFiles;
use crate::source_read::UnsignedDigests;
use crate::task::{DownloadRequest, Task};
use crate::wait_reason::WaitReason;

/// Above this many tasks, a new task evicts an idle one. The store limits the tasks that hold data.
const MAX_TASKS: usize = 16_384;

/// The capacity that the output queue keeps when it is empty.
const USUAL_OUTPUTS: usize = 32;

/// A change in the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// A member joined or changed.
    Up(Member),
    /// A member left or died.
    Down(PeerId),
}

/// A change of the link to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// The link can carry messages and blocks.
    Up,
    /// The link closed or could not be established.
    Down,
}

/// A protocol violation by a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A digest batch has an invalid signature or out-of-range blocks.
    #[error("digests that are not signed by their signer")]
    BadBatch,
    /// Blocks beyond the end of the version.
    #[error("blocks that the version does not have")]
    NoSuchBlock,
}

/// A snapshot of a task's state.
#[derive(Debug, Clone)]
pub struct TaskView {
    /// The task.
    pub task: TaskId,
    /// The version, once known.
    pub meta: Option<Meta>,
    /// Blocks held.
    pub blocks_held: u32,
    /// Whether every block is held.
    pub complete: bool,
    /// Whether a local caller wants it.
    pub wanted: bool,
    /// This node's source reads in progress.
    pub reads: usize,
    /// Neighbours that blocks are exchanged with.
    pub neighbours: usize,
    /// Neighbours that blocks are coming from at the moment.
    pub givers: usize,
}

/// The tracker state machine. See the crate documentation for how to drive it.
#[derive(Debug)]
pub struct LocalTracker {
    view: MemberView,
    links: BTreeMap<PeerId, LinkActivity>,
    isolated: BTreeMap<PeerId, BlameReason>,
    /// The accusers of each peer that is not isolated yet.
    accusations: BTreeMap<PeerId, BTreeSet<PeerId>>,
    ready: bool,
    has_many_reads: bool,
    verify: Verify,
    tasks: Tasks,
    coordinators: CoordinatorTables,
    holders: AnnouncedHolders,
    /// Inventories received as a coordinator.
    index: Index,
    /// Inventories to send to coordinators.
    outbox: Outbox,
    rounds: Rounds,
    churn: Churn,
    slots: Slots,
    priorities: Priorities,
    small_files: SmallFiles,
    races: SharedRaceState,
    detector: FailureDetector,
    outliers: Outliers,
    back_to_source: BackToSourceBudget,
    admission: AdmissionQueue,
    announced: Announcements,
    rng: Rng,
    outputs: VecDeque<Output>,
    answered_claims: VecDeque<(TaskId, Option<u64>)>,
    to_self: VecDeque<Message>,
    blamed: Vec<(PeerId, BlameReason)>,
    signing: BTreeMap<u64, (TaskId, UnsignedDigests)>,
    next_signing: u64,
}

/// Builds a `Context`. This is a macro so that `tasks` and `coordinators` can be borrowed at the same time.
macro_rules! context {
    ($self:ident, $now:expr) => {
        $crate::context::Context {
            now: $now,
            view: &$self.view,
            churn: &$self.churn,
            holders: &$self.holders,
            links: &$self.links,
            isolated: &$self.isolated,
            ready: $self.ready,
            has_many_reads: $self.has_many_reads,
            verify: $self.verify,
            slots: &mut $self.slots,
            priorities: &mut $self.priorities,
            small_files: &mut $self.small_files,
            races: &mut $self.races,
            detector: &mut $self.detector,
            outliers: &mut $self.outliers,
            back_to_source: &mut $self.back_to_source,
            admission: &mut $self.admission,
            announced: &mut $self.announced,
            rng: &mut $self.rng,
            out: &mut $self.outputs,
            to_self: &mut $self.to_self,
            blamed: &mut $self.blamed,
        }
    };
}
use context;

impl LocalTracker {
    /// Creates a tracker with no members. Equal seeds and inputs give equal outputs.
    pub fn new(config: &Config, me: PeerId, seed: u64) -> Self {
        Self {
            view: MemberView::new(me, config.leech, config.zone),
            links: BTreeMap::new(),
            isolated: BTreeMap::new(),
            accusations: BTreeMap::new(),
            ready: false,
            has_many_reads: false,
            verify: config.verify,
            tasks: Tasks::default(),
            coordinators: CoordinatorTables::new(SourceLimits {
                readers: config.source_readers.max(1),
            }),
            holders: AnnouncedHolders::default(),
            index: Index::default(),
            outbox: Outbox::default(),
            rounds: Rounds::default(),
            churn: Churn::default(),
            slots: Slots {
                uploads: DirectionPools::new(config.upload_slots.max(1)),
                downloads: DirectionPools::new(config.download_slots.max(1)),
                upload_limit: None,
                seeds_until: [Now::default(); 2],
            },
            priorities: Priorities::default(),
            small_files: SmallFiles::default(),
            races: SharedRaceState::default(),
            detector: FailureDetector::default(),
            outliers: Outliers::default(),
            back_to_source: BackToSourceBudget::default(),
            admission: AdmissionQueue::default(),
            announced: Announcements::default(),
            rng: Rng::new(seed),
            outputs: VecDeque::new(),
            answered_claims: VecDeque::new(),
            to_self: VecDeque::new(),
            blamed: Vec::new(),
            signing: BTreeMap::new(),
            next_signing: 1,
        }
    }

    /// Marks the membership as known, which allows this node to coordinate tasks and read sources.
    pub fn set_ready(&mut self, now: Now) {
        if !std::mem::replace(&mut self.ready, true) {
            self.rounds.begin(now);
            self.announced.begin(now, &mut self.rng, self.view.others());
            self.for_active(now, Task::handle_ready);
            self.settle(now);
        }
    }

    fn for_active(&mut self, now: Now, mut act: impl FnMut(&mut Task, &mut Context<'_>)) {
        let mut cx = context!(self, now);
        for id in self.tasks.active() {
            if let Some(task) = self.tasks.get_mut(&id) {
                act(task, &mut cx);
            }
        }
    }

    /// Handles a membership change.
    pub fn handle_member(&mut self, now: Now, change: &MemberChange) {
        match change {
            MemberChange::Up(member) => {
                let new = !self.view.contains(&member.peer);
                if self.view.up(member) {
                    self.note_join(now, member.peer);
                    self.detector.forget(&member.peer);
                }
                self.for_active(now, |task, cx| task.session.update_zone(cx, &member.peer));
                if new {
                    let mut cx = context!(self, now);
                    self.coordinators.handle_new(&mut cx, &member.peer);
                    self.recheck_accusations(&member.peer);
                }
            }
            MemberChange::Down(peer) => {
                self.view.down(peer);
                self.detector.forget(peer);
                self.outliers.forget(peer);
                self.note_departure(now, peer);
                let mut cx = context!(self, now);
                self.coordinators.handle_down(&mut cx, peer);
            }
        }
        self.for_active(now, Task::view_changed);
        self.settle(now);
    }

    /// Handles a change of link state. Report a failed [`Output::Connect`] as `Down`.
    pub fn handle_link(&mut self, now: Now, peer: PeerId, state: LinkState) {
        match state {
            LinkState::Up => self.links.insert(peer, LinkActivity::new(now)),
            LinkState::Down => {
                self.small_files.lose(&peer);
                self.priorities.lose(peer);
                self.links.remove(&peer)
            }
        };
        self.for_active(now, |task, cx| match state {
            LinkState::Up => task.session.link_up(cx, peer),
            LinkState::Down => {
                task.session.lose(cx, &peer);
                task.end_file_request(cx, &peer);
            }
        });
        self.settle(now);
    }

    /// The same as [`Tracker::register_waiting`](crate::Tracker::register_waiting).
    pub fn register_since(&mut self, now: Now, id: TaskId, wish: DownloadRequest, came: Now) {
        crate::Tracker::register_waiting(self, now, id, wish, came);
    }

    /// Restores a task from the store at startup.
    pub fn restore(
        &mut self,
        now: Now,
        id: TaskId,
        meta: Meta,
        have: BlockSet,
        batches: Vec<SignedBatch>,
    ) {
        let task = self.tasks.get_or_create(now, id);
        let mut cx = context!(self, now);
        task.restore(&mut cx, meta, have, batches);
        self.settle(now);
    }

    /// Forgets a task that was evicted or removed from the store.
    pub fn forget(&mut self, now: Now, id: &TaskId) {
        if let Some(mut task) = self.tasks.remove(id) {
            let mut cx = context!(self, now);
            task.leave(&mut cx);
        }
        self.settle(now);
    }

    /// Handles expired timers.
    pub fn handle_timeout(&mut self, now: Now) {
        let mut cx = context!(self, now);
        self.coordinators.handle_timeout(&mut cx);
        let mut unsigned = Vec::new();
        let mut alone = Vec::new();
        for id in self.tasks.due(now) {
            let Some(task) = self.tasks.get_mut(&id) else {
                continue;
            };
            let interested = self.holders.of(&id, &self.view).count();
            let (due, acts) = task.handle_timeout(&mut cx, interested);
            task.emit_alone(&mut cx);
            unsigned.extend(due.into_iter().map(|due| (id, due)));
            if acts {
                alone.push(id);
            }
        }
        for id in alone {
            self.coordinators.act_alone(&mut cx, id);
        }
        for (id, due) in unsigned {
            self.sign(id, Some(due));
        }
        self.take_inventory(now);
        self.tell_cluster(now);
        self.settle(now);
    }

    /// When [`LocalTracker::handle_timeout`] is due, if ever.
    pub fn poll_timeout(&self) -> Option<Now> {
        [
            self.tasks.poll_timeout(),
            self.coordinators.poll_timeout(),
            self.rounds.poll_timeout().filter(|_| self.tasks.len() > 0),
            self.outbox.poll_timeout(),
            self.admission.poll_timeout(),
            self.announced.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The next effect, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            // Release the capacity that a burst allocated.
            self.outputs.shrink_to(USUAL_OUTPUTS);
        }
        output
    }

    /// One task, if this node knows it.
    pub fn task(&self, id: &TaskId) -> Option<TaskView> {
        self.tasks.get(id).map(|task| Self::snapshot(*id, task))
    }

    /// Neighbours that blocks of a task are exchanged with.
    pub fn neighbours(&self, id: &TaskId) -> usize {
        let task = self.tasks.get_open(id);
        task.map_or(0, |task| task.session.neighbours().count())
    }

    /// What the local callers of a task need from the cluster or the source, if anything.
    pub fn wait_reason(&self, id: &TaskId) -> Option<WaitReason> {
        self.tasks.get_open(id)?.wait_reason()
    }

    /// All tasks that this node knows.
    pub fn tasks(&self) -> impl Iterator<Item = TaskView> + '_ {
        self.tasks.scan(Self::snapshot)
    }

    fn snapshot(id: TaskId, task: &Task) -> TaskView {
        TaskView {
            task: id,
            meta: task.session.meta.clone(),
            blocks_held: task.session.have.len(),
            complete: task.session.is_complete(),
            wanted: task.is_wanted(),
            reads: task.readers(),
            neighbours: task.session.neighbours().count(),
            givers: task.session.givers(),
        }
    }

    /// The signer of the digest that a block was verified against.
    pub fn signer(&self, id: &TaskId, block: BlockIndex) -> Option<PeerId> {
        self.tasks
            .get(id)
            .and_then(|task| task.session.ledger.signer(block))
    }

    /// The signed digest of a block.
    pub fn digest(&self, id: &TaskId, block: BlockIndex) -> Option<BlockDigest> {
        self.tasks
            .get(id)
            .and_then(|task| task.session.ledger.digest(block))
    }

    /// Isolated peers and why.
    pub fn isolated(&self) -> &BTreeMap<PeerId, BlameReason> {
        &self.isolated
    }

    /// Uploads that this host has offered or under way, over all tasks.
    pub const fn uploads(&self) -> usize {
        self.slots.uploads.taken()
    }

    /// Block downloads in progress, over all tasks.
    pub const fn downloads(&self) -> usize {
        self.slots.downloads.taken()
    }

    /// The memory used by the coordinator's block sets, in bytes.
    #[cfg(test)]
    fn coordinator_bytes(&self) -> usize {
        self.coordinators.bytes()
    }

    /// Tasks for which this node acts as the coordinator.
    pub fn acting_coordinators(&self) -> usize {
        self.coordinators.acting()
    }

    /// The name of [`Self::acting_coordinators`] in the first release.
    pub fn acting_homes(&self) -> usize {
        self.acting_coordinators()
    }
}

/// How long a peer stays isolated. The time doubles with each further isolation.
pub const PROBATION: Duration = Duration::from_mins(10);

#[cfg(test)]
mod tests;
