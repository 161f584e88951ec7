//! State shared by all parts of the tracker while it handles one input.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use crate::announcements::Announcements;
use crate::back_to_source::budget::{BackToSourceBudget, BackToSourceReason};
use crate::back_to_source::races::SharedRaceState;
use crate::file::digest_ledger::Verify;
use crate::file::ids::TaskId;
use crate::inventory::Churn;
use crate::load::admission_queue::AdmissionQueue;
use crate::load::priority::Priorities;
use crate::load::slots::Slots;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::output::{BlameReason, Output};
use crate::peers::announced_holders::AnnouncedHolders;
use crate::peers::failure_detector::{FailureDetector, NoAnswerReason};
use crate::peers::membership::MemberView;
use crate::peers::outliers::Outliers;
use crate::protocol::message::Message;
use crate::rng::Rng;
use crate::small_files::SmallFiles;

/// The latest activity on an open link. It is tracked per link because the blocks of all tasks share one queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkActivity {
    pub(crate) opened: Now,
    /// When block data was last received.
    pub(crate) moved: Now,
    /// When the peer last acknowledged block data.
    pub(crate) taken: Now,
    /// The round trip as the driver last reported it, or zero.
    pub(crate) round_trip: Duration,
}

impl LinkActivity {
    pub(crate) const fn new(now: Now) -> Self {
        Self {
            opened: now,
            moved: now,
            taken: now,
            round_trip: Duration::ZERO,
        }
    }
}

/// The context of one input: the current time, the membership and the output queues.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) view: &'a MemberView,
    pub(crate) churn: &'a Churn,
    pub(crate) holders: &'a AnnouncedHolders,
    pub(crate) links: &'a BTreeMap<PeerId, LinkActivity>,
    pub(crate) isolated: &'a BTreeMap<PeerId, BlameReason>,
    /// Whether this node knows the cluster well enough to act as a coordinator or to read a source.
    pub(crate) ready: bool,
    /// Whether so many reads share this node that each would sign its blocks one by one.
    pub(crate) has_many_reads: bool,
    pub(crate) verify: Verify,
    pub(crate) slots: &'a mut Slots,
    pub(crate) priorities: &'a mut Priorities,
    pub(crate) small_files: &'a mut SmallFiles,
    pub(crate) races: &'a mut SharedRaceState,
    pub(crate) detector: &'a mut FailureDetector,
    pub(crate) outliers: &'a mut Outliers,
    pub(crate) back_to_source: &'a mut BackToSourceBudget,
    pub(crate) admission: &'a mut AdmissionQueue,
    pub(crate) announced: &'a mut Announcements,
    pub(crate) rng: &'a mut Rng,
    pub(crate) out: &'a mut VecDeque<Output>,
    /// Messages from this node to itself, since it may be the coordinator of its own task.
    pub(crate) to_self: &'a mut VecDeque<Message>,
    /// Peers to isolate once the input is handled.
    pub(crate) blamed: &'a mut Vec<(PeerId, BlameReason)>,
}

impl Context<'_> {
    pub(crate) fn send(&mut self, to: PeerId, message: Message) {
        if to == self.view.me() {
            self.to_self.push_back(message);
        } else if !self.isolated.contains_key(&to) {
            self.out.push_back(Output::Send { to, message });
        }
    }

    pub(crate) fn multiplier(&self) -> TimeoutMultiplier {
        self.detector.multiplier(self.now)
    }

    pub(crate) fn multiplier_for(&self, peer: &PeerId) -> TimeoutMultiplier {
        self.detector.multiplier_for(self.now, peer)
    }

    /// Why `peer` has not answered the request that was sent at `asked`.
    pub(crate) fn status(&mut self, peer: PeerId, asked: Now) -> NoAnswerReason {
        self.peer_status_since(peer, asked, asked)
    }

    fn peer_status_since(&mut self, peer: PeerId, since: Now, asked: Now) -> NoAnswerReason {
        if peer == self.view.me() {
            return NoAnswerReason::CaughtUp;
        }
        self.detector.status(self.now, self.rng, peer, since, asked)
    }

    /// Decides whether to keep waiting for `peer`, where giving up costs a read of the source. It owes a message
    /// `since` then, and was last `asked` then. The wait lasts at least until `until`. Returns when to ask again.
    pub(crate) fn keep_waiting(
        &mut self,
        peer: PeerId,
        since: Now,
        asked: Now,
        until: Now,
    ) -> Option<Now> {
        match self.peer_status_since(peer, since, asked) {
            NoAnswerReason::Behind | NoAnswerReason::Paused => {
                Some(self.detector.next_look(self.now))
            }
            NoAnswerReason::CaughtUp | NoAnswerReason::Gone => (self.now < until).then_some(until),
        }
    }

    pub(crate) fn allow_back_to_source(&mut self, back_to_source: BackToSourceReason) -> bool {
        self.back_to_source
            .allow(self.now, self.multiplier(), back_to_source)
    }

    /// The coordinators of a task, best first, excluding isolated peers. See [`MemberView::coordinators`].
    pub(crate) fn coordinators(&self, task: &TaskId) -> Vec<PeerId> {
        self.view.coordinators(task, |peer| self.is_isolated(peer))
    }

    /// Whether `peer` has a link or is in this host's [preferred set](crate::peers::preferred), so that other tasks share the link's cost.
    pub(crate) fn is_familiar(&self, peer: &PeerId) -> bool {
        self.links.contains_key(peer) || self.view.are_close(&self.view.me(), peer)
    }

    pub(crate) fn is_isolated(&self, peer: &PeerId) -> bool {
        self.isolated.contains_key(peer)
    }

    /// Whether `peer` is isolated for signing digests that do not match the source.
    pub(crate) fn signs_falsely(&self, peer: &PeerId) -> bool {
        self.isolated.get(peer) == Some(&BlameReason::FalseDigest)
    }

    pub(crate) fn blame(&mut self, peer: PeerId, reason: BlameReason) {
        self.blamed.push((peer, reason));
    }
}
