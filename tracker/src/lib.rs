//! Download scheduling: tasks, pieces and blocks, coordinators and leases, and the block exchange between peers.
//!
//! The crate does no I/O and uses no clock or system randomness. Its state machines take inputs and the current time
//! through `handle_*` and return effects through `poll_output`. Equal seeds and inputs give equal outputs, so the
//! simulator runs the production code.

mod announcements;
mod back_to_source;
#[doc(hidden)]
pub mod compact;
mod context;
mod coordinator;
#[doc(hidden)]
pub mod eviction;
mod file;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod inventory;
mod load;
mod local;
mod output;
mod peers;
mod protocol;
mod registration;
mod rng;
mod session;
mod small_files;
mod source_read;
pub mod source_retries;
mod task;
mod tracker;
mod wait_reason;
pub mod wire;

#[doc(hidden)]
pub use back_to_source::budget::BackToSourceReason;
#[doc(hidden)]
pub use back_to_source::races::RaceMessage;
pub use file::block_set::BlockSet;
pub use file::digest_ledger::{Verify, verify_signature};
pub use file::ids::{
    BlockDigest, BlockIndex, Digest, DigestTag, ParseDigestError, PieceIndex, Selector, TaskId,
    TaskPrefix, VersionId, canonical_query,
};
pub use file::layout::{
    Layout, MAX_BLOCK_BYTES, MAX_BLOCKS, MAX_PIECE_BYTES, MAX_SMALL_FILE_BYTES, MIN_BLOCK_BYTES,
};
#[doc(hidden)]
pub use file::memory_window::PeerAvailability;
pub use file::meta::{Freshness, MAX_VALIDATOR_BYTES, Meta, SourceFailure, SourceHead, Validators};
pub use file::signed_url::Signature;
pub use file::version_rule::{Need, Ruling};
pub use file::wanted_ranges::Part;
pub use load::priority::Priority;
pub use local::{
    Config, Footprint, LinkState, LocalTracker, MemberChange, PROBATION, TaskView, Violation,
};
pub use output::{BlameReason, Output, ReadPlan, TaskEvent, TaskFailure, Verdict};
pub use peers::membership::best_coordinators;
pub use protocol::block_set_encoding::Holds;
pub use protocol::confirmation::Confirmation;
pub use protocol::gossip_events::Progress;
pub use protocol::message::{
    AskDigests, Batches, Border, Cancel, CoordinatorProbe, CoordinatorState, Decline,
    DeclineReason, Extent, Have, Hello, Inventory, Lease, LeaseEnd, LeaseReport, MAX_BATCH_DIGESTS,
    MAX_BORDER_PEERS, MAX_PEERS_NAMED, Message, Outcome, PeerRef, ReadDetail, Register, Registered,
    SignedBatch, TableCopy, UploadOffer, Want,
};
pub use protocol::rate_limit::{DiskLimit, RateLimit};
pub use rng::Rng;
pub use small_files::{FileMessage, WHOLE_FILE};
pub use task::DownloadRequest;
pub use tracker::{PiecePull, PieceReport, Tracker};
pub use wait_reason::WaitReason;

// The names of the first release.
pub use self::{
    CoordinatorProbe as HomeProbe, CoordinatorState as HomeState, DownloadRequest as Wish,
    UploadOffer as Grant, Verdict as Arrival, best_coordinators as best_homes,
};
