//! The listings, events and statistics that the store reports.

use dfnode_tracker::{BlockSet, Meta, SignedBatch, TaskId};

use crate::{About, WriteFailure};

/// A task that enters the store whole, without a download.
#[derive(Debug)]
pub struct ImportedTask {
    /// The task's id.
    pub task: TaskId,
    /// Its version.
    pub meta: Meta,
    /// Where it came from.
    pub about: About,
}

/// A task as it was found on disk.
#[derive(Debug, Clone)]
pub struct StoredTask {
    /// The task's id.
    pub task: TaskId,
    /// Its version.
    pub meta: Meta,
    /// Where it came from.
    pub about: About,
    /// The blocks that are on disk.
    pub have: BlockSet,
    /// The signed digests that came with them.
    pub batches: Vec<SignedBatch>,
    /// Whether the whole file was verified.
    pub complete: bool,
    /// When it was last used, in milliseconds since 1970.
    pub used_at_ms: u64,
}

/// A change that the store's user did not request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreEvent {
    /// A task was evicted completely.
    Evicted {
        /// The task's id.
        task: TaskId,
    },
    /// No further block of a task can be written; what is written stays.
    Failed {
        /// The task's id.
        task: TaskId,
        /// The cause.
        failure: WriteFailure,
    },
}

/// A task in the store, for lists.
#[derive(Debug, Clone)]
pub struct TaskSummary {
    /// The task's id.
    pub task: TaskId,
    /// Its version.
    pub meta: Meta,
    /// Where it came from.
    pub about: About,
    /// How many of its blocks are in its file.
    pub blocks: u32,
    /// How many bytes those are.
    pub bytes: u64,
    /// Whether the whole file was verified.
    pub complete: bool,
    /// Whether it is pinned.
    pub pinned: bool,
    /// When it was last used, in milliseconds since 1970.
    pub used_at_ms: u64,
}

impl TaskSummary {
    /// Whether the task was verified, and still has all of its blocks.
    #[doc(hidden)]
    pub fn is_whole(&self) -> bool {
        self.complete && self.meta.layout.blocks() == Some(self.blocks)
    }
}

/// Usage statistics of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes that its tasks take or have reserved.
    pub used_bytes: u64,
    /// The quota.
    pub cache_bytes: u64,
    /// How many tasks it holds.
    pub tasks: usize,
    /// Bytes in memory that wait to be written.
    pub waiting_bytes: u64,
    /// Bytes written since it was opened.
    pub written_bytes: u64,
    /// Tasks evicted since it was opened.
    pub evicted_tasks: u64,
}
