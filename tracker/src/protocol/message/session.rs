//! The bodies of the messages between neighbours.

use std::ops::Range;

use dfnode_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::file::ids::{BlockDigest, BlockIndex, DigestTag, TaskId, VersionId};
use crate::file::meta::Meta;
use crate::protocol::block_set_encoding::Holds;

/// See [`Message::Hello`](super::Message::Hello).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The task.
    pub task: TaskId,
    /// The version that the sender holds or wants, once it knows one.
    pub meta: Option<Meta>,
    /// The blocks that it holds.
    pub holds: Holds,
    /// Whether it wants the rest.
    pub wants: bool,
    /// Milliseconds since its download started. Progress is measured from each node's own start.
    pub age_ms: u64,
}

/// See [`Message::Batches`](super::Message::Batches).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batches {
    /// The task.
    pub task: TaskId,
    /// Signed digests.
    pub batches: Vec<SignedBatch>,
}

/// Digests of consecutive blocks, signed by the node that read them from the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedBatch {
    /// The version.
    pub version: VersionId,
    /// The node that read the blocks.
    pub signer: PeerId,
    /// The first block.
    pub first: BlockIndex,
    /// One digest for each block from there on.
    pub digests: Vec<BlockDigest>,
    /// Ed25519 over [`SignedBatch::signing_bytes`], 64 bytes.
    pub signature: Vec<u8>,
}

/// See [`Message::AskDigests`](super::Message::AskDigests).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskDigests {
    /// The task.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
    /// The blocks, lowest first.
    pub runs: Vec<Range<u32>>,
}

/// See [`Message::Have`](super::Message::Have).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Have {
    /// The task.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
    /// The blocks gained since the last `Hello` or `Have`.
    pub runs: Vec<Range<u32>>,
    /// The length of a stream, once it has ended.
    pub length: Option<u64>,
    /// Whether the sender still wants blocks.
    pub wants: bool,
}

/// See [`Message::Offer`](super::Message::Offer).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadOffer {
    /// The task.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
    /// The offer id, chosen by the sender.
    pub grant: u32,
    /// Rare blocks that the sender prefers to upload.
    pub suggest: Vec<BlockIndex>,
}

/// See [`Message::Want`](super::Message::Want).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Want {
    /// The task.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
    /// The id of the accepted offer.
    pub grant: u32,
    /// The block to send.
    pub block: BlockIndex,
    /// A prefix of the expected digest. A holder with a different digest refuses the request, so that it is not blamed
    /// for altering the block.
    pub digest: DigestTag,
}

/// See [`Message::Decline`](super::Message::Decline).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decline {
    /// The task.
    pub task: TaskId,
    /// The offer that this declines.
    pub grant: u32,
    /// The reason.
    pub reason: DeclineReason,
}

/// Why an offer was declined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeclineReason {
    /// The offerer has no block that can be requested now. [`Message::Room`](super::Message::Room) follows if that changes.
    Nothing,
    /// All download slots are in use. [`Message::Room`](super::Message::Room) follows.
    Full,
}

/// See [`Message::Cancel`](super::Message::Cancel) and [`Message::Refuse`](super::Message::Refuse).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// The task.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
    /// The block.
    pub block: BlockIndex,
}

impl SignedBatch {
    /// The bytes that the signature covers.
    ///
    /// They include the task, because two tasks with different content can share a version id, for example through
    /// equal `ETag` values.
    pub fn signing_bytes(
        task: &TaskId,
        version: &VersionId,
        first: BlockIndex,
        digests: &[BlockDigest],
    ) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(96 + digests.len() * 32);
        bytes.extend_from_slice(b"dfnode 1 block digests\0");
        bytes.extend_from_slice(task.as_bytes());
        bytes.extend_from_slice(version.as_bytes());
        bytes.extend_from_slice(&first.0.to_le_bytes());
        for digest in digests {
            bytes.extend_from_slice(&digest.0);
        }
        bytes
    }

    /// The blocks that the batch covers.
    pub fn run(&self) -> Range<u32> {
        let count = u32::try_from(self.digests.len()).unwrap_or(u32::MAX);
        self.first.0..self.first.0.saturating_add(count)
    }
}
