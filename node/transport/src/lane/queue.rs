//! The queues between a link and the tasks that serve its lanes.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connection::Lane;
use super::protocol::OutgoingBlock;
use crate::blocks::body::BlockAnnouncement;
use crate::blocks::stream::SendBlockError;
use crate::blocks::throttle::{Throttle, UndeliveredBlockCounts};

/// The state of the outgoing lane.
#[derive(Clone, Debug)]
pub(super) enum OutgoingLaneState {
    /// No block has needed a lane yet.
    Unused,
    /// The lane was closed for lack of blocks, and the next one opens another.
    Idle {
        carries_compressed: bool,
    },
    /// Blocks wait for it.
    Opening,
    /// Blocks use the link instead.
    Closed,
    Open(BlockQueue),
}

/// A link's lanes.
#[derive(Debug)]
pub(crate) struct Lanes {
    pub(super) outgoing: watch::Sender<OutgoingLaneState>,
    /// Passes incoming lanes to the task that reads them.
    entered: mpsc::Sender<Lane>,
    pub(crate) backlog: UndeliveredBlockCounts,
    /// Whether a block has asked for the lane since the last [`Lanes::close_if_idle`].
    is_used: AtomicBool,
}

impl Lanes {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Lane>) {
        let (entered, lanes_of_peer) = mpsc::channel(1);
        let lanes = Self {
            outgoing: watch::Sender::new(OutgoingLaneState::Unused),
            entered,
            backlog: UndeliveredBlockCounts::default(),
            is_used: AtomicBool::new(false),
        };
        (lanes, lanes_of_peer)
    }

    /// Sends a block over the outgoing lane. Returns `None` if no lane can carry it or the lane broke. The caller must
    /// then use the link, because the receiver expects every requested block while the link is up.
    pub(crate) async fn send(
        &self,
        block: BlockAnnouncement,
        payload: &Bytes,
        throttle: Option<&Throttle>,
    ) -> Option<Result<(), SendBlockError>> {
        let jobs = self.jobs().await?;
        if block.compressed.is_some() && !jobs.carries_compressed {
            return None;
        }
        let _queued = self.backlog.enter(&block.header);
        let (job, outcome) = QueuedBlock::new(block, payload.clone(), throttle.cloned());
        jobs.queue.send(job).await.ok()?;
        // A job queued on a broken lane is dropped only with the last sender, and `outcome` waits for that.
        drop(jobs);
        outcome.await
    }

    /// Whether the outgoing lane is open or idle, and carries compressed blocks.
    pub(crate) fn carries_compressed(&self) -> bool {
        match &*self.outgoing.borrow() {
            OutgoingLaneState::Open(jobs) => jobs.carries_compressed,
            OutgoingLaneState::Idle { carries_compressed } => *carries_compressed,
            OutgoingLaneState::Unused | OutgoingLaneState::Opening | OutgoingLaneState::Closed => {
                false
            }
        }
    }

    /// Gives the open lane no more blocks if it has had none since the last call. It ends after those that it still gets
    /// from senders who hold its queue. Returns whether it does.
    pub(super) fn close_if_idle(&self) -> bool {
        self.outgoing.send_if_modified(|outgoing| {
            let was_used = self.is_used.swap(false, Ordering::Relaxed);
            let OutgoingLaneState::Open(jobs) = outgoing else {
                return false;
            };
            let is_idle = !was_used && self.backlog.is_empty();
            if is_idle {
                let carries_compressed = jobs.carries_compressed;
                *outgoing = OutgoingLaneState::Idle { carries_compressed };
            }
            is_idle
        })
    }

    /// Like [`Self::carries_compressed`], but opens the lane and waits for it.
    pub(crate) async fn opens_compressed(&self) -> bool {
        self.jobs()
            .await
            .is_some_and(|jobs| jobs.carries_compressed)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        matches!(*self.outgoing.borrow(), OutgoingLaneState::Idle { .. })
    }

    /// Queues an incoming lane, or drops it if one is already queued.
    pub(crate) fn enter(&self, lane: Lane) {
        let _superfluous = self.entered.try_send(lane);
    }

    /// Wakes all senders that wait for a lane, because the link has ended.
    pub(crate) fn close(&self) {
        self.outgoing.send_replace(OutgoingLaneState::Closed);
    }

    async fn jobs(&self) -> Option<BlockQueue> {
        self.outgoing.send_if_modified(|outgoing| {
            self.is_used.store(true, Ordering::Relaxed);
            let is_first = matches!(
                outgoing,
                OutgoingLaneState::Unused | OutgoingLaneState::Idle { .. }
            );
            if is_first {
                *outgoing = OutgoingLaneState::Opening;
            }
            is_first
        });
        let mut outgoing = self.outgoing.subscribe();
        match &*outgoing
            .wait_for(|outgoing| !matches!(outgoing, OutgoingLaneState::Opening))
            .await
            .ok()?
        {
            OutgoingLaneState::Open(jobs) => Some(jobs.clone()),
            OutgoingLaneState::Unused
            | OutgoingLaneState::Idle { .. }
            | OutgoingLaneState::Opening
            | OutgoingLaneState::Closed => None,
        }
    }
}

/// The queue of an open lane, which any further lanes share.
#[derive(Clone, Debug)]
pub(super) struct BlockQueue {
    pub(super) queue: mpsc::Sender<QueuedBlock>,
    pub(super) carries_compressed: bool,
}

/// A block that is to be sent.
#[derive(Debug)]
pub(super) struct QueuedBlock {
    pub(super) outgoing: OutgoingBlock,
    pub(super) answer: AckWaiter,
}

/// Where the receiver's answer to a block goes.
#[derive(Debug)]
pub(super) struct AckWaiter {
    pub(super) outcome: oneshot::Sender<Result<(), SendBlockError>>,
    /// Cancelled when either side gives the block up.
    pub(super) unwanted: CancellationToken,
}

impl QueuedBlock {
    /// Returns a job and a future for its outcome, which is `None` if the lane breaks first. Dropping the future
    /// cancels the block.
    pub(super) fn new(
        block: BlockAnnouncement,
        payload: Bytes,
        throttle: Option<Throttle>,
    ) -> (
        Self,
        impl Future<Output = Option<Result<(), SendBlockError>>>,
    ) {
        let (outcome, told) = oneshot::channel();
        let unwanted = CancellationToken::new();
        let taken_back: DropGuard = unwanted.clone().drop_guard();
        let job = Self {
            outgoing: OutgoingBlock {
                block,
                payload,
                unwanted: unwanted.clone(),
                throttle,
            },
            answer: AckWaiter { outcome, unwanted },
        };
        let outcome = async move {
            let _taken_back = taken_back;
            told.await.ok()
        };
        (job, outcome)
    }
}
