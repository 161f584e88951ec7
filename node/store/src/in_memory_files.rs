//! Keeps a file that was read from a pack in memory, so that reading it takes no room and evicts nothing.
//!
//! Such a *loose* file is a whole task for callers and peers, but has no charge, no file and no row in the index. Its pack
//! goes on standing for it until it *settles* on the disk, or is removed or replaced. It may therefore leave the memory at
//! any time, and be unpacked again.

mod list;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_tracker::{SignedBatch, TaskId};
use tracing::debug;

use self::list::InMemoryFile;
pub(crate) use self::list::InMemoryFiles;
use crate::entry::Entry;
use crate::inner::Inner;
use crate::packs::InPack;
use crate::{ImportedTask, Pin, PutError, Store, StoreEvent, TaskSummary};

/// The limit on the memory of the loose files that are not in use. Each counts [`ENTRY_BYTES`] more.
const MAX_LOOSE_BYTES: u64 = 32 * 1024 * 1024;
const ENTRY_BYTES: u64 = 4096;
/// Most file systems give each file whole blocks of this length.
const DISK_BLOCK_BYTES: u64 = 4096;
/// A loose file stays for this long after it was last asked for.
const LIFETIME: Duration = Duration::from_secs(30);

/// The room that a loose file may take on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpillPolicy {
    /// What is free within all limits.
    Spare,
    /// What its pack leaves.
    OfPack,
    /// That of other files too.
    Any,
}

/// Lets the files of a pack lie on the disk beside it, without evicting anything for them. If the pack is still there when
/// this is dropped, those copies go.
#[derive(Debug)]
pub struct UnpackPermit {
    store: Store,
    pack: TaskId,
    bytes: u64,
    /// Whether the disk seems to have room for the copies.
    pub has_room: bool,
    files: Vec<(TaskId, Pin)>,
}

impl UnpackPermit {
    /// Writes loose files to the disk, and returns whether all are there. Blocking.
    pub fn copy(&mut self, files: Vec<(TaskId, Pin)>) -> bool {
        self.files = files;
        let inner = self.store.inner();
        let oldest = inner.catalog().least_used().map(|it| it.used_at_ms);
        let copy = |task| {
            // If a crash leaves the pack too, the copies must be evicted first.
            if let Some(oldest) = oldest {
                inner
                    .catalog()
                    .set_used_at_ms(task, oldest.saturating_sub(1));
            }
            let entry = inner.entry(task);
            entry.is_some_and(|entry| inner.settle(&entry, SpillPolicy::OfPack))
        };
        self.has_room && self.files.iter().all(|it| copy(it.0))
    }

    /// Settles the files, because their pack has gone. Returns how many the disk has not taken. Blocking.
    pub fn finish(mut self) -> usize {
        let mut lost = 0;
        for (task, _in_use) in std::mem::take(&mut self.files) {
            if self.store.settle(task, SpillPolicy::OfPack) {
                self.store.touch(task);
            } else {
                // Another pack may have an older version.
                self.store.note_unpacked(task);
                lost += 1;
            }
        }
        lost
    }
}

impl Drop for UnpackPermit {
    fn drop(&mut self) {
        let inner = self.store.inner();
        for (task, in_use) in std::mem::take(&mut self.files) {
            drop(in_use);
            if self
                .store
                .find_in_pack(task)
                .is_some_and(|it| it.pack == self.pack)
            {
                inner.evict(task);
            }
        }
        inner.leaving_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[doc(hidden)]
impl Store {
    fn loose_files(&self) -> MutexGuard<'_, VecDeque<InMemoryFile>> {
        let files = self.0.loose.0.lock();
        files.unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists `entry` as just used if it is loose, and otherwise not at all.
    fn relist(&self, entry: &Entry) {
        let listed = entry.loose().map(|bytes| InMemoryFile {
            task: entry.task,
            bytes: bytes.len() as u64 + ENTRY_BYTES,
            used: Clock::now(),
        });
        let mut files = self.loose_files();
        files.retain(|it| it.task != entry.task);
        files.extend(listed);
    }

    pub(crate) fn is_loose(&self, task: TaskId) -> bool {
        let catalog = self.inner().catalog();
        catalog.is_compact(task) == Some(false)
            && catalog.entry(task).is_some_and(|it| it.is_loose())
    }

    /// Makes verified `bytes` a loose file, which replaces what the task has.
    ///
    /// # Errors
    /// If they do not have the version's length.
    pub fn add_loose(
        &self,
        ImportedTask { task, meta, about }: ImportedTask,
        batch: SignedBatch,
        bytes: Bytes,
    ) -> Result<(), PutError> {
        let meta = &meta;
        if meta.layout.length() != Some(bytes.len() as u64) {
            return Err(PutError::Length(batch.first));
        }
        let inner = self.inner();
        inner.remove(task);
        let entry = inner.catalog().enter(|generation, unwritten| {
            let place = (generation, inner.path_of(task, generation));
            let entry = Entry::new(task, meta, about, place, unwritten);
            entry.make_loose(bytes, batch);
            entry
        });
        self.relist(&entry);
        Ok(())
    }

    /// Writes a task to the disk, if it is loose and finds room. Returns whether it is there; no pack stands for it then.
    /// Blocking.
    pub fn settle(&self, task: TaskId, room: SpillPolicy) -> bool {
        let Some(entry) = self.inner().entry(task) else {
            return false;
        };
        let is_settled = self.inner().settle(&entry, room);
        self.relist(&entry);
        if is_settled {
            self.note_settled(task);
        }
        is_settled
    }

    /// Writes a loose file to the disk, evicting others than its `pack` first. The pack goes on standing for it. Blocking.
    pub fn settle_beside_pack(&self, task: TaskId, pack: TaskId) {
        self.touch(pack);
        self.make_regular(pack);
        if let Some(entry) = self.inner().entry(task) {
            self.inner().settle(&entry, SpillPolicy::Any);
            self.relist(&entry);
        }
    }

    /// Whether the task of a file can go, because a pack stands for the same version and is as public. Otherwise no
    /// pack stands for it from now on. Blocking.
    pub fn can_return_to_pack(&self, task: TaskId) -> bool {
        let (Some(own), Some(found)) = (self.summary(task), self.find_in_pack(task)) else {
            return false;
        };
        let is_as_public = |it: TaskSummary| it.meta.public || !own.meta.public;
        let is_copy = own.meta.version == found.row().version()
            && self.summary(found.pack).is_some_and(is_as_public);
        if !is_copy
            && self
                .locate(task, None)
                .is_some_and(|it| it.pack().is_none())
        {
            self.note_unpacked(task);
        }
        // Another job may wait for its copies.
        is_copy && !self.is_loose(task) && !self.inner().catalog().is_protected(task)
    }

    /// The loose files that must leave the memory, by [`Self::release_loose`].
    pub fn take_surplus_loose(&self) -> Vec<TaskId> {
        let (now, mut surplus) = (Clock::now(), Vec::new());
        let mut files = self.loose_files();
        let mut total: u64 = files.iter().map(|it| it.bytes).sum();
        files.retain(|it| {
            let is_due = total > MAX_LOOSE_BYTES || now.saturating_since(it.used) > LIFETIME;
            if !is_due || self.inner().catalog().is_pinned(it.task) {
                return true;
            }
            total -= it.bytes;
            surplus.extend(self.is_loose(it.task).then_some(it.task));
            false
        });
        surplus
    }

    /// Leaves a loose file to its pack.
    pub fn release_loose(&self, task: TaskId) {
        self.inner().remove(task);
    }

    /// Whether a pack can be removed now, and the disk would keep its floor with the pack's files in its place. Blocking.
    pub fn can_dissolve(&self, pack: TaskId) -> bool {
        let (inner, Some(table)) = (self.inner(), self.pack_table(pack)) else {
            return false;
        };
        let padding = |length: u64| length.next_multiple_of(DISK_BLOCK_BYTES) - length;
        let growth: u64 = table.rows.iter().map(|it| padding(it.length)).sum();
        let wanted = inner.config().free_floor_bytes.saturating_add(growth);
        inner.free_bytes() >= wanted && !inner.catalog().is_pinned(pack)
    }

    /// Prepares to copy these `files` out of a pack that is about to go. Blocking.
    pub fn leave_pack(&self, pack: TaskId, files: &[InPack]) -> UnpackPermit {
        let (inner, lengths) = (self.inner(), files.iter().map(|it| it.row().length));
        let padded = lengths
            .clone()
            .map(|it| it.next_multiple_of(DISK_BLOCK_BYTES));
        let has_room = inner.free_bytes() >= padded.sum::<u64>();
        let (store, bytes) = (self.clone(), lengths.sum());
        inner.leaving_bytes.fetch_add(bytes, Ordering::Relaxed);
        UnpackPermit {
            store,
            pack,
            bytes,
            has_room,
            files: Vec::new(),
        }
    }

    /// Evicts a loose file, because its blocks cannot be replaced. Returns whether `entry` was one.
    pub(crate) fn reject_loose(&self, entry: &Entry) -> bool {
        let (task, is_loose) = (entry.task, entry.is_loose());
        if is_loose {
            self.remove(task);
            self.inner().emit(StoreEvent::Evicted { task });
        }
        is_loose
    }
}

impl Inner {
    fn settle(&self, entry: &Arc<Entry>, room: SpillPolicy) -> bool {
        let _one_at_a_time = self
            .admission
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let Some(bytes) = entry.loose() else {
            return !entry.progress.borrow().gone;
        };
        let need = bytes.len() as u64;
        let has_room = match room {
            SpillPolicy::Spare => {
                let (config, free) = (self.limits_for(entry), self.free_bytes());
                self.catalog().has_spare_room(&config, need, free)
            }
            SpillPolicy::OfPack => true,
            SpillPolicy::Any => self.make_room(entry, need).is_ok(),
        };
        if !has_room {
            return false;
        }
        let written = entry.write_loose(&bytes);
        let mut catalog = self.catalog();
        if catalog.peek(entry.task, |it| it.generation) != Some(entry.generation) {
            return false;
        }
        if let Err(error) = written {
            catalog.exempt(entry.task);
            entry.set_part(false);
            debug!(task = %entry.task, %error, "cannot write an unpacked file");
            return false;
        }
        catalog.admit(entry.task, need);
        drop(catalog);
        self.written_bytes.fetch_add(need, Ordering::Relaxed);
        self.committer.touch(entry, 0);
        true
    }
}
