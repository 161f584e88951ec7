//! Download scheduling: tasks, pieces and blocks, coordinators and leases, and the block exchange between peers.
//!
//! The crate does no I/O and uses no clock or system randomness. Its state machines take inputs and the current time
//! through `handle_*` and return effects through `poll_output`. Equal seeds and inputs give equal outputs, so the
//! simulator runs the production code.

mod announced;
mod blocks;
mod circle;
mod confirmation;
mod context;
mod coordinator;
mod detours;
mod events;
#[doc(hidden)]
pub mod eviction;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod holders;
mod holds;
mod ids;
mod inventory;
mod layout;
mod ledger;
mod local;
mod message;
mod meta;
mod outliers;
mod output;
#[doc(hidden)]
pub mod packed;
mod priority;
mod races;
mod rate_limit;
mod reads;
mod registration;
mod responses;
mod rng;
mod routes;
mod scope;
mod session;
mod signed_url;
mod slots;
mod small_files;
pub mod source_retries;
mod starts;
mod stretch;
mod task;
mod tracker;
mod version_rule;
mod view;
mod wait_reason;
mod window;
pub mod wire;

pub use blocks::BlockSet;
pub use confirmation::Confirmation;
#[doc(hidden)]
pub use detours::Detour;
pub use events::Progress;
pub use holds::Holds;
pub use ids::{
    BlockDigest, BlockIndex, Digest, DigestTag, ParseDigestError, PieceIndex, Selector, TaskId,
    TaskPrefix, VersionId, canonical_query,
};
pub use layout::{
    Layout, MAX_BLOCK_BYTES, MAX_BLOCKS, MAX_PIECE_BYTES, MAX_SMALL_FILE_BYTES, MIN_BLOCK_BYTES,
};
pub use ledger::{Verify, verify_signature};
pub use local::{
    Config, Footprint, LinkState, LocalTracker, MemberChange, PROBATION, TaskView, Violation,
};
pub use message::{
    AskDigests, Batches, Border, Cancel, CoordinatorProbe, CoordinatorState, Decline,
    DeclineReason, Extent, Have, Hello, Inventory, Lease, LeaseEnd, LeaseReport, MAX_BATCH_DIGESTS,
    MAX_BORDER_PEERS, MAX_PEERS_NAMED, Message, Outcome, PeerRef, ReadDetail, Register, Registered,
    SignedBatch, TableCopy, UploadOffer, Want,
};
pub use meta::{Freshness, MAX_VALIDATOR_BYTES, Meta, SourceFailure, SourceHead, Validators};
pub use output::{BlameReason, Output, ReadPlan, TaskEvent, TaskFailure, Verdict};
pub use priority::Priority;
#[doc(hidden)]
pub use races::RaceMessage;
pub use rate_limit::{DiskLimit, RateLimit};
pub use rng::Rng;
pub use scope::Part;
pub use signed_url::Signature;
pub use small_files::{FileMessage, WHOLE_FILE};
pub use task::DownloadRequest;
pub use tracker::{PiecePull, PieceReport, Tracker};
pub use version_rule::{Need, Ruling};
pub use view::best_coordinators;
pub use wait_reason::WaitReason;
#[doc(hidden)]
pub use window::Availability;

// The names of the first release.
pub use self::{
    CoordinatorProbe as HomeProbe, CoordinatorState as HomeState, DownloadRequest as Wish,
    UploadOffer as Grant, Verdict as Arrival, best_coordinators as best_homes,
};
