//! The state of a task that the loop publishes to its callers' sessions.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;

use dfnode_api::get::GetError;
use dfnode_store::Progress;
use dfnode_tracker::{Digest, Meta, VersionId};
use tokio::sync::watch;

/// The state shared by all callers of a task.
#[derive(Debug, Clone, Default)]
pub(in crate::driver) struct TaskState {
    /// Counts restarts. A change invalidates all earlier progress.
    pub(in crate::driver) attempt: u64,
    /// The version and its file, once both are available.
    pub(in crate::driver) ready: Option<ReadableVersion>,
    /// The version, while it has a window instead of a file.
    pub(in crate::driver) streamed: Option<Box<Meta>>,
    /// Counts how often the task was found complete and current.
    pub(in crate::driver) completions: u64,
    /// The attempt that last completed, unless it has been damaged since.
    pub(in crate::driver) completed: Option<u64>,
    /// The whole-file digests computed so far.
    pub(in crate::driver) digests: Vec<Digest>,
    /// Counts failures.
    pub(in crate::driver) failures: u64,
    /// The last failure.
    pub(in crate::driver) failure: Option<GetError>,
    /// For content by digest, the authorities that the last failure is known to concern, each by its version.
    pub(in crate::driver) failed_authorities: BTreeSet<VersionId>,
    /// The file's length (0 if unknown), if the last failure was caused by local storage.
    pub(in crate::driver) space_needed: Option<u64>,
    /// Whether the source's responses were inconsistent, in which case a plain GET may still work.
    pub(in crate::driver) is_contradicted: bool,
    /// Bytes received from peers in this attempt.
    pub(in crate::driver) from_peers: u64,
    /// Of those, the bytes that compression and deltas kept off the wire.
    pub(in crate::driver) saved: u64,
    /// Bytes read from the source in this attempt.
    pub(in crate::driver) from_source: u64,
    /// Of those, the bytes that a parent cluster has supplied.
    pub(in crate::driver) from_parent: u64,
    /// Number of peers that supplied blocks.
    pub(in crate::driver) peers: u32,
}

impl TaskState {
    /// Records a failure on this host, which has cost `meta` its file.
    pub(super) fn fail(&mut self, error: GetError, meta: Option<&Meta>, space_needed: Option<u64>) {
        self.failed_authorities = meta.iter().map(|meta| meta.version).collect();
        self.ready = None;
        self.failures += 1;
        self.failure = Some(error);
        self.space_needed = space_needed;
        self.is_contradicted = false;
    }
}

/// A version that can be read.
#[derive(Debug, Clone)]
pub(in crate::driver) struct ReadableVersion {
    pub(in crate::driver) meta: Meta,
    pub(in crate::driver) file: Arc<File>,
    pub(in crate::driver) written: watch::Receiver<Progress>,
}
