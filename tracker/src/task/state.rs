//! The plain data that a task keeps about its claim, its request for a small file and its losses.

use dfnode_gossip::{Now, PeerId};

use crate::blocks::BlockSet;
use crate::message::PeerRef;

/// The state of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The coordinator has not answered.
    Asked,
    /// This node holds the probe with this id. The read starts when the claim ends.
    Granted(u64),
    Refused,
}

/// A pending request for the whole file.
#[derive(Debug)]
pub(super) struct FileRequest {
    pub(super) holder: PeerId,
    pub(super) sent: Now,
    pub(super) due: Now,
    /// The neighbours for a session, if the request fails.
    pub(super) peers: Vec<PeerRef>,
}

/// The state of loss detection and unleased reads.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) looked: Option<Now>,
    pub(super) holes: BlockSet,
    /// Whether the coordinator is to be told that blocks are missing.
    pub(super) should_report: bool,
    /// When to start reading without a lease. Set while no reachable peer has a missing block.
    pub(super) cut_off: Option<Now>,
    /// A later such time, which holds whether or not the listed peers are reachable.
    pub(super) unoffered: Option<Now>,
    /// Since when a caller that may not read the source has waited for the next block.
    pub(super) stranded: Option<Now>,
    /// When the source may be asked again without a lease.
    pub(super) not_before: Option<Now>,
    /// The number of pieces in the last unleased read.
    pub(super) alone: u32,
}
