//! Remembers where each block of a task came from.

use std::collections::BTreeMap;

use dfnode_gossip::PeerId;
use dfnode_tracker::BlockIndex;

/// The suppliers of one version's blocks.
#[derive(Default)]
pub(super) struct Suppliers {
    /// The number of each peer, in the order of their first blocks.
    pub(super) peers: BTreeMap<PeerId, usize>,
    /// The number of each block's peer, or `None` for the source.
    pub(super) by_block: BTreeMap<BlockIndex, Option<usize>>,
}

impl Suppliers {
    /// Records a block. Returns whether it is the first from a peer.
    pub(super) fn add(&mut self, block: BlockIndex, sender: Option<PeerId>) -> bool {
        let known = self.peers.len();
        let number = sender.map(|peer| *self.peers.entry(peer).or_insert(known));
        self.by_block.insert(block, number);
        self.peers.len() > known
    }

    pub(super) fn count_peers(&self) -> usize {
        self.peers.len()
    }
}
