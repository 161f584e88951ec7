//! The tracker's outputs: effects for the driver and events for local callers.

use std::ops::Range;

use bytes::Bytes;
use dfnode_gossip::{EventKind, PeerId, Subject};

use crate::file::ids::{BlockIndex, TaskId, VersionId};
use crate::file::meta::{Meta, SourceFailure};
use crate::protocol::message::{Lease, Message, PeerRef, SignedBatch};

/// An effect for the driver to perform. Outputs must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "outputs are few at a time; boxing messages would cost an allocation each"
)]
pub enum Output {
    /// Send a message: over the link if one is up, else sealed in a packet unless it needs a link.
    Send {
        /// The receiver.
        to: PeerId,
        /// The message.
        message: Message,
    },
    /// Open a link to this peer and report the result.
    Connect {
        /// The peer to dial.
        peer: PeerRef,
    },
    /// Read the source under this lease.
    ReadSource {
        /// The task.
        task: TaskId,
        /// The lease to read under.
        lease: Lease,
    },
    /// Stop a read.
    StopSource {
        /// The task.
        task: TaskId,
        /// The lease's id.
        lease: u64,
    },
    /// Upload a block on its own stream and report the result.
    SendBlock {
        /// The receiver.
        to: PeerId,
        /// The task.
        task: TaskId,
        /// The version.
        version: VersionId,
        /// The block.
        block: BlockIndex,
    },
    /// The receiver no longer wants this block.
    StopSend {
        /// The receiver.
        to: PeerId,
        /// The task.
        task: TaskId,
        /// The block.
        block: BlockIndex,
    },
    /// This node no longer wants a block that is arriving.
    StopReceive {
        /// The sender.
        from: PeerId,
        /// The task.
        task: TaskId,
        /// The block.
        block: BlockIndex,
    },
    /// Store these digests with the task, so that it can be served after a restart.
    KeepBatch {
        /// The task.
        task: TaskId,
        /// The digests.
        batch: SignedBatch,
    },
    /// Sign with the node's key and hand the signature back.
    Sign {
        /// The request id, echoed in the response.
        request: u64,
        /// The bytes to sign.
        bytes: Vec<u8>,
    },
    /// Publish a gossip event.
    Publish {
        /// The task, or the accused peer.
        subject: Subject,
        /// The event kind.
        kind: EventKind,
        /// The event body.
        body: Bytes,
    },
    /// Withdraw a gossip event, if it was published.
    Withdraw {
        /// The task, or the accused peer.
        subject: Subject,
        /// The event kind.
        kind: EventKind,
    },
    /// Notify local callers and the store.
    Task {
        /// The task.
        task: TaskId,
        /// The event.
        event: TaskEvent,
    },
    /// Isolate this peer until its probation.
    Blame {
        /// The peer.
        peer: PeerId,
        /// The reason.
        reason: BlameReason,
    },
}

/// What to do with a reported block. Act on it before polling outputs, which assume that a good block is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The block belongs to this version. Store it and make it readable.
    Good(VersionId),
    /// Discard the block: it is not needed, for example a duplicate or one of another version.
    Useless,
    /// Discard the block: it does not match its signed digest.
    Altered,
}

/// A change in a task's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskEvent {
    /// The version is known, or its length became known: reserve its file. Repeated when the
    /// [ruling](crate::LocalTracker::ruling) may have changed for some callers, but not for the newest.
    Meta(Meta),
    /// The source has a newer version. All blocks of the old one are invalid.
    Restarted,
    /// No caller waits for a [ruling](crate::LocalTracker::ruling) any more. Blocks may still be missing.
    Current,
    /// Every block is here and verified.
    Complete,
    /// The download failed.
    Failed(TaskFailure),
    /// No coordinator answers, and this node reads the source as if it were the only one.
    Alone,
    /// This node has a coordinator again.
    NotAlone,
}

/// Why a download failed on this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    /// The source failed and no peer has what is missing.
    #[error("{0}")]
    Source(SourceFailure),
    /// The bytes that the source has do not match the digest that the caller named.
    #[error("the content at the source does not match the digest asked for")]
    WrongDigest,
    /// The source changed more often than a download could follow.
    #[error("the content keeps changing at the source")]
    KeepsChanging,
    /// Reading the source is not allowed here, and no peer has the task.
    #[error("no peer has this and reading the source is not allowed")]
    NoSource,
}

/// Why a peer is isolated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlameReason {
    /// It sent a block whose bytes do not match the signed digest.
    AlteredBytes,
    /// It signed a digest that does not match the source's bytes.
    FalseDigest,
    /// It broke the protocol.
    Violation,
    /// Several members accuse it.
    Accused,
}

impl BlameReason {
    /// The reason as shown by `dfnode peers`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AlteredBytes => "sent altered bytes",
            Self::FalseDigest => "signed a false digest",
            Self::Violation => "broke the protocol",
            Self::Accused => "accused by several members",
        }
    }
}

/// The blocks that a source read must deliver, determined from its response head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadPlan {
    /// The version and its layout.
    pub meta: Meta,
    /// The blocks to report, lowest first. Ends at `u32::MAX` for a stream of unknown length.
    pub run: Range<u32>,
}
