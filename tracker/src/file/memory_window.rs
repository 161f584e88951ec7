//! The blocks that a node holds only in memory, because it cannot store their file.

use std::collections::BTreeMap;

use dfnode_gossip::{Now, PeerId};

use crate::file::block_set::BlockSet;

/// Whether peers will supply a block of a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerAvailability {
    /// A neighbour has it, or is downloading the file.
    Near,
    /// The task has no window, so its ordinary download fetches the block.
    Certain,
    /// That is not known yet.
    Unknown,
    /// The coordinator knows nobody who has it or reads it.
    Absent,
}

#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The blocks to fetch.
    pub(crate) wanted: BlockSet,
    /// The held blocks that are only in memory.
    pub(crate) in_memory: BlockSet,
    /// The blocks whose lease this node has returned.
    pub(crate) declined: BlockSet,
    /// Those that it was then asked to read again, because no other host has taken them.
    pub(crate) unread: BlockSet,
    /// The blocks whose digests the store has.
    pub(crate) digests_stored: BlockSet,
    pub(crate) companions: Vec<PeerId>,
    /// The wanted blocks that companions take from the holders.
    pub(crate) of_companions: BlockSet,
    /// The neighbours that have kept this node waiting, and until when they are no companions.
    pub(crate) laggards: BTreeMap<PeerId, Now>,
    pub(crate) idle_count: u32,
    pub(crate) hello_due: Option<Now>,
}
