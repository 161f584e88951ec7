//! The state of a task that the loop publishes to its callers' pumps.

use std::fs::File;
use std::sync::Arc;

use dfnode_store::Progress;
use dfnode_tracker::{Digest, Meta};
use tokio::sync::watch;

use crate::get::GetError;

/// The state shared by all callers of a task.
#[derive(Debug, Clone, Default)]
pub(super) struct TaskState {
    /// Counts restarts. A change invalidates all earlier progress.
    pub(super) attempt: u64,
    /// The version and its file, once both are available.
    pub(super) ready: Option<Ready>,
    /// Counts how often the task was found complete and current.
    pub(super) completions: u64,
    /// The attempt that last completed, unless it has been damaged since.
    pub(super) completed: Option<u64>,
    /// The whole-file digests computed so far.
    pub(super) digests: Vec<Digest>,
    /// Counts failures.
    pub(super) failures: u64,
    /// The last failure.
    pub(super) failure: Option<GetError>,
    /// The file's length (0 if unknown), if the last failure was caused by local storage.
    pub(super) space_needed: Option<u64>,
    /// Whether the source's responses were inconsistent, in which case a plain GET may still work.
    pub(super) is_contradicted: bool,
    /// Bytes received from peers in this attempt.
    pub(super) from_peers: u64,
    /// Bytes read from the source in this attempt.
    pub(super) from_source: u64,
    /// Number of peers that supplied blocks.
    pub(super) peers: u32,
}

/// A version that can be read.
#[derive(Debug, Clone)]
pub(super) struct Ready {
    pub(super) meta: Meta,
    pub(super) file: Arc<File>,
    pub(super) written: watch::Receiver<Progress>,
}
