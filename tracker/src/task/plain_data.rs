//! The plain data that a task keeps about its claim, its request for a small file, its losses, its pace and its events.

use std::collections::VecDeque;

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

use super::zone_judge::{Sample, ZoneRace};
use crate::file::block_set::BlockSet;
use crate::protocol::message::PeerRef;

/// The state of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimState {
    /// The coordinator has not answered.
    Asked,
    /// This node holds the probe with this id. The read starts when the claim ends.
    Granted(u64),
    Refused,
}

/// A pending request for the whole file.
#[derive(Debug)]
pub(super) struct SmallFileRequest {
    pub(super) holder: PeerId,
    pub(super) began: Now,
    /// Whether it has been sent. It waits for a link first.
    pub(super) is_sent: bool,
    /// When the holder was last known to be alive.
    pub(super) confirmed: Now,
    pub(super) due: Now,
    /// The neighbours for a session, if the request fails.
    pub(super) peers: Vec<PeerRef>,
}

/// The state of loss detection and unleased reads.
#[derive(Debug, Default)]
pub(super) struct LossDetection {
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

/// How fast a download gets its blocks. It exists while callers wait for a file of known length.
#[derive(Debug)]
pub(super) struct DownloadPace {
    /// When the callers began to wait.
    pub(super) began: Now,
    /// When the running measurement began, and the bytes that have arrived since, other than by a race.
    pub(super) sampled: Now,
    pub(super) bytes: u64,
    /// The bytes of all measurements, and how many of them deltas kept off the wire.
    pub(super) total_bytes: u64,
    pub(super) delta_saving: u64,
    /// The latest measurements, in bytes per second.
    pub(super) rates: VecDeque<u64>,
    /// When the source may be raced again after a failure.
    pub(super) not_before: Now,
    /// The latest read of a race, which may have ended.
    pub(super) race: Option<Race>,
    /// Present if that is a race against other zones.
    pub(super) for_zone: Option<ZoneRace>,
    /// The beginning of the running measurement of what other zones deliver.
    pub(super) behind: Option<Sample>,
}

/// One read of a [race](crate::back_to_source::races).
#[derive(Debug, Clone, Copy)]
pub(super) struct Race {
    pub(super) lease: u64,
    /// The bytes per second to beat.
    pub(super) rate: u64,
    /// The bytes of the race's earlier reads.
    pub(super) spent: u64,
    /// Whether the source had proven faster when the read began.
    pub(super) is_proven: bool,
    /// From this block on, the read is stopped if it is too slow.
    pub(super) judged_from: u32,
    /// When the response began, and how many bytes the host's races had read by then.
    pub(super) responded: Option<(Now, u64)>,
}

/// This node's part in a task's events.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct AnnouncementState {
    /// Whether the coordinator wants this node to announce the task.
    pub(super) is_announcer: bool,
    /// Whether this node's probe has brought the version.
    pub(super) is_first_reader: bool,
    /// The quarters of the last news, unless this node's part has changed since.
    pub(super) quarters: Option<u8>,
}

/// A download that no coordinator has welcomed yet.
#[derive(Debug)]
pub(super) struct UnregisteredDownload {
    pub(super) since: Now,
    pub(super) greeted: Vec<PeerId>,
}
