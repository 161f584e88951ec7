//! The methods of [`Store`] that change a task's blocks, digests and metadata.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, BlockIndex, DiskLimit, SignedBatch, TaskId, VersionId};
use tokio::sync::oneshot;

use super::disk_rate::MAX_WAITING_BYTES;
use super::writer::{BlockPart, WriteJob};
use crate::containerd::deduplicate_layers::name_of_new_layer;
use crate::entry::ReservationState;
use crate::{About, PutError, Store};

impl Store {
    /// Stores a verified block, which is readable at once. Never waits; [`Self::write_capacity`] provides backpressure.
    ///
    /// A block that is there already is replaced, and [`Progress::epoch`](crate::Progress::epoch) grows.
    ///
    /// # Errors
    /// If nothing is reserved for this version, or the block does not fit it.
    pub fn put(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
        bytes: Bytes,
    ) -> Result<(), PutError> {
        self.put_hashed(task, version, block, bytes, None)
    }

    /// Like [`Self::put`]. Only a block that comes with its `digest` can go into a caller's draft.
    #[doc(hidden)]
    pub fn put_hashed(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
        bytes: Bytes,
        digest: Option<BlockDigest>,
    ) -> Result<(), PutError> {
        let inner = self.inner();
        let entry = inner.version(task, version);
        let entry = entry.filter(|it| !self.reject_loose(it));
        let entry = entry.ok_or(PutError::NotReserved)?;
        let taken = entry.put(block, bytes, digest)?;
        inner.queue.count_waiting(taken.added, taken.freed);
        if taken.ready {
            let is_hashed_apart = taken.has_subtrees && inner.queue.is_behind(&entry);
            let parts = is_hashed_apart
                .then_some(BlockPart::Subtrees)
                .into_iter()
                .chain([BlockPart::Whole]);
            inner.queue.push(parts.map(|part| WriteJob {
                entry: Arc::clone(&entry),
                block,
                part,
            }));
        }
        Ok(())
    }

    /// Wakes the writers only after `work`, so that adjacent blocks that it puts share one write. It must not wait.
    #[doc(hidden)]
    pub fn gather_writes<T>(&self, work: impl FnOnce() -> T) -> T {
        let _gathering = self.inner().queue.gather();
        work()
    }

    /// Stores a partial block, so that a later read of the source can resume after it, even following a crash.
    ///
    /// `bytes` start at the beginning of the block and replace any earlier partial data. They need no extra space, and
    /// are dropped when the whole block arrives or the task is removed. Returns once they are in the file; the index
    /// follows within a second. Silently does nothing if the block is already stored, the version's length is unknown,
    /// or the write fails. While blocks go into a caller's draft, the bytes stay in memory, and a crash loses them.
    pub async fn keep_begun(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
        bytes: Bytes,
    ) {
        let Some(entry) = self.inner().version(task, version) else {
            return;
        };
        // The sender lives as long as the entry does.
        let _ = entry
            .opened
            .subscribe()
            .wait_for(|opening| *opening != ReservationState::Pending)
            .await;
        let (done, written) = oneshot::channel();
        self.inner().queue.push([WriteJob {
            entry,
            block,
            part: BlockPart::Beginning { bytes, _done: done },
        }]);
        // The writer signals completion by dropping the sender.
        let _ = written.await;
    }

    /// Waits until the write queue is below its limit. Producers await this before they fetch more.
    pub async fn write_capacity(&self) {
        // The sender lives as long as the store does.
        let _ = self
            .inner()
            .queue
            .waiting()
            .wait_for(|bytes| *bytes < MAX_WAITING_BYTES)
            .await;
    }

    /// The disk's rate, while it keeps the write queue full.
    #[doc(hidden)]
    pub fn disk_limit(&self) -> Option<DiskLimit> {
        self.inner().queue.disk_limit()
    }

    /// Whether blocks of `task` wait in memory for the disk.
    #[doc(hidden)]
    pub fn is_writing(&self, task: TaskId) -> bool {
        self.inner().entry(task).is_some_and(|it| it.has_pending())
    }

    /// Another name of [`Self::write_capacity`].
    pub async fn room(&self) {
        self.write_capacity().await;
    }

    /// Keeps signed digests with the task.
    ///
    /// # Errors
    /// If nothing is reserved for the task, or it has more batches than it can need.
    pub fn put_batch(&self, task: TaskId, batch: SignedBatch) -> Result<(), PutError> {
        let entry = self
            .inner()
            .version(task, batch.version)
            .ok_or(PutError::NotReserved)?;
        entry.put_batch(batch)?;
        self.inner().committer.touch(&entry, 0);
        Ok(())
    }

    /// Drops an untrusted block. It may be put again.
    pub fn discard(&self, task: TaskId, block: BlockIndex) {
        if let Some(entry) = self.inner().entry(task).filter(|it| !self.reject_loose(it)) {
            self.inner().discard(&entry, block);
        }
    }

    /// Updates a task's origin metadata.
    pub fn update_about(&self, task: TaskId, change: impl FnOnce(&mut About)) {
        if let Some(entry) = self.inner().entry(task) {
            entry.update_about(change);
            self.inner().committer.touch(&entry, 0);
        }
    }

    /// Makes `version` public, if that is the stored one.
    #[doc(hidden)]
    pub fn make_public(&self, task: TaskId, version: VersionId) {
        if let Some(entry) = self.inner().version(task, version) {
            entry.set_public(true);
            self.inner().committer.touch(&entry, 0);
        }
    }

    /// Records when the source last confirmed `version`, if that is the stored one.
    #[doc(hidden)]
    pub fn note_confirmed(&self, task: TaskId, version: Option<VersionId>, time: u64) {
        if version.is_some_and(|version| self.inner().version(task, version).is_some()) {
            self.update_about(task, |about| about.confirm(time));
        }
    }

    /// Records that the whole file was verified.
    pub fn complete(&self, task: TaskId) {
        if let Some(entry) = self.inner().entry(task) {
            entry.set_complete();
            self.inner().committer.touch(&entry, 0);
            if name_of_new_layer(&entry).is_some() {
                self.inner().layer_completed.notify_one();
            }
        }
    }

    /// Waits until everything put so far is in the index and, except for small files and new ones, synced.
    /// If the index cannot be written, it returns after one attempt, and the store keeps trying.
    pub async fn flush(&self) {
        // The committer logs its failures.
        let _ = self.try_flush().await;
    }

    /// Like [`Self::flush`].
    ///
    /// # Errors
    /// If the index cannot be written.
    #[doc(hidden)]
    pub async fn try_flush(&self) -> io::Result<()> {
        let inner = self.inner();
        for mut opened in inner.openings() {
            // An abandoned reservation has nothing to write.
            let _ = opened
                .wait_for(|opening| *opening != ReservationState::Pending)
                .await;
        }
        let ticket = inner.queue.next_ticket();
        // Both senders live as long as the store does.
        let _ = inner.queue.low_water().wait_for(|low| *low >= ticket).await;
        let (asked, mut served) = inner.committer.ask();
        let served = served.wait_for(|served| served.0 >= asked).await;
        Ok(served.map_err(io::Error::other)?.1?)
    }
}
