//! The state of a task that a commit writes to the index.

use dfnode_tracker::{BlockSet, SignedBatch};

use super::deferred_sync::is_small;
use super::{Entry, FileStage};
use crate::index::TaskChange;
use crate::record::{PartialBlocksRecord, TaskRecord};

/// The state of a task to commit.
pub(crate) struct Snapshot {
    /// Whether the file must be synced before `change` is written to the index.
    pub(crate) needs_sync: bool,
    /// Whether the file is fresh and `change` lists all its blocks, so that only its sync is left to do.
    pub(crate) defers_sync: bool,
    pub(crate) change: TaskChange,
}

impl Entry {
    /// Takes the state to commit, with every written block if `needs_all`. Returns `None` if the task has no file.
    pub(crate) fn snapshot(&self, needs_all: bool, is_held: bool) -> Option<Snapshot> {
        let mut state = self.lock();
        if state.stage != FileStage::Ready {
            return None;
        }
        let written = self.progress.borrow().written.clone();
        let is_small = is_small(&state.meta);
        let fresh = state.fresh.as_ref().filter(|_| is_small || !is_held);
        let listed = fresh.and_then(|fresh| fresh.listable(&written, needs_all));
        let is_whole = |listed: &BlockSet| Some(listed.len()) == state.meta.layout.blocks();
        let is_last = is_small && listed.as_ref().is_some_and(is_whole);
        let needs_sync = listed.is_none() && state.unsynced;
        if listed.is_none() || is_last {
            (state.fresh, state.unsynced) = (None, false);
        }
        let is_all = listed
            .as_ref()
            .is_none_or(|some| some.len() == written.len());
        let is_own = state.outside.is_none() || Some(written.len()) == state.meta.layout.blocks();
        let record = TaskRecord {
            generation: self.generation,
            used_at_ms: self.used_at_ms(),
            // The index describes only the task's own file.
            complete: state.complete && is_all && is_own,
            meta: state.meta.clone(),
            about: state.about.clone(),
        };
        let begun = PartialBlocksRecord {
            generation: self.generation,
            blocks: state.begun.values().cloned().collect(),
        };
        let change = TaskChange {
            task: self.task,
            record,
            have: listed.unwrap_or(written),
            begun,
            spare_uses: None,
            first_batch: state.first_batch,
            // They stay in memory until the index has them, because a block without a digest passes verification.
            batches: state.batches.clone(),
        };
        Some(Snapshot {
            needs_sync,
            defers_sync: state.fresh.is_some() && is_all,
            change,
        })
    }

    /// The state of a complete task for the spare index, which lists all blocks of its own file or none.
    pub(crate) fn spare_row(&self, batches: Vec<SignedBatch>) -> TaskChange {
        let progress = self.progress.borrow().clone();
        let (generation, complete) = (self.generation, progress.is_whole());
        TaskChange {
            task: self.task,
            record: TaskRecord {
                generation,
                used_at_ms: self.used_at_ms(),
                complete,
                meta: self.meta(),
                about: self.about(),
            },
            have: if complete {
                progress.written
            } else {
                BlockSet::new()
            },
            spare_uses: None,
            begun: PartialBlocksRecord {
                generation,
                blocks: Vec::new(),
            },
            first_batch: 0,
            batches,
        }
    }

    /// Has the next commit write all `batches` of a task that the index has lost.
    pub(crate) fn commit_again(&self, batches: Vec<SignedBatch>) {
        let state = &mut *self.lock();
        (state.first_batch, state.batches) = (0, batches);
    }

    /// Has the next commit list the version as public or private.
    pub(crate) fn set_public(&self, is_public: bool) {
        let state = &mut *self.lock();
        (state.meta.public, state.about.credentialed) = (is_public, !is_public);
    }

    /// Whether a later commit must sync the file.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.lock().unsynced
    }

    /// Records that the index has `change`.
    pub(crate) fn committed(&self, change: &TaskChange) {
        let mut state = self.lock();
        state.batches = state.batches.split_off(change.batches.len());
        state.first_batch += change.batches.len() as u64;
    }
}
