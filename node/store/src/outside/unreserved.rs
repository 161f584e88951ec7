//! Downloads that take no room in the cache, because their blocks are meant for the caller's draft.
//!
//! The first blocks wait in memory until the caller has answered. If a block must go into the cache after all, the writer
//! reserves the space then, and fails the task if there is none.
//!
//! A large output takes a reservation only if that evicts nothing. Otherwise its first blocks wait in memory for the
//! draft, for at most 10 s, and the store reserves the space only if a block must go into the cache after all. A file
//! of at least 1 MiB is written in the same way if the cache cannot make room for it. An output that takes no space is
//! not evicted for space. While a download has no reservation, further callers get a stream of the draft's verified
//! blocks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::BlockIndex;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::copy_to_cache::MIN_LARGE_BYTES;
use crate::blocks::writer::{BlockPart, WriteJob};
use crate::entry::{BlockLocation, Entry};
use crate::inner::Inner;
use crate::{ReservationScope, ReserveError, WriteFailure};

/// A smaller draft is not preallocated, and so cannot be accepted.
const MIN_DRAFT_BYTES: u64 = 1024 * 1024;
/// `get` begins up to this many files at once, unless it is told otherwise.
const OUTPUTS_AT_ONCE: u64 = 64;
/// How long blocks wait for a caller that does not answer. They hold up the writes of other downloads.
const DRAFT_TIMEOUT: Duration = Duration::from_secs(10);

impl Inner {
    /// Reserves the space that `wanted` needs. A large output evicts only what leaves it no room on the disk, and a smaller
    /// one goes without a reservation only if it gets none. Blocking; must be called within a tokio runtime.
    pub(crate) fn admit_for(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        wanted: ReservationScope,
    ) -> Result<(), ReserveError> {
        let length = entry.whole_bytes();
        match wanted {
            ReservationScope::Part(bytes) => return self.admit(entry, Some(bytes)),
            ReservationScope::Output if self.may_get_draft(entry) => {}
            ReservationScope::Output | ReservationScope::Whole => return self.admit(entry, None),
        }
        // A second copy beyond the quota could take the room of the caller's next output.
        let is_small = length < MIN_LARGE_BYTES && length <= self.limits_for(entry).cache_bytes;
        let wants_copy = (is_small || self.has_unused(length)) && !self.is_short_for_many(length);
        let is_optional = self.outside.writes_once() || entry.resumable().is_some();
        if wants_copy && !is_optional && self.admit(entry, None).is_ok() {
            return Ok(());
        }
        let answered = entry.await_draft();
        {
            let mut catalog = self.catalog();
            let here = catalog.entry(entry.task);
            if here.is_none_or(|here| here.generation != entry.generation) {
                return Err(ReserveError::Gone);
            }
            catalog.admit(entry.task, entry.charge());
        }
        let others = self.awaited_bytes.fetch_add(length, Relaxed);
        // The others may be allocated by now, so room for this one alone comes first.
        self.make_way(length);
        self.make_way(others + length);
        let (inner, entry) = (Arc::downgrade(self), Arc::clone(entry));
        Handle::current().spawn(async move {
            let _ = timeout(DRAFT_TIMEOUT, answered).await;
            if let Some(inner) = inner.upgrade() {
                inner.awaited_bytes.fetch_sub(length, Relaxed);
                let _ = spawn_blocking(move || inner.resume_writing(&entry)).await;
            }
        });
        Ok(())
    }

    fn may_get_draft(&self, entry: &Entry) -> bool {
        let length = entry.whole_bytes();
        if entry.grows() || length < MIN_DRAFT_BYTES {
            return false;
        }
        // The draft's disk is not known yet, and is usually the cache's.
        let evictable = self.catalog().evictable_bytes();
        let room = self.free_bytes().saturating_add(evictable);
        length < room && self.takes_draft(entry)
    }

    /// Whether second copies of small outputs like this one could take the room of those that begin with it.
    fn is_short_for_many(&self, length: u64) -> bool {
        length < MIN_LARGE_BYTES
            && self.config().spare_bytes.is_some()
            && self.free_bytes() < 2 * OUTPUTS_AT_ONCE * length
    }

    /// Whether `bytes` fit without evicting anything.
    fn has_unused(&self, bytes: u64) -> bool {
        let (config, free) = (self.config(), self.free_bytes());
        let catalog = self.catalog();
        catalog.used_bytes() + bytes <= config.cache_bytes
            && catalog.unwritten_bytes() + bytes <= free.saturating_sub(config.free_floor_bytes)
    }

    /// Hands the blocks that have waited for the draft to the writers. Blocking.
    fn resume_writing(&self, entry: &Arc<Entry>) {
        if entry.awaits_draft() && !self.outside.writes_once() && self.is_on_other_disk(entry) {
            // An output on another disk may leave with that disk, so the cache is preferred. A reservation seals the draft.
            let _ = self.admit(entry, None);
        }
        let waiting = entry.end_draft_wait();
        self.queue.push(waiting.into_iter().map(|block| WriteJob {
            entry: Arc::clone(entry),
            block,
            part: BlockPart::Whole,
        }));
    }

    /// Makes sure that the task's own file has room for a pending block. Otherwise the task fails. Blocking.
    pub(crate) fn reserve_late(&self, entry: &Entry, block: BlockIndex) {
        if entry.is_unreserved()
            && matches!(entry.locate(block), BlockLocation::Memory(_))
            && self.admit(entry, None).is_err()
            && !entry.progress.borrow().gone
        {
            self.fail(entry, WriteFailure::NoSpace);
        }
    }
}
