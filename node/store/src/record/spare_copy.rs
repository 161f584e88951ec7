//! The record of a spare copy. Releases that do not know it ignore its table.

use dfnode_tracker::wire;
use serde::{Deserialize, Serialize};

use super::{Kind, Record, Unreadable, decode};

/// Says that peers have supplied a task, so that it is evicted sooner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpareCopyRecord {
    /// The file's generation. It exposes a record that an older release has left behind.
    pub(crate) generation: u64,
    /// How often this host has used the file.
    pub(crate) uses: u8,
}

impl Record for SpareCopyRecord {
    const KIND: Kind = Kind::SpareCopy;

    fn body(&self) -> Vec<u8> {
        wire::encode_body(self)
    }

    fn from_body(_version: u8, body: &[u8]) -> Result<Self, Unreadable> {
        decode(body)
    }
}
