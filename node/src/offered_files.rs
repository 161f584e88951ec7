//! The files that callers have offered, on their way from `ops/output_import.rs` to the driver.

use std::collections::BTreeSet;

use dfnode_api::get::{Fetch, Role};
use dfnode_store::outside::{DigestedFile, MatchedFile};
use dfnode_tracker::{Meta, TaskId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The limit on offered files that are being hashed. Further ones wait.
const MAX_HASHING: usize = 4;

/// What all offers of a node share.
pub(crate) struct OutputOffers {
    pub(crate) role: Role,
    pub(crate) hashing: Semaphore,
    /// The tasks for which an output is being verified.
    claimed: Mutex<BTreeSet<TaskId>>,
}

impl OutputOffers {
    pub(crate) const fn new(role: Role) -> Self {
        let hashing = Semaphore::const_new(MAX_HASHING);
        let claimed = Mutex::new(BTreeSet::new());
        Self {
            role,
            hashing,
            claimed,
        }
    }

    /// Returns `None` while another output is being verified for `task`.
    pub(crate) fn claim(&self, task: TaskId) -> Option<VerificationLock<'_>> {
        let is_first = self.claimed.lock().insert(task);
        is_first.then(|| VerificationLock(self, task))
    }
}

/// The right to verify an output for a task.
pub(crate) struct VerificationLock<'a>(&'a OutputOffers, TaskId);

impl Drop for VerificationLock<'_> {
    fn drop(&mut self) {
        self.0.claimed.lock().remove(&self.1);
    }
}

/// A verified file, for the driver.
pub(crate) struct VerifiedFile {
    pub(crate) request: Fetch,
    pub(crate) uid: u32,
    pub(crate) proof: Proof,
}

/// What shows that a file is right.
pub(crate) enum Proof {
    /// The source's digest of this version.
    Source(Meta, DigestedFile),
    /// The block digests of an earlier download.
    Earlier(MatchedFile),
}
