//! The methods of [`Store`] that read and verify blocks and files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId};
use tokio::sync::watch;

use super::files::is_unusable;
use crate::entry::{BlockLocation, ReservationState};
use crate::{Progress, ReadError, Store};

impl Store {
    /// Reads a block from memory or disk.
    ///
    /// # Errors
    /// [`ReadError::Absent`] if it is not stored, [`ReadError::Damaged`] if it is truncated or fails verification (it
    /// is then dropped), [`ReadError::Io`] if the disk fails.
    pub async fn read(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
    ) -> Result<Bytes, ReadError> {
        self.read_checked(task, version, block, None).await
    }

    /// Like [`read`](Self::read), but checks bytes read from disk against `digest`.
    ///
    /// # Errors
    /// As [`read`](Self::read); other bytes are [`ReadError::Damaged`], and the block is dropped.
    pub async fn read_verified(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> Result<Bytes, ReadError> {
        self.read_checked(task, version, block, Some(digest)).await
    }

    async fn read_checked(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
        digest: Option<BlockDigest>,
    ) -> Result<Bytes, ReadError> {
        let entry = self
            .inner()
            .version(task, version)
            .ok_or(ReadError::Absent)?;
        match entry.locate(block) {
            BlockLocation::Memory(bytes) => Ok(bytes),
            BlockLocation::Nowhere => Err(ReadError::Absent),
            BlockLocation::File { .. } | BlockLocation::Outside => {
                // Handing a read to another thread, and its bytes back, costs more than reading from the page cache.
                if digest.is_none()
                    && let Some(bytes) = entry.read_at_once(block, Clock::now())
                {
                    return Ok(bytes);
                }
                let (inner, reader) = (Arc::clone(self.inner()), Arc::clone(&entry));
                let read = spawn_blocking(move || inner.read(&reader, block, digest));
                let read = read.await.map_err(io::Error::other)?;
                self.inner().note_read(task);
                read?.ok_or_else(|| {
                    self.inner().discard(&entry, block);
                    ReadError::Damaged(block)
                })
            }
        }
    }

    /// Returns the partial block stored by [`keep_begun`](Self::keep_begun). Returns `None` if there is none, it fails
    /// its hash check, or the whole block is stored.
    ///
    /// The bytes came from the source and were not checked against a signed digest.
    pub async fn begun(
        &self,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
    ) -> Option<Bytes> {
        let entry = self.inner().version(task, version)?;
        let bytes = spawn_blocking(move || entry.read_begun(block)).await;
        self.inner().note_read(task);
        bytes.ok().flatten()
    }

    /// Verifies the blocks that overlap `range` and may have changed on disk, then drops and returns the damaged ones.
    /// A block needs verification after a restart, after an external modification of its file, and when its last
    /// one has expired.
    ///
    /// Call this before handing bytes to a reader by descriptor. It costs two system calls, plus one read and hash of
    /// each unverified block.
    ///
    /// # Errors
    /// If the task is not here or the disk fails.
    pub async fn audit(
        &self,
        task: TaskId,
        range: Range<u64>,
    ) -> Result<Vec<BlockIndex>, ReadError> {
        self.audit_since(task, range, None).await
    }

    /// Whether an [audit](Self::audit) of `range` would have nothing to read. Blocks briefly.
    #[doc(hidden)]
    pub fn needs_no_audit(&self, task: TaskId, range: &Range<u64>) -> bool {
        self.inner().entry(task).is_some_and(|entry| {
            let is_ready = *entry.opened.borrow() == ReservationState::Ready;
            is_ready && entry.check(Clock::now()).is_ok() && entry.unverified(range).0.is_empty()
        })
    }

    /// The number of external modifications detected in a task's file, for [`Self::audit_since`].
    #[doc(hidden)]
    pub fn touches(&self, task: TaskId) -> u64 {
        let entry = self.inner().entry(task);
        entry.map_or(0, |entry| entry.touches())
    }

    /// Like [`Self::audit`], but does nothing while [`Self::touches`] still equals `touches`. This spares a slow reader
    /// a second pass over a `range` that was audited part by part.
    ///
    /// # Errors
    /// As [`Self::audit`].
    #[doc(hidden)]
    pub async fn audit_since(
        &self,
        task: TaskId,
        range: Range<u64>,
        touches: Option<u64>,
    ) -> Result<Vec<BlockIndex>, ReadError> {
        let entry = self.inner().entry(task).ok_or(ReadError::Absent)?;
        if *entry.opened.borrow() != ReservationState::Ready {
            return Ok(Vec::new());
        }
        let _one_at_a_time = entry.auditing.lock().await;
        let (inner, audited) = (Arc::clone(self.inner()), Arc::clone(&entry));
        let audited = spawn_blocking(move || inner.audit(&audited, &range, touches)).await;
        if entry.progress.borrow().gone {
            // The task was removed or replaced meanwhile, so neither damage nor an error concerns the cache.
            return Err(ReadError::Absent);
        }
        self.inner().note_read(task);
        audited.map_err(io::Error::other)?
    }

    /// Watches which blocks of a task are in its file, for readers that use a descriptor.
    pub fn progress(&self, task: TaskId) -> Option<watch::Receiver<Progress>> {
        self.inner()
            .entry(task)
            .map(|entry| entry.progress.subscribe())
    }

    /// How many bytes of a task are in its own or its outside file.
    #[doc(hidden)]
    pub fn readable_bytes(&self, task: TaskId) -> u64 {
        let catalog = self.inner().catalog();
        let runs = catalog.peek(task, |entry| entry.held().byte_runs());
        let runs = runs.unwrap_or_default().into_iter();
        runs.map(|run| run.end - run.start).sum()
    }

    /// Opens the task's file read-only, with an independent position, for hashing or for a caller.
    ///
    /// It stays readable after the task was removed.
    ///
    /// # Errors
    /// If the task is not stored, its reservation is pending, or the disk fails.
    pub fn open_file(&self, task: TaskId) -> Result<File, ReadError> {
        self.open_with_progress(task).map(|(file, _)| file)
    }

    /// Like [`open_file`](Self::open_file), but also returns the progress of that same file. Separate calls could see
    /// different files if the task is removed and stored again.
    ///
    /// # Errors
    /// As [`open_file`](Self::open_file).
    pub fn open_with_progress(
        &self,
        task: TaskId,
    ) -> Result<(File, watch::Receiver<Progress>), ReadError> {
        let entry = self.inner().entry(task).ok_or(ReadError::Absent)?;
        if *entry.opened.borrow() != ReservationState::Ready {
            return Err(ReadError::Absent);
        }
        if let Some(file) = entry.open_loose()? {
            return Ok((file, entry.progress.subscribe()));
        }
        // This recreates the file if it was deleted externally.
        entry.check(Clock::now())?;
        let mut file = File::open(&entry.path);
        if file.as_ref().is_err_and(is_unusable) {
            // The store's own descriptor has hidden that from the check.
            entry.close_file();
            entry.check(Clock::now())?;
            file = File::open(&entry.path);
        }
        Ok((file?, entry.progress.subscribe()))
    }
}
