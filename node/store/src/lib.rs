//! The crash-safe block cache on disk.
//!
//! Each version of a task has one file, written out of order. After [`put`](Store::put), a block can be read from
//! memory at once. Writer threads copy it into the file. At most one second or 64 MiB later, a commit begins
//! that records the block in the index. After a crash, unlisted blocks count as missing, and the others are verified.
//! A commit syncs the file first, unless that is new and was promised to nobody (`entry/deferred_sync.rs`).
//!
//! Every method may be called from an event loop: disk work happens on the store's threads or on the
//! runtime's blocking ones. [`Store::open`], [`Store::open_file`] and [`Store::remove`] make a few short
//! system calls of their own.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

mod blocks;
mod catalog;
mod clock;
mod config;
pub mod containerd;
mod entry;
mod error;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod holds;
#[doc(hidden)]
pub mod in_memory_files;
mod index;
mod inner;
mod lookup;
pub mod notes;
pub mod outside;
#[doc(hidden)]
pub mod packs;
mod record;
mod recovery;
mod set_aside_versions;
mod source_metadata;
mod space;
#[cfg(test)]
mod tests;
pub mod whole_digest;

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::simulated;
use dfnode_tracker::TaskId;
use tokio::sync::mpsc;

pub use self::blocks::progress::{Progress, WriteFailure};
#[doc(hidden)]
pub use self::blocks::room_for_clients::ClientWriteGuard;
use self::catalog::Catalog;
#[doc(hidden)]
pub use self::catalog::ProtectedFrom;
pub use self::config::{StoreConfig, disk_bytes};
use self::entry::Entry;
pub use self::entry::MAX_FRESH_TIME;
pub use self::error::{OpenError, PutError, ReadError, ReserveError};
use self::inner::Inner;
#[doc(hidden)]
pub use self::lookup::locate::{LocatedVersion, LocationKind};
pub use self::lookup::report_types::{
    ImportedTask, StoreEvent, StoreStats, StoredTask, TaskSummary,
};
use self::recovery::lock::FolderLock;
pub use self::recovery::reconcile::{clear, remove_oldest_file};
pub use self::recovery::startup_tasks::StoredTasks;
pub use self::source_metadata::About;
#[doc(hidden)]
pub use self::space::reservation_purpose::ReservationScope;
#[doc(hidden)]
pub use self::space::reserve::BaseGuard;
pub use self::space::reserve::Pin;
pub use self::space::retention_budget::SpaceLimits;
pub use self::space::size_or_percent::{DEFAULT_SHARE_SPACE, Portion};
pub use self::space::space_notifier::{CacheRetries, SpaceWatch, SpaceWatchFactory, WORTH_BYTES};
#[doc(hidden)]
pub use self::{clock::SteadyClock, holds::in_memory::UnsavedHold, set_aside_versions::version_id};

/// A cheaply cloneable handle to the store.
///
/// Dropping the last handle writes and commits all pending data, then unlocks the folder.
#[derive(Debug, Clone)]
pub struct Store(Arc<BackgroundThreads>);

/// The result of [`Store::open`].
#[derive(Debug)]
pub struct Opened {
    /// The store.
    pub store: Store,
    /// The tasks found on disk.
    pub tasks: Vec<StoredTask>,
    /// Evictions and write failures, at most two events per stored task.
    pub events: mpsc::UnboundedReceiver<StoreEvent>,
}

struct BackgroundThreads {
    inner: Arc<Inner>,
    writers: Mutex<Vec<JoinHandle<()>>>,
    committer: Mutex<Option<JoinHandle<()>>>,
    packs: packs::Packs,
    loose: in_memory_files::InMemoryFiles,
    /// Released last, after all writes have ended.
    _lock: FolderLock,
}

impl std::fmt::Debug for BackgroundThreads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("folder", &self.inner.folder)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store in `folder`, creating it if necessary. Files that an older release hard-linked to outputs are
    /// copied first, which takes as long as the disk needs.
    ///
    /// # Errors
    /// If another process has it open or the folder cannot be used. If the index is damaged, the store starts with
    /// only the pinned and shared files instead of failing.
    pub fn open(folder: &Path, config: StoreConfig) -> Result<Opened, OpenError> {
        let (mut opened, tasks) = Self::open_lazily(folder, config, false)?;
        opened.store.inner().enforce_quota();
        opened.tasks.extend(tasks);
        Ok(opened)
    }

    /// Like [`Self::open`], but leaves [`Opened::tasks`] empty and returns the tasks in a fraction of the memory. Call
    /// [`Self::begin_evicting`] next.
    ///
    /// `has_record` says that the node has a cluster's record, from which a release without [`holds`] may have made
    /// promises.
    ///
    /// # Errors
    /// As [`Self::open`].
    #[doc(hidden)]
    pub fn open_lazily(
        folder: &Path,
        config: StoreConfig,
        has_record: bool,
    ) -> Result<(Opened, StoredTasks), OpenError> {
        let (events, received) = mpsc::unbounded_channel();
        let (inner, lock, tasks) = recovery::reconcile::reopen(folder, config, has_record, events)?;
        let inner = Arc::new(inner);
        let failed = |source| OpenError::Folder {
            path: folder.to_owned(),
            source,
        };
        let writers = (0..inner.config().writers.max(1))
            .map(|number| spawn(&inner, format!("store-write-{number}"), blocks::writer::run))
            .collect::<io::Result<Vec<_>>>()
            .map_err(failed)?;
        let committer =
            spawn(&inner, "store-commit".to_owned(), blocks::committer::run).map_err(failed)?;
        let threads = BackgroundThreads {
            inner,
            writers: Mutex::new(writers),
            committer: Mutex::new(Some(committer)),
            packs: packs::Packs::default(),
            loose: in_memory_files::InMemoryFiles::default(),
            _lock: lock,
        };
        let opened = Opened {
            store: Self(Arc::new(threads)),
            tasks: Vec::new(),
            events: received,
        };
        Ok((opened, tasks))
    }

    /// Evicts what exceeds the quota, except for held tasks.
    #[doc(hidden)]
    pub fn begin_evicting(&self) {
        self.inner().enforce_quota();
    }

    /// The clock of [`About::validated_at_ms`].
    #[doc(hidden)]
    pub fn clock(&self) -> SteadyClock {
        self.inner().clock
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.0.inner
    }

    /// Flushes the store, then unlocks the folder unless another handle exists.
    pub async fn close(self) {
        self.save_unpacked().await;
        self.flush().await;
        // Joining fails only after a panic, which has already been reported.
        let _ = spawn_blocking(move || drop(self)).await;
    }

    /// Changes the limits, but not the number of writers. The next [`evict_idle`](Self::evict_idle) enforces them.
    pub fn set_limits(&self, config: StoreConfig) {
        self.inner().set_config(config);
    }

    /// Every task in the store.
    pub fn list(&self) -> Vec<TaskSummary> {
        let catalog = self.inner().catalog();
        catalog.scan(|entry| summary(&catalog, entry)).collect()
    }

    /// One task of [`Self::list`].
    #[doc(hidden)]
    pub fn summary(&self, task: TaskId) -> Option<TaskSummary> {
        let catalog = self.inner().catalog();
        catalog.peek(task, |entry| summary(&catalog, entry))
    }

    /// Returns a task's origin metadata.
    pub fn about(&self, task: TaskId) -> Option<About> {
        self.inner().entry(task).map(|entry| entry.about())
    }

    /// Returns usage statistics.
    pub fn stats(&self) -> StoreStats {
        let inner = self.inner();
        let catalog = inner.catalog();
        StoreStats {
            used_bytes: catalog.used_bytes(),
            cache_bytes: catalog.whole_quota(&inner.config()),
            tasks: catalog.len(),
            waiting_bytes: u64::try_from(*inner.queue.waiting().borrow()).unwrap_or(0),
            written_bytes: inner.written_bytes.load(Ordering::Relaxed),
            evicted_tasks: inner.evicted_tasks.load(Ordering::Relaxed),
        }
    }
}

fn summary(catalog: &Catalog, entry: &Entry) -> TaskSummary {
    let held = entry.held();
    TaskSummary {
        task: entry.task,
        meta: entry.meta(),
        about: entry.about(),
        blocks: held.written.len(),
        bytes: held.written_bytes(),
        complete: entry.is_complete(),
        pinned: catalog.is_pinned(entry.task) || catalog.is_protected(entry.task),
        used_at_ms: entry.used_at_ms(),
    }
}

fn spawn(inner: &Arc<Inner>, name: String, run: fn(&Inner)) -> io::Result<JoinHandle<()>> {
    let (inner, host) = (Arc::clone(inner), simulated::host());
    std::thread::Builder::new().name(name).spawn(move || {
        simulated::set_host(host);
        run(&inner);
    })
}

impl Drop for BackgroundThreads {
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
        self.inner.spare_index.close();
    }
}
