//! The task protocol's messages. See `wire` for the encoding and limits, and docs/internals/protocol.md for semantics.

mod session;

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::PeerId;
use serde::{Deserialize, Serialize};

pub use self::session::{
    AskDigests, Batches, Cancel, Decline, DeclineReason, Have, Hello, SignedBatch, UploadOffer,
    Want,
};
use crate::file::ids::{TaskId, TaskPrefix};
use crate::file::meta::{Meta, SourceFailure};
use crate::file::wanted_ranges::Part;
use crate::protocol::block_set_encoding::Holds;

/// Maximum number of peers in a coordinator's response.
pub const MAX_PEERS_NAMED: usize = 8;
/// Maximum length of each peer list in a [`Border`].
pub const MAX_BORDER_PEERS: usize = 16;
/// Maximum number of digests in a signed batch.
pub const MAX_BATCH_DIGESTS: usize = 256;

/// A message between two nodes.
///
/// The variants from `Register` to `InventoryNoted` may be duplicated, delayed or lost, and are retried after a
/// timeout. The others need a link, which delivers them in order or fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A node tells a coordinator that it wants or holds a task.
    Register(Register),
    /// The coordinator's response, or an unsolicited update for a registrant.
    Registered(Registered),
    /// A reader reports the progress of its lease to the coordinator.
    LeaseReport(LeaseReport),
    /// A registrant no longer wants nor holds the task.
    Leave(TaskId),
    /// A coordinator asks another rank for its table.
    CoordinatorProbe(CoordinatorProbe),
    /// The other rank's answer, or rank 1's copy to rank 2.
    CoordinatorState(CoordinatorState),
    /// A coordinator tells a registrant about its zone's gateways. Sent only if registrants span several zones.
    Border(Border),
    /// A reader sends additional fields for a lease report.
    ReadDetail(ReadDetail),
    /// A holder lists its complete, idle files.
    Inventory(Inventory),
    /// The coordinator acknowledges the inventory with this request id.
    InventoryNoted(u64),
    /// Opens a session on a link. Sent again when the sender's version changes.
    Hello(Hello),
    /// Digests for blocks that are or will be offered.
    Batches(Batches),
    /// The sender has new blocks.
    Have(Have),
    /// The sender offers to upload one block.
    Offer(UploadOffer),
    /// The sender accepts an offer and requests a block.
    Want(Want),
    /// The sender declines an offer.
    Decline(Decline),
    /// The sender declined an offer earlier and can accept one now.
    Room(TaskId),
    /// The requester no longer needs the block, or the holder's offer has expired. The block may be requested again.
    Cancel(Cancel),
    /// The sender cannot provide the requested block.
    Refuse(Cancel),
    /// The sender ends its session for this task on this link.
    Bye(TaskId),
    /// The sender requests the digests of these blocks.
    AskDigests(AskDigests),
}

/// See [`Message::Register`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    /// The task.
    pub task: TaskId,
    /// The request id, echoed in the response.
    pub request: u64,
    /// The version that the registrant knows.
    pub meta: Option<Meta>,
    /// The blocks that it holds of that version.
    pub holds: Holds,
    /// The blocks that its neighbours hold, so that a new coordinator does not lease them again.
    pub nearby: Holds,
    /// Whether it still wants blocks.
    pub wants: bool,
    /// Whether it may and can read the source.
    pub can_read: bool,
    /// Leases that it is reading under, so that a successor learns of them.
    pub leases: Vec<Lease>,
    /// The oldest validation that its caller accepts, milliseconds.
    pub max_age_ms: u64,
    /// How long ago the version was known to be current at the source, milliseconds.
    pub validated_ms: u64,
    /// Whether it wants blocks and has got none for a while.
    pub stalled: bool,
    /// Where to reach the registrant, for neighbours that do not know it yet.
    pub addr: Option<SocketAddr>,
    /// The parts that its callers want; empty for the whole file. It reads only blocks that overlap a part.
    pub parts: Vec<Part>,
}

/// See [`Message::Inventory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The request id, echoed in the response.
    pub request: u64,
    /// The prefixes of the files' task ids.
    pub files: Vec<TaskPrefix>,
}

/// See [`Message::Registered`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    /// The task.
    pub task: TaskId,
    /// The id of the request, or 0 for an unsolicited update.
    pub request: u64,
    /// The result.
    pub outcome: Outcome,
}

/// A coordinator's response or update to a registrant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "outcomes are short-lived, and the large variant is the common one"
)]
pub enum Outcome {
    /// The registration is accepted.
    Welcome {
        /// Peers to exchange blocks with.
        peers: Vec<PeerRef>,
        /// The version being shared, once a reader learnt it.
        meta: Option<Meta>,
        /// An extent of the source to read now.
        lease: Option<Lease>,
        /// Whether to announce the task by gossip.
        announce: bool,
        /// The number of active leases; at least one while a block that the registrant wants is unread. A reader uses
        /// it to reserve bandwidth for its own read.
        readers: u32,
    },
    /// Another node is the coordinator now.
    Redirect {
        /// The new coordinator.
        coordinator: PeerId,
    },
    /// The coordinator cannot grant yet (it is new, or asks the other ranks first): keep waiting.
    NotYet,
    /// The task has failed because no reader can read the source.
    Failed {
        /// The reason.
        failure: SourceFailure,
    },
    /// A liveness check: the registrant must register again immediately and report its blocks.
    Report,
    /// The lease is revoked, and the reader must stop.
    LeaseGone {
        /// The lease id.
        lease: u64,
    },
    /// The coordinator has no room for a further task or registrant.
    Busy,
}

/// A peer and one way to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRef {
    /// The peer.
    pub peer: PeerId,
    /// Its address, if the coordinator knows one.
    pub addr: Option<SocketAddr>,
}

/// A temporary permission to read part of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Chosen at random by the coordinator.
    pub id: u64,
    /// The part to read.
    pub extent: Extent,
}

/// The part of the source that a lease covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    /// The first read: the first piece, from which length and validators are learnt.
    Probe,
    /// Blocks of a known version.
    Blocks {
        /// The version, validators and layout.
        meta: Meta,
        /// The blocks to read.
        run: Range<u32>,
    },
    /// A conditional request: is this version still current?
    Validate {
        /// The version held by the cluster.
        meta: Meta,
    },
}

/// The `unspread` value of a reader whose link is much slower than others'. It gets no lease while another node can
/// read.
pub(crate) const NEVER_SPREADS: u32 = u32::MAX;

/// See [`Message::LeaseReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// The task.
    pub task: TaskId,
    /// The lease.
    pub lease: u64,
    /// Every block of the extent below this one is read, verified and held by a neighbour, if there are neighbours. A
    /// finished read is reported repeatedly until this covers the whole extent.
    pub read_to: u32,
    /// Bytes received so far, verified or not. Shows progress within a block.
    pub bytes: u64,
    /// The metadata that the probe found.
    pub meta: Option<Meta>,
    /// Blocks of this reader that no neighbour has yet: above an extent's worth it gets no further lease.
    /// `u32::MAX` if its link is much slower than those of others.
    pub unspread: u32,
    /// Set in the last report.
    pub end: Option<LeaseEnd>,
}

/// How a lease ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseEnd {
    /// The extent is read, or the version is confirmed.
    Done,
    /// The read failed.
    Failed(SourceFailure),
    /// The reader gives the rest back (its caller left).
    Returned,
}

/// See [`Message::ReadDetail`]. Sent before the lease report that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadDetail {
    /// The task.
    pub task: TaskId,
    /// The lease.
    pub lease: u64,
    /// Every block of the extent below this one has been read. [`LeaseReport::read_to`] also waits until a neighbour
    /// has them.
    pub done_to: u32,
    /// The remaining freshness lifetime in milliseconds, if the source has just named the version. Zero for `no-cache`,
    /// and `u64::MAX` if the source specified none.
    pub fresh_for_ms: Option<u64>,
}

/// See [`Message::CoordinatorProbe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorProbe {
    /// The task.
    pub task: TaskId,
    /// The request id, echoed in the response.
    pub request: u64,
}

/// See [`Message::CoordinatorState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorState {
    /// The task.
    pub task: TaskId,
    /// The probe that this answers; 0 for a copy.
    pub request: u64,
    /// The sender's table, if it has one.
    pub table: Option<TableCopy>,
}

/// A coordinator's soft state, as far as a successor needs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableCopy {
    /// The version being read.
    pub meta: Option<Meta>,
    /// Blocks that no lease covers yet.
    pub unread: Holds,
    /// The outstanding leases, each with its holder and its first unread block.
    pub leases: Vec<(PeerId, Lease, u32)>,
    /// How long ago the version was known to be current, milliseconds.
    pub validated_ms: u64,
}

/// See [`Message::Border`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Border {
    /// The task.
    pub task: TaskId,
    /// The gateways of the receiver's zone, including the receiver. Empty if the receiver is not a gateway.
    pub gateways: Vec<PeerRef>,
    /// Peers in other zones to exchange blocks with.
    pub outside: Vec<PeerRef>,
}

/// Converts a duration to milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Message {
    /// The name of the message kind, for statistics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Registered(_) => "registered",
            Self::LeaseReport(_) => "lease report",
            Self::Leave(_) => "leave",
            Self::CoordinatorProbe(_) => "coordinator probe",
            Self::CoordinatorState(_) => "coordinator state",
            Self::Border(_) => "border",
            Self::ReadDetail(_) => "read detail",
            Self::Inventory(_) => "inventory",
            Self::InventoryNoted(_) => "inventory noted",
            Self::Hello(_) => "hello",
            Self::Batches(_) => "batches",
            Self::Have(_) => "have",
            Self::Offer(_) => "offer",
            Self::Want(_) => "want",
            Self::Decline(_) => "decline",
            Self::Room(_) => "room",
            Self::Cancel(_) => "cancel",
            Self::Refuse(_) => "refuse",
            Self::Bye(_) => "bye",
            Self::AskDigests(_) => "ask digests",
        }
    }

    /// The task that the message is about, if it is about one.
    pub const fn task(&self) -> Option<TaskId> {
        Some(match self {
            Self::Register(m) => m.task,
            Self::Registered(m) => m.task,
            Self::LeaseReport(m) => m.task,
            Self::CoordinatorProbe(m) => m.task,
            Self::CoordinatorState(m) => m.task,
            Self::Border(m) => m.task,
            Self::ReadDetail(m) => m.task,
            Self::Hello(m) => m.task,
            Self::Batches(m) => m.task,
            Self::Have(m) => m.task,
            Self::Offer(m) => m.task,
            Self::Want(m) => m.task,
            Self::Decline(m) => m.task,
            Self::Cancel(m) | Self::Refuse(m) => m.task,
            Self::AskDigests(m) => m.task,
            Self::Leave(task) | Self::Room(task) | Self::Bye(task) => *task,
            Self::Inventory(_) | Self::InventoryNoted(_) => return None,
        })
    }

    /// Whether the message can be sent only over a link. It is lost if the link fails.
    pub const fn needs_link(&self) -> bool {
        match self {
            Self::Register(_)
            | Self::Registered(_)
            | Self::LeaseReport(_)
            | Self::Leave(_)
            | Self::CoordinatorProbe(_)
            | Self::CoordinatorState(_)
            | Self::Border(_)
            | Self::ReadDetail(_)
            | Self::Inventory(_)
            | Self::InventoryNoted(_) => false,
            Self::Hello(_)
            | Self::Batches(_)
            | Self::Have(_)
            | Self::Offer(_)
            | Self::Want(_)
            | Self::Decline(_)
            | Self::Room(_)
            | Self::Cancel(_)
            | Self::Refuse(_)
            | Self::Bye(_)
            | Self::AskDigests(_) => true,
        }
    }
}
