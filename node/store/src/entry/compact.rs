//! The compact form of a whole file that nothing is using.
//!
//! Any access opens such a file again, without reading the disk. It keeps its verification, digests and freshness
//! evidence. A partly cached file stays open.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};

use super::verification::CompactVerification;
use super::{Entry, FileStage, ReservationState, State, TotalUnwrittenBytes, Verification};
use crate::record::{Record as _, TaskRecord};

#[derive(Serialize, Deserialize)]
pub(crate) struct CompactEntry {
    /// The body of its [`TaskRecord`]. serde would read a `Vec` byte by byte.
    record: Bytes,
    is_part: bool,
    epoch: u32,
    first_batch: u64,
    digests: u32,
    verification: CompactVerification,
}

impl Entry {
    /// Returns the compact form if the file is whole, closed and in the index, and nobody watches it.
    pub(crate) fn compact(&self) -> Option<CompactEntry> {
        let state = self.lock();
        // Every field is named, because one that is neither kept nor required to be empty would be lost.
        let State {
            meta,
            about,
            complete,
            stage: FileStage::Ready,
            file: None,
            former_path: None,
            loose: None,
            pending,
            writing,
            begun,
            batches,
            first_batch,
            digests,
            unsynced: false,
            verification,
            fresh: None,
            outside: None,
            unreserved: _,
            // Without them, the digest is computed from the file.
            subtrees: _,
        } = &*state
        else {
            return None;
        };
        let progress = self.progress.borrow().clone();
        let is_idle = pending.is_empty()
            && writing.is_empty()
            && begun.is_empty()
            && batches.is_empty()
            && progress.is_whole()
            && progress.failure.is_none()
            && self.charge() == progress.written_bytes()
            && !self.progress.is_watched()
            && *self.opened.borrow() == ReservationState::Ready;
        let record = is_idle.then(|| TaskRecord {
            generation: self.generation,
            used_at_ms: self.used_at_ms(),
            complete: *complete,
            meta: meta.clone(),
            about: about.clone(),
        })?;
        let record = record.body();
        // The index's format refuses a layout that no release makes, but a peer may have sent one.
        TaskRecord::from_body(TaskRecord::VERSION, &record).ok()?;
        Some(CompactEntry {
            record: record.into(),
            is_part: self.is_part(),
            epoch: progress.epoch,
            first_batch: *first_batch,
            digests: *digests,
            verification: verification.compact(meta.layout.blocks()),
        })
    }

    /// The inverse of [`Self::compact`]. `path_of` gives the file of a generation.
    pub(crate) fn expand(
        task: TaskId,
        compacted: &CompactEntry,
        path_of: impl FnOnce(u64) -> PathBuf,
        unwritten: Arc<TotalUnwrittenBytes>,
    ) -> Self {
        let record = TaskRecord::from_body(TaskRecord::VERSION, &compacted.record);
        let record = record.expect("this process encoded the record");
        let blocks = record.meta.layout.blocks();
        let place = (record.generation, path_of(record.generation));
        let entry = Self::new(task, &record.meta, record.about, place, unwritten);
        entry.opened.send_replace(ReservationState::Ready);
        entry.progress.change(|progress| {
            progress.written.insert_run(0..blocks.unwrap_or(0));
            progress.epoch = compacted.epoch;
            false
        });
        entry.set_charge(entry.written_bytes());
        entry.set_used_at_ms(record.used_at_ms);
        entry.set_part(compacted.is_part);
        {
            let mut state = entry.lock();
            (state.complete, state.stage, state.fresh) = (record.complete, FileStage::Ready, None);
            (state.first_batch, state.digests) = (compacted.first_batch, compacted.digests);
            state.verification = Verification::expand(&compacted.verification, blocks);
        }
        entry
    }
}
