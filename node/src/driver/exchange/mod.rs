//! Sends blocks to peers and receives theirs. Knows no caller.

mod deltas;
mod peers;
mod rate_limit_charges;
mod received;
mod sends;

use std::collections::BTreeMap;

use dfnode_base::limits::TransferLimiter;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockIndex, LocalTracker, TaskId};
use dfnode_transport::BlockHeader;

use self::peers::Peers;
pub(super) use self::received::ReceivedBlock;
pub(super) use self::sends::SendKey;
use self::sends::{EndedUpload, Sends};
use super::mesh::Mesh;
use super::tasks::Tasks;

type Context = super::context::Context<Report>;

/// The tasks whose payment is under way, with the blocks that wait for it. The blocks' permits bound their memory.
type Payments = BTreeMap<TaskId, Vec<ReceivedBlock>>;

/// A finished payment.
pub(super) struct RateLimitCharged {
    task: TaskId,
    bytes: u64,
    /// The task's share of the host's limit.
    of_host: TransferLimiter,
}

/// An event or result from a background task.
pub(super) enum Report {
    /// Uploads ended.
    Sent(Vec<EndedUpload>),
    /// The download limits have let bytes through.
    Paid(RateLimitCharged),
    /// The disk has room for a block that waited.
    Admitted(ReceivedBlock),
    /// A compressed block was decoded.
    Decoded(ReceivedBlock),
    /// A block still waits for the disk; the tracker must not time it out.
    StillFlowing { from: PeerId, header: BlockHeader },
    /// The store found a block damaged.
    Damaged { task: TaskId, block: BlockIndex },
}

/// The uploads under way, and what has passed between this node and each peer.
pub(super) struct Exchange {
    context: Context,
    sends: Sends,
    payments: Payments,
    peers: Peers,
    delta_requests: deltas::DeltaRequests,
}

impl Exchange {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context,
            sends: Sends::default(),
            payments: Payments::new(),
            peers: Peers::default(),
            delta_requests: deltas::DeltaRequests::default(),
        }
    }

    pub(super) const fn sends(&self) -> &Sends {
        &self.sends
    }

    pub(super) const fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn handle_report(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        mesh: &mut Mesh,
        tasks: &mut Tasks,
        report: Report,
    ) {
        match report {
            Report::Sent(ended) => {
                for EndedUpload { key, turn, sent } in ended {
                    if let Some(counted) = self.sends.end(key, turn) {
                        mesh.use_link(now, &key.to);
                        self.handle_sent(now, tracker, tasks, key, sent, counted);
                    }
                }
            }
            Report::Paid(paid) => self.handle_paid(now, tracker, tasks, paid),
            Report::Admitted(received) => self.admit_when_paid(now, tracker, tasks, received),
            Report::Decoded(received) => self.handle_block(now, tracker, tasks, received),
            Report::StillFlowing { from, header } => {
                tracker.handle_flow(now, &from, &header.task, header.block);
            }
            Report::Damaged { task, block } => tasks.handle_damaged(now, tracker, task, block),
        }
    }
}
