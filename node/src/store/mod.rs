//! The crash-safe block cache on disk.
//!
//! Each version of a task has one file, written out of order. After [`put`](Store::put), a block can be read from
//! memory at once. Writer threads copy it into the file. At most one second or 64 MiB later, a commit syncs the file
//! and records the block in the index. After a crash the index is authoritative: blocks that it lists are on disk, and
//! all others count as missing.
//!
//! Every method may be called from an event loop: disk work happens on the store's threads or on the
//! runtime's blocking ones. [`Store::open`], [`Store::open_file`] and [`Store::remove`] make a few short
//! system calls of their own.

mod about;
mod committer;
mod config;
mod entry;
mod error;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod index;
mod inner;
mod lock;
mod newer;
mod progress;
mod rack;
mod record;
mod reopen;
mod room;
mod room_watch;
#[cfg(test)]
mod tests;
mod view;
mod writer;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, BlockIndex, Meta, SignedBatch, TaskId, VersionId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;

pub use self::about::About;
pub use self::config::{StoreConfig, disk_bytes};
pub use self::error::{OpenError, PutError, ReadError, ReserveError};
pub use self::progress::{Progress, WriteFailure};
pub(crate) use self::reopen::{clear, give_room};
pub(crate) use self::room_watch::{Returns, RoomWatches};
pub use self::room_watch::{RoomWatch, WORTH_BYTES};
pub use self::view::{Opened, StoreEvent, StoreStats, StoredTask, TaskSummary};

use self::entry::{BlockLocation, Entry, Opening};
use self::inner::Inner;
use self::lock::FolderLock;
use self::writer::{Job, Part};
use crate::ambient::{self, Clock};

/// [`Store::room`] waits while this many bytes are queued for writing.
const MAX_WAITING_BYTES: u64 = 64 * 1024 * 1024;
/// A cheaply cloneable handle to the store.
///
/// Dropping the last handle writes and commits all pending data, then unlocks the folder.
#[derive(Debug, Clone)]
pub struct Store(Arc<Threads>);

struct Threads {
    inner: Arc<Inner>,
    writers: Mutex<Vec<JoinHandle<()>>>,
    committer: Mutex<Option<JoinHandle<()>>>,
    /// Released last, after all writes have ended.
    _lock: FolderLock,
}

impl std::fmt::Debug for Threads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("folder", &self.inner.folder)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store in `folder`, creating it if necessary.
    ///
    /// # Errors
    /// If another process has it open or the folder cannot be used. If the index is damaged, the store starts empty
    /// instead of failing.
    pub fn open(folder: &Path, config: StoreConfig) -> Result<Opened, OpenError> {
        let (events, received) = mpsc::unbounded_channel();
        let (inner, lock, tasks) = reopen::reopen(folder, config, events)?;
        let inner = Arc::new(inner);
        let failed = |source| OpenError::Folder {
            path: folder.to_owned(),
            source,
        };
        let writers = (0..inner.config.writers.max(1))
            .map(|number| spawn(&inner, format!("store-write-{number}"), writer::run))
            .collect::<io::Result<Vec<_>>>()
            .map_err(failed)?;
        let committer = spawn(&inner, "store-commit".to_owned(), committer::run).map_err(failed)?;
        inner.enforce_quota();
        let threads = Threads {
            inner,
            writers: Mutex::new(writers),
            committer: Mutex::new(Some(committer)),
            _lock: lock,
        };
        Ok(Opened {
            store: Self(Arc::new(threads)),
            tasks,
            events: received,
        })
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.0.inner
    }

    /// Reserves space and creates the file for a version of a task.
    ///
    /// Blocks may be put as soon as this returns; they wait in memory for the file. The work proceeds even if the
    /// future is not polled. Another call for the same version adopts a newly known length and resumes writing after a
    /// failure. A call for another version first removes the older one. [`pin`](Self::pin) the task first, or it may be
    /// evicted before its first use.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If space is insufficient even after evicting unused tasks. A task that was new is then not stored.
    pub fn reserve(
        &self,
        task: TaskId,
        meta: &Meta,
        about: About,
    ) -> impl Future<Output = Result<(), ReserveError>> + Send + use<> {
        self.reserve_part(task, meta, about, None)
    }

    /// Like [`Self::reserve`], but settles for `part` more bytes if the whole version does not fit. Stored blocks are
    /// kept even if that fails too.
    pub(crate) fn reserve_part(
        &self,
        task: TaskId,
        meta: &Meta,
        about: About,
        part: Option<u64>,
    ) -> impl Future<Output = Result<(), ReserveError>> + Send + use<> {
        let (entry, is_new) = self.inner().enter(task, meta, about);
        let mut opened = entry.opened.subscribe();
        let inner = Arc::clone(self.inner());
        let mut more = None;
        if is_new {
            drop(spawn_blocking(move || inner.open(&entry, part)));
        } else if entry.is_part() {
            more = Some(spawn_blocking(move || inner.admit(&entry, part)));
        }
        async move {
            if let Some(more) = more {
                more.await.unwrap_or(Err(ReserveError::Gone))?;
            }
            let opened = opened
                .wait_for(|opening| *opening != Opening::Pending)
                .await;
            match opened.as_deref() {
                Ok(Opening::Ready) => Ok(()),
                Ok(Opening::Failed(error)) => Err(error.clone()),
                Ok(Opening::Pending) | Err(_) => Err(ReserveError::Gone),
            }
        }
    }

    /// Whether space is reserved only for parts of a task, so that further parts need another reservation.
    pub(crate) fn is_part(&self, task: TaskId) -> bool {
        self.inner()
            .entry(task)
            .is_some_and(|entry| entry.is_part())
    }

    /// Returns a factory of free-space watches, for downloads that bypass a full cache.
    pub(crate) fn places(&self) -> RoomWatches {
        RoomWatches(Arc::downgrade(self.inner()))
    }

    /// Stores a verified block, which is readable at once. Never waits; [`room`](Self::room) provides backpressure.
    ///
    /// A block that is there already is replaced, and [`Progress::epoch`] grows.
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
        let inner = self.inner();
        let entry = inner.version(task, version).ok_or(PutError::NotReserved)?;
        let taken = entry.put(block, bytes)?;
        inner.queue.count_waiting(taken.added, taken.freed);
        if taken.ready {
            inner.queue.push([Job {
                entry,
                block,
                part: Part::Whole,
            }]);
        }
        Ok(())
    }

    /// Stores a partial block, so that a later read of the source can resume after it, even following a crash.
    ///
    /// `bytes` start at the beginning of the block and replace any earlier partial data. They need no extra space, and
    /// are dropped when the whole block arrives or the task is removed. Returns once they are in the file; the index
    /// follows within a second. Silently does nothing if the block is already stored, the version's length is unknown,
    /// or the write fails.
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
            .wait_for(|opening| *opening != Opening::Pending)
            .await;
        let (done, written) = oneshot::channel();
        self.inner().queue.push([Job {
            entry,
            block,
            part: Part::Beginning { bytes, _done: done },
        }]);
        // The writer signals completion by dropping the sender.
        let _ = written.await;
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

    /// Waits until the write queue is below its limit. Producers await this before they fetch more.
    pub async fn room(&self) {
        // The sender lives as long as the store does.
        let _ = self
            .inner()
            .queue
            .waiting()
            .wait_for(|bytes| *bytes < MAX_WAITING_BYTES)
            .await;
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
            BlockLocation::File { .. } => {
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

    /// Verifies the blocks that overlap `range` and may have changed on disk, then drops and returns the damaged ones.
    /// A block needs verification after a restart, after an external modification of its file, and every hour.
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

    /// The number of external modifications detected in a task's file, for [`Self::audit_since`].
    pub(crate) fn touches(&self, task: TaskId) -> u64 {
        let entry = self.inner().entry(task);
        entry.map_or(0, |entry| entry.touches())
    }

    /// Like [`Self::audit`], but does nothing while [`Self::touches`] still equals `touches`. This spares a slow reader
    /// a second pass over a `range` that was audited part by part.
    ///
    /// # Errors
    /// As [`Self::audit`].
    pub(crate) async fn audit_since(
        &self,
        task: TaskId,
        range: Range<u64>,
        touches: Option<u64>,
    ) -> Result<Vec<BlockIndex>, ReadError> {
        let entry = self.inner().entry(task).ok_or(ReadError::Absent)?;
        if *entry.opened.borrow() != Opening::Ready {
            return Ok(Vec::new());
        }
        let _one_at_a_time = entry.auditing.lock().await;
        let (inner, audited) = (Arc::clone(self.inner()), Arc::clone(&entry));
        let audited = spawn_blocking(move || inner.audit(&audited, &range, touches)).await;
        self.inner().note_read(task);
        audited.map_err(io::Error::other)?
    }

    /// Drops an untrusted block. It may be put again.
    pub fn discard(&self, task: TaskId, block: BlockIndex) {
        if let Some(entry) = self.inner().entry(task) {
            self.inner().discard(&entry, block);
        }
    }

    /// Watches which blocks of a task are in its file, for readers that use a descriptor.
    pub fn progress(&self, task: TaskId) -> Option<watch::Receiver<Progress>> {
        self.inner()
            .entry(task)
            .map(|entry| entry.progress.subscribe())
    }

    /// How many bytes of a task can be read through its file.
    pub(crate) fn readable_bytes(&self, task: TaskId) -> u64 {
        let entry = self.inner().entry(task);
        let runs = entry.map(|entry| entry.progress.borrow().byte_runs());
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
        if *entry.opened.borrow() != Opening::Ready {
            return Err(ReadError::Absent);
        }
        // This recreates the file if it was deleted externally.
        entry.look(Clock::now())?;
        Ok((File::open(&entry.path)?, entry.progress.subscribe()))
    }

    /// Keeps a task from being evicted while the pin lives, and counts as a use of it. It need not be in the
    /// store yet.
    pub fn pin(&self, task: TaskId) -> Pin {
        self.touch(task);
        self.new_pin(task, true)
    }

    /// Like [`pin`](Self::pin), but does not update the last-use time. Meant for frequent calls.
    pub fn hold(&self, task: TaskId) -> Pin {
        self.new_pin(task, false)
    }

    fn new_pin(&self, task: TaskId, is_use: bool) -> Pin {
        self.inner().pin(task);
        Pin {
            inner: Arc::clone(self.inner()),
            task,
            is_use,
        }
    }

    /// Updates the task's last-use time. The least recently used task is evicted first.
    pub fn touch(&self, task: TaskId) {
        self.inner().touch(task);
    }

    /// Updates a task's origin metadata.
    pub fn update_about(&self, task: TaskId, change: impl FnOnce(&mut About)) {
        if let Some(entry) = self.inner().entry(task) {
            entry.update_about(change);
            self.inner().committer.touch(&entry, 0);
        }
    }

    /// Records that the whole file was verified.
    pub fn complete(&self, task: TaskId) {
        if let Some(entry) = self.inner().entry(task) {
            entry.set_complete();
            self.inner().committer.touch(&entry, 0);
        }
    }

    /// Removes a task even if it is pinned, and returns the bytes freed. Open descriptors stay readable.
    pub fn remove(&self, task: TaskId) -> u64 {
        self.inner().remove(task)
    }

    /// Evicts unpinned tasks that exceed the quota or were idle for [`StoreConfig::idle_ttl`]. Call this periodically.
    pub fn evict_idle(&self) {
        self.inner().enforce_quota();
        if let Some(ttl) = self.inner().config.idle_ttl {
            let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            let oldest = ambient::unix_millis().saturating_sub(ttl);
            self.inner().evict_unused_since(oldest);
        }
    }

    /// Waits until everything put so far is on disk and in the index.
    pub async fn flush(&self) {
        let inner = self.inner();
        for mut opened in inner.openings() {
            // An abandoned reservation has nothing to write.
            let _ = opened
                .wait_for(|opening| *opening != Opening::Pending)
                .await;
        }
        let ticket = inner.queue.next_ticket();
        // Both senders live as long as the store does.
        let _ = inner.queue.low_water().wait_for(|low| *low >= ticket).await;
        let (asked, mut served) = inner.committer.ask();
        let _ = served.wait_for(|served| *served >= asked).await;
    }

    /// Flushes the store, then unlocks the folder unless another handle exists.
    pub async fn close(self) {
        self.flush().await;
        // Joining fails only after a panic, which has already been reported.
        let _ = spawn_blocking(move || drop(self)).await;
    }

    /// Every task in the store.
    pub fn list(&self) -> Vec<TaskSummary> {
        let rack = self.inner().rack();
        let summary = |entry: &Arc<Entry>| TaskSummary {
            task: entry.task,
            meta: entry.meta(),
            about: entry.about(),
            blocks: entry.progress.borrow().written.len(),
            bytes: entry.written_bytes(),
            complete: entry.is_complete(),
            pinned: rack.is_pinned(entry.task),
            used_at_ms: entry.used_at_ms(),
        };
        rack.entries().map(summary).collect()
    }

    /// Returns a task's origin metadata.
    pub fn about(&self, task: TaskId) -> Option<About> {
        self.inner().entry(task).map(|entry| entry.about())
    }

    /// Returns usage statistics.
    pub fn stats(&self) -> StoreStats {
        let inner = self.inner();
        let rack = inner.rack();
        StoreStats {
            used_bytes: rack.used_bytes(),
            cache_bytes: inner.config.cache_bytes,
            tasks: rack.entries().len(),
            waiting_bytes: *inner.queue.waiting().borrow(),
            written_bytes: inner.written_bytes.load(Ordering::Relaxed),
            evicted_tasks: inner.evicted_tasks.load(Ordering::Relaxed),
        }
    }
}

fn spawn(inner: &Arc<Inner>, name: String, run: fn(&Inner)) -> io::Result<JoinHandle<()>> {
    let inner = Arc::clone(inner);
    std::thread::Builder::new()
        .name(name)
        .spawn(move || run(&inner))
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.inner.queue.stop();
        let writers =
            std::mem::take(&mut *self.writers.lock().unwrap_or_else(PoisonError::into_inner));
        for writer in writers {
            // A writer's panic has already been reported, and the final commit must still run.
            let _ = writer.join();
        }
        self.inner.committer.stop();
        if let Some(committer) = self
            .committer
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
        {
            let _ = committer.join();
        }
        // A pin can keep `Inner` alive, but the next `open` needs the index closed.
        self.inner.index.close();
    }
}

/// Keeps a task from being evicted while it lives.
pub struct Pin {
    inner: Arc<Inner>,
    task: TaskId,
    /// Whether dropping the pin updates the task's last-use time.
    is_use: bool,
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pin")
            .field("task", &self.task)
            .finish_non_exhaustive()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if self.is_use {
            self.inner.touch(self.task);
        }
        self.inner.unpin(self.task);
    }
}
