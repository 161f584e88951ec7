//! State shared by the store's threads: tasks, reservations and pins.
//!
//! Lock order: the catalog first, then a task's state. Neither lock is held during disk I/O.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::memory;
use dfnode_tracker::{BlockDigest, BlockIndex, MAX_SMALL_FILE_BYTES, Meta, TaskId, VersionId};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::catalog::Catalog;
use super::clock::SteadyClock;
use super::entry::{BlockLocation, Entry, ReservationState, SignedBlockDigests};
use super::error::{ReadError, ReserveError};
use super::holds::HoldTable;
use super::index::Index;
use super::outside::{OutsideTasks, saved_path};
use super::source_metadata::About;
use super::{DEFAULT_SHARE_SPACE, Portion, ReservationScope, StoreConfig, StoreEvent};
use crate::blocks::committer::Committer;
use crate::blocks::files::{is_disk_fault, path_in, unlink};
use crate::blocks::progress::WriteFailure;
use crate::blocks::writer::{BlockPart, WriteJob, WriteQueue};
use crate::space::policy::SpaceDecision;

pub(super) struct Inner {
    pub(super) folder: PathBuf,
    /// No other lock is taken while this one is held.
    config: Mutex<StoreConfig>,
    share_space: Mutex<Portion>,
    /// When each task was last uploaded, for the last few seconds.
    uploads: Mutex<BTreeMap<TaskId, Instant>>,
    pub(super) queue: WriteQueue,
    pub(super) committer: Committer,
    pub(super) index: Index,
    pub(super) spare_index: Index,
    pub(super) holds: HoldTable,
    pub(super) clock: SteadyClock,
    pub(super) outside: OutsideTasks,
    /// Tells that containerd may soon have a file which can replace a fresh copy.
    pub(super) layer_completed: Notify,
    pub(super) written_bytes: AtomicU64,
    pub(super) evicted_tasks: AtomicU64,
    pub(super) refused_bytes: AtomicU64,
    /// What clients have got since the disk was last measured for them.
    pub(super) unchecked_bytes: AtomicU64,
    /// The length of the drafts that callers are about to allocate.
    pub(super) awaited_bytes: AtomicU64,
    pub(super) is_tight: AtomicBool,
    /// The bytes that a pack which is being dissolved will free. Eviction counts them as free already.
    pub(super) leaving_bytes: AtomicU64,
    catalog: Mutex<Catalog>,
    /// Serializes reservations, so that two cannot claim the same free space.
    pub(super) admission: Mutex<()>,
    events: mpsc::UnboundedSender<StoreEvent>,
}

impl Inner {
    pub(super) fn new(
        folder: PathBuf,
        config: StoreConfig,
        index: Index,
        events: mpsc::UnboundedSender<StoreEvent>,
    ) -> Self {
        let catalog = Mutex::new(Catalog::new(folder.clone(), config.cache_bytes));
        Self {
            spare_index: Index::spare(&folder),
            holds: HoldTable::default(),
            clock: SteadyClock::load(&folder),
            folder,
            config: Mutex::new(config),
            uploads: Mutex::default(),
            share_space: Mutex::new(DEFAULT_SHARE_SPACE),
            queue: WriteQueue::new(),
            committer: Committer::new(),
            index,
            outside: OutsideTasks::default(),
            layer_completed: Notify::new(),
            written_bytes: AtomicU64::new(0),
            evicted_tasks: AtomicU64::new(0),
            refused_bytes: AtomicU64::new(0),
            unchecked_bytes: AtomicU64::new(0),
            awaited_bytes: AtomicU64::new(0),
            is_tight: AtomicBool::new(false),
            leaving_bytes: AtomicU64::new(0),
            catalog,
            admission: Mutex::new(()),
            events,
        }
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn config(&self) -> StoreConfig {
        self.config
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn share_space(&self) -> MutexGuard<'_, Portion> {
        self.share_space
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn uploads(&self) -> MutexGuard<'_, BTreeMap<TaskId, Instant>> {
        self.uploads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_config(&self, config: StoreConfig) {
        let mut catalog = self.catalog();
        catalog.set_quota(config.cache_bytes);
        *self.config.lock().unwrap_or_else(PoisonError::into_inner) = config;
    }

    pub(super) fn path_of(&self, task: TaskId, generation: u64) -> PathBuf {
        path_in(&self.folder, task, generation)
    }

    /// Returns a watch for each pending reservation.
    pub(super) fn openings(&self) -> Vec<watch::Receiver<ReservationState>> {
        let catalog = self.catalog();
        let watches = catalog.open_entries().map(|entry| entry.opened.subscribe());
        watches
            .filter(|opened| *opened.borrow() == ReservationState::Pending)
            .collect()
    }

    pub(super) fn entry(&self, task: TaskId) -> Option<Arc<Entry>> {
        self.catalog().entry(task).cloned()
    }

    pub(super) fn version(&self, task: TaskId, version: VersionId) -> Option<Arc<Entry>> {
        self.entry(task).filter(|entry| entry.version == version)
    }

    /// Finds or creates the entry for a version. The flag is `true` if the entry is new and needs [`Self::open`].
    pub(super) fn enter(&self, task: TaskId, meta: &Meta, about: About) -> (Arc<Entry>, bool) {
        if let Some(entry) = self.version(task, meta.version)
            && entry.meta().is_same_version(meta)
        {
            entry.refresh(meta, about);
            self.catalog().charge(task, entry.needed_bytes());
            self.committer.touch(&entry, 0);
            return (entry, false);
        }
        self.remove(task);
        let entry = self.catalog().enter(|generation, unwritten| {
            let path = self.path_of(task, generation);
            Entry::new(task, meta, about, (generation, path), unwritten)
        });
        (entry, true)
    }

    /// Reserves space for a new entry and creates its file. Blocking.
    pub(super) fn open(self: &Arc<Self>, entry: &Arc<Entry>, wanted: ReservationScope) {
        let made = self.admit_for(entry, wanted).and_then(|()| {
            entry.create_file().map_err(|error| ReserveError::Io {
                why: error.to_string(),
            })
        });
        match made {
            Ok(Some(waiting)) => {
                self.queue.push(waiting.into_iter().map(|block| WriteJob {
                    entry: Arc::clone(entry),
                    block,
                    part: BlockPart::Whole,
                }));
                self.committer.touch(entry, 0);
                entry.announce();
            }
            Ok(None) => unlink(&entry.path),
            Err(error) => {
                debug!(task = %entry.task, %error, "cannot reserve space in the cache");
                self.remove_generation(entry.task, Some(entry.generation), error);
            }
        }
    }

    /// Ends the freshness of an entry unless all fresh files fit into `room` bytes of memory. Blocking.
    pub(super) fn limit_fresh(&self, entry: &Entry, room: fn() -> u64) {
        let is_too_much = || {
            let room = room();
            let catalog = self.catalog();
            let fresh = catalog.open_entries().filter(|it| it.is_fresh());
            fresh.map(|it| it.charge()).sum::<u64>() > room
        };
        let is_large = entry.whole_bytes() > MAX_SMALL_FILE_BYTES;
        if entry.grows() || is_large && entry.is_fresh() && is_too_much() {
            entry.end_fresh();
        }
    }

    /// Reserves space for `part` more bytes, or else for the whole task. Blocking.
    pub(super) fn admit(&self, entry: &Entry, part: Option<u64>) -> Result<(), ReserveError> {
        let _one_at_a_time = self
            .admission
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let rest = entry.whole_bytes().saturating_sub(entry.charge());
        let part = part.filter(|part| *part < rest);
        self.make_room(entry, part.unwrap_or(rest))?;
        entry.set_part(part.is_some());
        self.limit_fresh(entry, memory::unsynced_bytes);
        Ok(())
    }

    /// Extends a partial reservation to blocks that no caller has asked for, such as those that a digest needs. The task
    /// fails if they have no room. Blocking.
    fn reserve_written(&self, entry: &Entry) {
        let excess = || entry.written_bytes().saturating_sub(entry.charge());
        if !entry.is_part() || excess() == 0 || entry.has_outside() {
            return;
        }
        let turn = self.admission.lock();
        let made = self.make_room(entry, excess());
        drop(turn);
        if made.is_err_and(|error| error != ReserveError::Gone) {
            self.fail(entry, WriteFailure::NoSpace);
        }
    }

    /// Reserves `need` more bytes for a task, evicting others as necessary.
    pub(super) fn make_room(&self, entry: &Entry, need: u64) -> Result<(), ReserveError> {
        let mut config = self.limits_for(entry);
        let mut may_raise = config.spare_bytes.is_none();
        loop {
            let free = self.free_bytes();
            let room = self.catalog().try_reserve(&config, entry, need, free);
            match room {
                SpaceDecision::Enough => return Ok(()),
                SpaceDecision::None(ReserveError::NoRoom { .. }) if may_raise => {
                    config.cache_bytes = self.quota_beside_shares(entry);
                    may_raise = false;
                }
                // If the task was pinned meanwhile, the next iteration picks another.
                SpaceDecision::Evict(task) => _ = self.evict(task),
                SpaceDecision::None(error) => {
                    let catalog = self.catalog();
                    if catalog.is_protected(entry.task) {
                        let all = catalog.protected_bytes().saturating_add(need);
                        self.refused_bytes.store(all, Ordering::Relaxed);
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Whether a task of this size would fit. Blocking.
    pub(super) fn would_fit(&self, task: Option<TaskId>, bytes: u64) -> bool {
        let free = self.free_bytes();
        let mut config = self.config();
        let catalog = self.catalog();
        config.cache_bytes = catalog.whole_quota(&config);
        catalog.would_fit(&config, task, bytes, free)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        super::disk_bytes(&self.folder).map_or(u64::MAX, |(_, free)| free)
    }

    pub(super) fn emit(&self, event: StoreEvent) {
        // The receiver is gone during shutdown.
        let _ = self.events.send(event);
    }

    /// Removes a task, its file and its records; returns the bytes that it was charged.
    pub(super) fn remove(&self, task: TaskId) -> u64 {
        self.remove_newer(task)
            .unwrap_or_else(|| self.remove_generation(task, None, ReserveError::Gone))
    }

    /// Removes a task that this release cannot read; returns the bytes that it took, if there is one.
    pub(super) fn remove_newer(&self, task: TaskId) -> Option<u64> {
        let newer = self.catalog().take_newer(task)?;
        for file in &newer.files {
            unlink(file);
        }
        self.committer.schedule_removal(task);
        Some(newer.bytes)
    }

    pub(super) fn remove_generation(
        &self,
        task: TaskId,
        generation: Option<u64>,
        why: ReserveError,
    ) -> u64 {
        let taken = {
            let mut catalog = self.catalog();
            let here = catalog.entry(task).map(|entry| entry.generation);
            let is_it = generation.is_none_or(|wanted| here == Some(wanted));
            is_it.then(|| catalog.take(task)).flatten()
        };
        let Some((entry, charge)) = taken else {
            return 0;
        };
        self.delete(&entry, why);
        charge
    }

    /// Deletes the file and records of a task that has left the catalog.
    pub(super) fn delete(&self, entry: &Entry, why: ReserveError) {
        self.retire(entry, why);
        unlink(&entry.path);
        self.committer.schedule_removal(entry.task);
    }

    /// Ends a task that has left the catalog, but keeps its file and its rows in the index.
    pub(super) fn retire(&self, entry: &Entry, why: ReserveError) {
        let had_outside = entry.has_outside();
        self.queue.count_waiting(0, entry.remove(why));
        if had_outside {
            saved_path::remove(entry);
        }
        entry.unlink_former_path();
    }

    /// Accounts for a written block and schedules its commit.
    pub(super) fn written(&self, entry: &Arc<Entry>, bytes: u64) {
        self.reserve_written(entry);
        self.queue.count_waiting(0, bytes);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        let to_sync = if entry.is_fresh() { 0 } else { bytes };
        self.committer.touch(entry, to_sync);
    }

    /// Stops writing a task. Written blocks are kept, and a new reservation resumes from them.
    pub(super) fn fail(&self, entry: &Entry, failure: WriteFailure) {
        warn!(task = %entry.task.short(), %failure, "a download can no longer be written to the cache");
        self.queue.count_waiting(0, entry.fail(failure.clone()));
        self.emit(StoreEvent::Failed {
            task: entry.task,
            failure,
        });
    }

    /// Returns a task's signed digests. Blocking. An unreadable index is an error, because an empty set of digests
    /// would accept every block.
    pub(super) fn digests(&self, entry: &Entry) -> Result<Arc<SignedBlockDigests>, ReadError> {
        if let Some(digests) = entry.digests() {
            return Ok(digests);
        }
        let loaded = entry.load_digests(|| self.index.batches(entry.task));
        loaded.map_err(|error| {
            warn!(task = %entry.task.short(), %error, "cannot read the digests of a cached file");
            io::Error::other(error.to_string()).into()
        })
    }

    /// Verifies the unverified blocks in `range`, then drops and returns the damaged ones. Blocking.
    ///
    /// Does nothing if the number of external modifications still equals `touches`.
    pub(super) fn audit(
        &self,
        entry: &Arc<Entry>,
        range: &Range<u64>,
        touches: Option<u64>,
    ) -> Result<Vec<BlockIndex>, ReadError> {
        entry.check(Clock::now())?;
        if touches == Some(entry.touches()) {
            return Ok(Vec::new());
        }
        let (unverified, round) = entry.unverified(range);
        if unverified.is_empty() {
            return Ok(Vec::new());
        }
        let digests = self.digests(entry)?;
        let mut damaged = Vec::new();
        for block in unverified {
            match entry.verify(block, &digests, round) {
                Ok(true) => {}
                Err(error) if self.keep_unreadable(entry, block, &error) => {
                    for lost in damaged {
                        self.outside.report_lost(entry, lost);
                    }
                    return Err(error);
                }
                Ok(false) | Err(_) => {
                    self.discard(entry, block);
                    damaged.push(block);
                }
            }
        }
        Ok(damaged)
    }

    /// Notes a failed read, and returns whether the block must stay. A held file may have no other copy, and its disk
    /// may come back.
    fn keep_unreadable(&self, entry: &Entry, block: BlockIndex, error: &ReadError) -> bool {
        warn!(task = %entry.task.short(), %block, ?error, "a block cannot be read");
        entry.set_unverified(block);
        let mut catalog = self.catalog();
        catalog.set_unreadable(entry.task, true);
        catalog.is_held(entry.task)
    }

    /// Reads a block, verifying it if necessary. Returns `None` if it is damaged. Blocking.
    pub(super) fn read(
        &self,
        entry: &Arc<Entry>,
        block: BlockIndex,
        digest: Option<BlockDigest>,
    ) -> Result<Option<Bytes>, ReadError> {
        entry.check(Clock::now())?;
        let round = entry.round();
        let (range, exact, verified) = match entry.locate(block) {
            BlockLocation::Memory(bytes) => return Ok(Some(bytes)),
            BlockLocation::Nowhere => return Err(ReadError::Absent),
            BlockLocation::Outside => {
                let Some(bytes) = self.read_outside(entry, block) else {
                    // The block was lost, or has just been recalled.
                    return self.read(entry, block, digest);
                };
                let is_sound = digest.is_none_or(|digest| BlockDigest::of(&bytes) == digest);
                return Ok(is_sound.then_some(bytes));
            }
            BlockLocation::File {
                range,
                exact,
                verified,
            } => (range, exact, verified),
        };
        let bytes = match entry.read_range(&range, exact) {
            Err(error) if is_disk_fault(&error) && !self.keep_unreadable(entry, block, &error) => {
                None
            }
            read => read?,
        };
        if matches!(entry.locate(block), BlockLocation::Outside) {
            // The task's own file has just been dropped.
            return self.read(entry, block, digest);
        }
        let Some(bytes) = bytes else {
            return Ok(None);
        };
        let is_sound = match digest {
            Some(digest) => BlockDigest::of(&bytes) == digest,
            None => verified || self.digests(entry)?.allow(block, &bytes),
        };
        if is_sound && !verified {
            entry.set_verified(block, round);
        }
        Ok(is_sound.then_some(bytes))
    }

    /// Drops an untrusted block.
    pub(super) fn discard(&self, entry: &Arc<Entry>, block: BlockIndex) {
        self.queue.count_waiting(0, entry.discard(block));
        self.catalog().set_secured(entry.task, false);
        self.committer.touch(entry, 0);
    }

    pub(super) fn unpin(&self, task: TaskId) {
        let is_last = self.catalog().unpin(task);
        if let Some(entry) = self.entry(task).filter(|_| is_last) {
            entry.close_idle();
        }
    }

    /// Closes the files of unpinned entries. Runs after a commit, because a write may have outlasted the last pin.
    pub(super) fn close_unpinned(&self, entries: &[&Arc<Entry>]) {
        let catalog = self.catalog();
        let is_pinned = |entry: &&&Arc<Entry>| catalog.is_pinned(entry.task);
        let idle: Vec<_> = entries.iter().filter(|entry| !is_pinned(entry)).collect();
        drop(catalog);
        for entry in idle {
            entry.close_idle();
        }
    }

    /// Updates the task's last-use time.
    pub(super) fn touch(&self, task: TaskId) {
        let entry = self.catalog().touch(task);
        if let Some(entry) = entry {
            self.committer.touch(&entry, 0);
        }
    }

    /// Records a read and periodically closes idle files, which bounds the number of open files.
    pub(super) fn note_read(&self, task: TaskId) {
        let idle = self.catalog().note_read(task);
        for entry in idle {
            entry.close_idle();
        }
    }
}
