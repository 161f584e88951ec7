//! The record of partial blocks. Releases that do not know it ignore its table.

use dfnode_tracker::{BlockIndex, wire};
use serde::{Deserialize, Serialize};

use super::{Kind, Record, Unreadable, decode};

/// The blocks of a task whose beginning is in its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialBlocksRecord {
    /// The file's generation. It exposes a stale record, because older releases replace a task without updating this
    /// table.
    pub(crate) generation: u64,
    pub(crate) blocks: Vec<PartialBlock>,
}

/// How much of a block is in the file, from the block's start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialBlock {
    pub(crate) block: u32,
    pub(crate) bytes: u32,
    /// BLAKE3 of these bytes. They may reach the disk later than the record, or never.
    pub(crate) hash: [u8; 32],
}

impl PartialBlock {
    pub(crate) fn of(block: BlockIndex, bytes: &[u8]) -> Self {
        Self {
            block: block.0,
            bytes: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
            hash: *blake3::hash(bytes).as_bytes(),
        }
    }
}

impl Record for PartialBlocksRecord {
    const KIND: Kind = Kind::Begun;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(self)
    }

    fn from_body(_version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        decode(body)
    }
}
