//! The blocks that the source has sent while the store decides about their room.

use std::collections::BTreeMap;

use bytes::Bytes;
use dfnode_tracker::{BlockIndex, BlockSet, VersionId};

/// A window takes at most this much from before it opened, and as much from the rest of a read. Any piece is shorter. A longer
/// read would compete with the hosts that take over its lease.
pub(super) const MAX_ADOPTED_BYTES: u64 = 16 * 1024 * 1024;

/// One task's blocks. The store has the same buffers, but drops them if it refuses.
pub(in crate::driver) struct EarlyBlocks {
    pub(super) version: VersionId,
    pub(super) blocks: BTreeMap<BlockIndex, Bytes>,
    bytes: u64,
    /// Those that came after the refusal. The tracker still counts them.
    pub(super) rejected: BlockSet,
}

impl EarlyBlocks {
    pub(super) fn new(version: VersionId) -> Self {
        Self {
            version,
            blocks: BTreeMap::new(),
            bytes: 0,
            rejected: BlockSet::new(),
        }
    }

    /// Adds a block of the task's current `version`. Returns `None` if there are too many.
    pub(super) fn keep(
        &mut self,
        version: VersionId,
        block: BlockIndex,
        bytes: &Bytes,
    ) -> Option<&mut Self> {
        if self.version != version {
            *self = Self::new(version);
        }
        self.bytes += bytes.len() as u64;
        if self.bytes > MAX_ADOPTED_BYTES {
            return None;
        }
        self.blocks.insert(block, bytes.clone());
        Some(self)
    }
}
