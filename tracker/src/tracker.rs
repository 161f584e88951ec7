//! The [`Tracker`] trait, modelled on Dragonfly's first API between a peer and its supernode.

use std::ops::Range;

use dfnode_gossip::{Now, PeerId};

use crate::file::ids::{BlockDigest, BlockIndex, PieceIndex, TaskId, VersionId};
use crate::output::{BlameReason, Verdict};
use crate::task::DownloadRequest;

/// The operations that a peer calls on its tracker, which runs in the same process.
pub trait Tracker {
    /// Registers a local caller for a task. Its events are emitted as [`crate::Output::Task`].
    fn register(&mut self, now: Now, task: TaskId, wish: DownloadRequest);
    /// Like [`register`](Self::register), for a caller that has waited since `came`, so that a confirmation from that time
    /// is recent enough. If the caller has [seen](DownloadRequest::seen) a version, it asked the source no earlier than that.
    ///
    /// The default treats the caller as new.
    fn register_waiting(&mut self, now: Now, task: TaskId, wish: DownloadRequest, came: Now) {
        let _ = came;
        self.register(now, task, wish);
    }
    /// Tells which block of which piece to pull next, and from which peer.
    ///
    /// It is the block that the tracker would request if that peer offered an upload now. The answer reserves nothing and
    /// sends nothing, so a driver need not ask: the tracker makes its requests itself. `None` means that no neighbour would
    /// be asked now, and is all that the default says.
    fn pull_piece(&mut self, now: Now, task: &TaskId) -> Option<PiecePull> {
        let _ = (now, task);
        None
    }
    /// Reports a block that was received from a peer and hashed.
    fn report_piece(&mut self, now: Now, report: PieceReport) -> Verdict;
    /// Reports that the last local caller left. The download stops, but held blocks are still served.
    fn service_down(&mut self, now: Now, task: &TaskId);
    /// Reports a misbehaving peer, which is then isolated.
    fn report_error(&mut self, now: Now, peer: PeerId, reason: BlameReason);
}

/// See [`Tracker::pull_piece`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PiecePull {
    /// The peer that holds the block.
    pub from: PeerId,
    /// The version.
    pub version: VersionId,
    /// The piece that contains the block.
    pub piece: PieceIndex,
    /// The block.
    pub block: BlockIndex,
    /// The block's bytes in the file.
    pub range: Range<u64>,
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
