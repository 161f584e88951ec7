//! The [`Tracker`] trait, modelled on Dragonfly's first API between a peer and its supernode.

use dfnode_gossip::{Now, PeerId};

use crate::ids::{BlockDigest, BlockIndex, TaskId, VersionId};
use crate::output::{BlameReason, Verdict};
use crate::task::DownloadRequest;

/// The operations that a peer calls on its tracker, which runs in the same process.
///
/// Dragonfly's fifth operation, `PullPiece`, is internal to the session. The tracker chooses a block when a neighbour
/// offers an upload, because only then does it know which neighbour has a free slot.
pub trait Tracker {
    /// Registers a local caller for a task. Its events are emitted as [`crate::Output::Task`].
    fn register(&mut self, now: Now, task: TaskId, wish: DownloadRequest);
    /// Reports a block that was received from a peer and hashed.
    fn report_piece(&mut self, now: Now, report: PieceReport) -> Verdict;
    /// Reports that the last local caller left. The download stops, but held blocks are still served.
    fn service_down(&mut self, now: Now, task: &TaskId);
    /// Reports a misbehaving peer, which is then isolated.
    fn report_error(&mut self, now: Now, peer: PeerId, reason: BlameReason);
}

/// See [`Tracker::report_piece`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceReport {
    /// The sender.
    pub from: PeerId,
    /// The task.
    pub task: TaskId,
    /// The version that the sender named.
    pub version: VersionId,
    /// The block.
    pub block: BlockIndex,
    /// The digest of the received bytes.
    pub digest: BlockDigest,
}
