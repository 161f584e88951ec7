//! The files that callers have offered, on their way from `ops/outputs.rs` to the driver.

use dfnode_api::get::{Fetch, Role};
use dfnode_store::outside::{Matched, Whole};
use dfnode_tracker::Meta;
use tokio::sync::Semaphore;

/// The limit on offered files that are being hashed. Further ones wait.
const MAX_HASHING: usize = 4;

/// What all offers of a node share.
pub(crate) struct OutputOffers {
    pub(crate) role: Role,
    pub(crate) hashing: Semaphore,
}

impl OutputOffers {
    pub(crate) const fn new(role: Role) -> Self {
        let hashing = Semaphore::const_new(MAX_HASHING);
        Self { role, hashing }
    }
}

/// A verified file, for the driver.
pub(crate) struct Adoption {
    pub(crate) request: Fetch,
    pub(crate) uid: u32,
    pub(crate) proof: Proof,
}

/// What shows that a file is right.
pub(crate) enum Proof {
    /// The source's digest of this version.
    Source(Meta, Whole),
    /// The block digests of an earlier download.
    Earlier(Matched),
}
