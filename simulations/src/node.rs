//! A simulated host: a node's state machines, with models of its store and source reads.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_gossip::{Gossip, Member, Now, PeerId};
use dfnode_tracker::{BlockIndex, LocalTracker};
use ed25519_dalek::SigningKey;

use crate::bandwidth_sharing::FlowId;

/// Models a block's bytes by their source revision and whether a liar corrupted them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ModelBytes {
    pub(crate) revision: u64,
    pub(crate) genuine: bool,
}

/// A source read in progress.
#[derive(Debug)]
pub(crate) struct SourceRead {
    /// The block that comes next.
    pub(crate) next: u32,
    /// The first block that is wanted: a source without ranges sends those before it too.
    pub(crate) from: u32,
    pub(crate) end: u32,
    /// The source revision that the response serves.
    pub(crate) revision: u64,
    pub(crate) flow: Option<FlowId>,
}

/// The result of a node's download.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DownloadEnd {
    Complete { at: u64 },
    Failed { at: u64, why: String },
}

#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct SimNode {
    pub(crate) member: Member,
    pub(crate) key: SigningKey,
    pub(crate) tracker: LocalTracker,
    pub(crate) gossip: Option<Gossip>,
    pub(crate) alive: bool,
    pub(crate) liar: bool,
    /// Whether any node has isolated it.
    pub(crate) isolated: bool,
    pub(crate) slow: bool,
    /// Whether the source has stalled for this node.
    pub(crate) is_cut_off: bool,
    pub(crate) started: Option<u64>,
    pub(crate) end: Option<DownloadEnd>,
    pub(crate) reads: BTreeMap<u64, SourceRead>,
    pub(crate) sending: BTreeMap<(PeerId, BlockIndex), FlowId>,
    /// Blocks that are arriving: their senders, by flow.
    pub(crate) receiving: BTreeMap<FlowId, (PeerId, BlockIndex)>,
    /// Blocks that the tracker accepted.
    pub(crate) kept: BTreeMap<BlockIndex, ModelBytes>,
    pub(crate) links: BTreeSet<PeerId>,
    pub(crate) dialling: BTreeSet<PeerId>,
    pub(crate) timer: Option<u64>,
    pub(crate) source_bytes: u64,
    pub(crate) source_requests: u64,
    pub(crate) control_bytes: u64,
    pub(crate) gossip_bytes: u64,
}

impl SimNode {
    /// The earliest deadline of its machines.
    pub(crate) fn deadline(&self) -> Option<Now> {
        let gossip = self.gossip.as_ref().and_then(Gossip::poll_timeout);
        [self.tracker.poll_timeout(), gossip]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether the node is alive and its download has not ended.
    pub(crate) const fn is_waited_for(&self) -> bool {
        self.alive && self.end.is_none()
    }
}
