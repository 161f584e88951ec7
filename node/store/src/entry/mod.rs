//! One version of a task: its file, its pending writes and its verification state.
//!
//! A block is first *pending* (in memory, readable at once), then *written* (in the file, readable by descriptor), then
//! *durable* (listed in the index, and synced except as in `deferred_sync`). The state lock is not held while the file is
//! opened, written, read or synced.

mod blake3_subtrees;
mod compact;
mod deferred_sync;
mod equal_outside_files;
mod file;
mod in_memory;
mod outside;
mod parked_output;
mod partial_blocks;
mod reassigned;
mod reserved_space;
mod snapshot;
mod unreserved;
mod verification;
mod write_coalescing;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, BlockIndex, Meta, SignedBatch, TaskId, VersionId};
use tokio::sync::{oneshot, watch};

use self::blake3_subtrees::Subtrees;
pub(super) use self::compact::CompactEntry;
pub use self::deferred_sync::MAX_FRESH_TIME;
use self::deferred_sync::UnsyncedCopy;
use self::outside::OutsideState;
pub(super) use self::outside::{FileFingerprint, MAX_TWINS, OutsideMode};
use self::reserved_space::TaskSpaceAccount;
pub(super) use self::reserved_space::TotalUnwrittenBytes;
use self::verification::Verification;
pub(super) use self::verification::{FileStamp, SignedBlockDigests};
pub(super) use self::write_coalescing::FULL_RUN_BYTES;
use crate::blocks::progress::WriteFailure;
use crate::error::{PutError, ReserveError};
use crate::index::IndexedTask;
use crate::outside::CopyReason;
use crate::record::PartialBlock;
use crate::source_metadata::About;

#[cfg(test)]
pub(super) use self::partial_blocks::MAX_BEGUN;

/// Digests that a task's batches may hold, as a multiple of its blocks: signers may overlap.
const MAX_DIGESTS_PER_BLOCK: u32 = 8;
/// Digests that any task's batches may hold, however small it is or while its length is unknown.
const MIN_DIGESTS: u32 = 1 << 16;

/// The state of a task's reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReservationState {
    Pending,
    Ready,
    Failed(ReserveError),
}

pub(super) struct Entry {
    pub(super) task: TaskId,
    pub(super) version: VersionId,
    /// Part of the file name. Never reused, so a late write to a removed task cannot damage its successor.
    pub(super) generation: u64,
    pub(super) path: PathBuf,
    pub(super) opened: watch::Sender<ReservationState>,
    pub(super) progress: TaskSpaceAccount,
    used_at_ms: AtomicU64,
    /// Whether space is reserved only for the requested parts.
    is_part: AtomicBool,
    state: Mutex<State>,
    /// Held during an audit, so that concurrent audits do not verify the same blocks twice.
    pub(super) auditing: tokio::sync::Mutex<()>,
}

/// The lifecycle of a task's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileStage {
    /// The file does not exist yet. Blocks wait in memory.
    Waiting,
    /// Blocks go to the writers as they come.
    Ready,
    /// It is unlinked.
    Removed,
}

/// The state of a task without a reservation, which expects a draft.
enum Unreserved {
    /// Blocks wait in memory. The sender is dropped once the caller has answered.
    Waiting {
        answer: Option<oneshot::Sender<()>>,
        /// Whether a caller has been chosen to offer its draft.
        is_claimed: bool,
    },
    /// Blocks go to the writers.
    Writing,
}

struct State {
    meta: Meta,
    about: About,
    complete: bool,
    stage: FileStage,
    file: Option<Arc<File>>,
    /// The name that the file had under another task id. It stays until the index lists this entry.
    former_path: Option<PathBuf>,
    /// The content of a [loose file](crate::in_memory_files).
    loose: Option<Bytes>,
    pending: BTreeMap<BlockIndex, Bytes>,
    /// Blocks that are being written. Other writers skip them.
    writing: BTreeSet<BlockIndex>,
    /// Blocks whose beginning is in the file.
    begun: BTreeMap<BlockIndex, PartialBlock>,
    /// Batches that the index does not have yet, and the number of the first.
    batches: Vec<SignedBatch>,
    first_batch: u64,
    digests: u32,
    /// Bytes were written that a commit has yet to sync.
    unsynced: bool,
    verification: Verification,
    fresh: Option<Box<UnsyncedCopy>>,
    outside: Option<Box<OutsideState>>,
    unreserved: Option<Unreserved>,
    subtrees: Option<Box<Subtrees>>,
}

impl State {
    fn overlaps(&self, block: BlockIndex, range: &Range<u64>) -> bool {
        let place = self.meta.layout.range_of(block);
        place.start < range.end && range.start < place.end
    }

    /// Forgets what is known about the stored bytes of a block.
    fn took_back(&mut self, block: BlockIndex) {
        self.verification.took_back(block);
        // Without a sync, a power cut could bring the old bytes back, and they may have a digest too.
        self.fresh = None;
    }
}

/// The result of [`Entry::put`].
pub(super) struct PutOutcome {
    /// The file is open: hand the block to a writer.
    pub(super) ready: bool,
    /// The block must be hashed for the file's digest.
    pub(super) has_subtrees: bool,
    /// Bytes added to the pending total. `freed` counts those of a replaced block.
    pub(super) added: u64,
    pub(super) freed: u64,
}

/// Where a block's bytes are.
pub(super) enum BlockLocation {
    Memory(Bytes),
    File {
        range: Range<u64>,
        /// Whether the block must fill its range, so that a short read means damage.
        exact: bool,
        /// Whether the bytes can be used without verifying them again.
        verified: bool,
    },
    /// In the outside file.
    Outside,
    Nowhere,
}

/// The outcome of writing a block.
pub(super) enum WriteOutcome {
    /// The block is in the file, and this many pending bytes are released.
    Done(u64),
    /// The block was replaced meanwhile or the write failed, so it is still pending.
    Again,
    /// The task is gone.
    Dropped,
}

impl Entry {
    pub(super) fn new(
        task: TaskId,
        meta: &Meta,
        mut about: About,
        (generation, path): (u64, PathBuf),
        unwritten: Arc<TotalUnwrittenBytes>,
    ) -> Self {
        about.bound();
        Self {
            task,
            version: meta.version,
            generation,
            path,
            opened: watch::Sender::new(ReservationState::Pending),
            progress: TaskSpaceAccount::new(meta, unwritten),
            used_at_ms: AtomicU64::new(0),
            is_part: AtomicBool::new(false),
            state: Mutex::new(State {
                meta: meta.clone(),
                about,
                complete: false,
                stage: FileStage::Waiting,
                file: None,
                former_path: None,
                loose: None,
                pending: BTreeMap::new(),
                writing: BTreeSet::new(),
                begun: BTreeMap::new(),
                batches: Vec::new(),
                first_batch: 0,
                digests: 0,
                unsynced: false,
                verification: Verification::default(),
                fresh: UnsyncedCopy::of(meta),
                outside: None,
                unreserved: None,
                subtrees: Subtrees::of(meta),
            }),
            auditing: tokio::sync::Mutex::new(()),
        }
    }

    /// Restores a task from the index.
    pub(super) fn restored(
        indexed: &IndexedTask,
        path: PathBuf,
        unwritten: Arc<TotalUnwrittenBytes>,
    ) -> Self {
        let record = &indexed.record;
        let entry = Self::new(
            indexed.task,
            &record.meta,
            record.about.clone(),
            (record.generation, path),
            unwritten,
        );
        entry.opened.send_replace(ReservationState::Ready);
        entry.progress.change(|progress| {
            progress.written = indexed.have.clone();
            true
        });
        entry.used_at_ms.store(record.used_at_ms, Ordering::Relaxed);
        // Space for the missing blocks is reserved only when they are requested.
        entry.set_part(!record.complete && record.meta.layout.length().is_some());
        {
            let mut state = entry.lock();
            state.complete = record.complete;
            (state.fresh, state.subtrees) = (None, None);
            state.stage = FileStage::Ready;
            state.first_batch = indexed.next_batch;
            state.begun = indexed
                .begun
                .iter()
                .map(|begun| (BlockIndex(begun.block), begun.clone()))
                .collect();
            state.digests = indexed
                .batches
                .iter()
                .map(|batch| count(&batch.digests))
                .sum();
        }
        entry
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn used_at_ms(&self) -> u64 {
        self.used_at_ms.load(Ordering::Relaxed)
    }

    /// Only the catalog may call this, because it orders tasks by this time.
    pub(super) fn set_used_at_ms(&self, at: u64) {
        self.used_at_ms.store(at, Ordering::Relaxed);
    }

    pub(super) fn meta(&self) -> Meta {
        self.lock().meta.clone()
    }

    pub(super) fn about(&self) -> About {
        self.lock().about.clone()
    }

    pub(super) fn update_about(&self, change: impl FnOnce(&mut About)) {
        let about = &mut self.lock().about;
        change(about);
        about.bound();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lock().complete
    }

    pub(super) fn set_complete(&self) {
        let state = &mut *self.lock();
        (state.complete, state.subtrees) = (true, None);
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.lock().pending.is_empty()
    }

    /// Whether space is reserved only for parts of the task.
    pub(super) fn is_part(&self) -> bool {
        self.is_part.load(Ordering::Relaxed)
    }

    pub(super) fn set_part(&self, is_part: bool) {
        self.is_part.store(is_part, Ordering::Relaxed);
        let unreserved = self.lock().unreserved.take();
        if unreserved.is_some() {
            // The reservation is for somebody who needs the cache file.
            self.seal(Some(CopyReason::SecondCaller));
        }
    }

    /// The bytes to reserve: the whole version, or only the written bytes if the reservation is partial.
    pub(super) fn needed_bytes(&self) -> u64 {
        if self.is_loose() {
            return 0;
        }
        if self.is_part() {
            return self.written_bytes();
        }
        self.whole_bytes()
    }

    /// The version's length or, while that is unknown, the end of its highest block.
    pub(super) fn whole_bytes(&self) -> u64 {
        let state = self.lock();
        let layout = state.meta.layout;
        layout.length().unwrap_or_else(|| {
            let written = self
                .progress
                .borrow()
                .written
                .runs()
                .last()
                .map_or(0, |run| run.end);
            let pending = state
                .pending
                .last_key_value()
                .map_or(0, |(block, _)| block.0 + 1);
            layout.range_of_run(&(0..written.max(pending))).end
        })
    }

    /// Whether it is a stream whose end is not known yet.
    pub(super) fn grows(&self) -> bool {
        self.lock().meta.layout.length().is_none()
    }

    /// Bytes that are in the file.
    pub(super) fn written_bytes(&self) -> u64 {
        self.progress.borrow().written_bytes()
    }

    /// The bytes that count against the quota.
    pub(super) fn charge(&self) -> u64 {
        self.progress.charge()
    }

    /// Only the catalog may call this, because its totals include the value.
    pub(super) fn set_charge(&self, bytes: u64) {
        self.progress.set_charge(bytes);
    }

    /// Merges newer metadata and clears a write failure, so that writing can resume.
    pub(super) fn refresh(&self, meta: &Meta, about: About) {
        {
            let mut state = self.lock();
            if state.meta.layout.length().is_none() {
                state.meta = meta.clone();
            }
            state.about.merge(about);
        }
        self.progress.change(|progress| {
            let news =
                progress.failure.is_some() || progress.layout.length() != meta.layout.length();
            progress.failure = None;
            if progress.layout.length().is_none() {
                progress.layout = meta.layout;
            }
            news
        });
    }

    /// Queues a block for writing. It is readable at once.
    pub(super) fn put(
        &self,
        block: BlockIndex,
        bytes: Bytes,
        digest: Option<BlockDigest>,
    ) -> Result<PutOutcome, PutError> {
        let mut state = self.lock();
        if state.stage == FileStage::Removed || self.progress.borrow().failure.is_some() {
            return Err(PutError::NotReserved);
        }
        let range = state.meta.layout.range_of(block);
        let (wanted, given) = (range.end - range.start, bytes.len() as u64);
        // While a stream's length is unknown, any block may be the short last one.
        let fits = given == wanted || (state.meta.layout.length().is_none() && given < wanted);
        if !fits || given == 0 {
            return Err(PutError::Length(block));
        }
        let was_written = self.take_back(block);
        if was_written {
            state.unsynced = true;
            state.took_back(block);
        }
        let was_outside = self.take_back_outside(&mut state, block, digest);
        state.begun.remove(&block);
        state.forget_subtrees(block);
        let replaced = state.pending.insert(block, bytes);
        if was_written || was_outside || replaced.is_some() {
            // The whole-file check covered the replaced bytes.
            state.complete = false;
        }
        Ok(PutOutcome {
            ready: state.stage == FileStage::Ready,
            has_subtrees: state.subtrees.is_some(),
            added: given,
            freed: replaced.map_or(0, |old| old.len() as u64),
        })
    }

    /// Removes a block from the written set. Returns whether it was in the set.
    fn take_back(&self, block: BlockIndex) -> bool {
        self.progress.change(|progress| {
            let was_written = progress.written.remove(block);
            progress.epoch += u32::from(was_written);
            was_written
        })
    }

    /// Drops an untrusted block. Returns the pending bytes released.
    pub(super) fn discard(&self, block: BlockIndex) -> u64 {
        let mut state = self.lock();
        self.take_back(block);
        self.take_back_outside(&mut state, block, None);
        state.took_back(block);
        state.forget_subtrees(block);
        state.complete = false;
        state
            .pending
            .remove(&block)
            .map_or(0, |bytes| bytes.len() as u64)
    }

    pub(super) fn put_batch(&self, batch: SignedBatch) -> Result<(), PutError> {
        let mut state = self.lock();
        if state.stage == FileStage::Removed {
            return Err(PutError::NotReserved);
        }
        let blocks = state.meta.layout.blocks().unwrap_or_default();
        let limit = blocks
            .saturating_mul(MAX_DIGESTS_PER_BLOCK)
            .max(MIN_DIGESTS);
        let digests = state.digests.saturating_add(count(&batch.digests));
        if digests > limit {
            return Err(PutError::TooManyBatches);
        }
        state.digests = digests;
        if let Some(fresh) = &mut state.fresh {
            fresh.note_signed(&batch);
        }
        state.batches.push(batch);
        state.verification.drop_digests();
        Ok(())
    }

    /// Where to find a block.
    pub(super) fn locate(&self, block: BlockIndex) -> BlockLocation {
        let state = self.lock();
        let pending = state.pending.get(&block).cloned();
        if let Some(bytes) = pending.or_else(|| state.loose_block(block)) {
            return BlockLocation::Memory(bytes);
        }
        if state.outside.as_ref().is_some_and(|it| it.holds(block)) {
            return BlockLocation::Outside;
        }
        if state.stage == FileStage::Removed || !self.progress.borrow().written.contains(block) {
            return BlockLocation::Nowhere;
        }
        let layout = state.meta.layout;
        BlockLocation::File {
            range: layout.range_of(block),
            exact: layout.length().is_some(),
            verified: state.verification.is_verified(block),
        }
    }

    /// Records a write failure and drops all pending blocks. Returns the bytes released.
    pub(super) fn fail(&self, failure: WriteFailure) -> u64 {
        let mut state = self.lock();
        state.writing.clear();
        self.progress.change(|progress| {
            progress.failure = Some(failure);
            true
        });
        take_pending(&mut state)
    }

    /// Marks the task as removed and fails a pending reservation with `why`. Returns the pending bytes released.
    pub(super) fn remove(&self, why: ReserveError) -> u64 {
        let mut state = self.lock();
        state.stage = FileStage::Removed;
        (state.file, state.fresh) = (None, None);
        (state.outside, state.loose) = (None, None);
        self.opened.send_if_modified(|opening| {
            let waited = *opening == ReservationState::Pending;
            if waited {
                *opening = ReservationState::Failed(why);
            }
            waited
        });
        self.progress.change(|progress| {
            progress.gone = true;
            true
        });
        take_pending(&mut state)
    }
}

fn take_pending(state: &mut State) -> u64 {
    std::mem::take(&mut state.pending)
        .values()
        .map(|bytes| bytes.len() as u64)
        .sum()
}

fn count<T>(items: &[T]) -> u32 {
    u32::try_from(items.len()).unwrap_or(u32::MAX)
}
