//! A copy that nobody was promised yields the disk to its caller. A new file is *fresh* for 30 s, and the store syncs it
//! only then. Meanwhile peers read it from the page cache, and it may be given up for the caller's own file.
//!
//! The index lists its signed blocks anyway, so a killed node keeps them. That is safe after a power cut too, because
//! every block is compared with its digest after a restart.
//!
//! A version with neither a validator nor a digest is never fresh, because it could not be fetched again. A held file
//! stops being fresh at its next commit, because its holder waits for the sync. Fresh files must fit into a quarter of the
//! usable memory, so one of unknown length is not fresh either.
//!
//! A *small* file has a validator and at most 256 KiB. Its sync would cost more than its download, so once it is whole
//! and signed, the kernel writes it back. Only a holder syncs such files, many at a time (`holds/make_durable.rs`).

use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockSet, MAX_SMALL_FILE_BYTES, Meta, SignedBatch};

use super::Entry;

/// How long a new file stays unsynced. Most kernels begin to write its pages back at this age too.
pub const MAX_FRESH_TIME: Duration = Duration::from_secs(30);

/// Whether a whole file of this version is left to the kernel.
pub(super) fn is_small(meta: &Meta) -> bool {
    let length = meta.layout.length();
    length.is_some_and(|length| length <= MAX_SMALL_FILE_BYTES) && meta.validators.are_strong()
}

pub(super) struct UnsyncedCopy {
    since: Now,
    signed: BlockSet,
}

impl UnsyncedCopy {
    /// Returns `None` if a new file of this version is never fresh.
    pub(super) fn of(meta: &Meta) -> Option<Box<Self>> {
        (meta.validators.are_strong() || meta.digest.is_some()).then(|| {
            Box::new(Self {
                since: Clock::now(),
                signed: BlockSet::new(),
            })
        })
    }

    pub(super) fn note_signed(&mut self, batch: &SignedBatch) {
        self.signed.insert_run(batch.run());
    }

    fn is_over(&self) -> bool {
        Clock::now().saturating_since(self.since) >= MAX_FRESH_TIME
    }

    /// The part of `written` that the index may list without a sync, or `None` if it is time to sync.
    pub(super) fn listable(&self, written: &BlockSet, needs_all: bool) -> Option<BlockSet> {
        let mut listed = written.clone();
        for unsigned in written.minus(&self.signed) {
            listed.remove(unsigned);
        }
        (!self.is_over() && (!needs_all || listed.len() == written.len())).then_some(listed)
    }
}

impl Entry {
    pub(crate) fn is_fresh(&self) -> bool {
        self.lock().fresh.as_ref().is_some_and(|it| !it.is_over())
    }

    /// Has the next commit sync the file.
    pub(crate) fn end_fresh(&self) {
        self.lock().fresh = None;
    }

    /// Leaves the sync of a fresh file to the caller, who must begin it next.
    pub(crate) fn take_over_sync(&self) {
        let mut state = self.lock();
        if state.fresh.take().is_some() {
            state.unsynced = false;
        }
    }

    /// Has a restored file synced, because the earlier process may not have done that. Returns whether it needs that.
    pub(crate) fn renew_fresh(&self, batches: &[SignedBatch]) -> bool {
        let mut state = self.lock();
        let fresh = UnsyncedCopy::of(&state.meta).filter(|_| !is_small(&state.meta));
        let Some(mut fresh) = fresh.filter(|_| !batches.is_empty()) else {
            return false;
        };
        for batch in batches {
            fresh.note_signed(batch);
        }
        // The place of a missing block may have rejected bytes with a digest, which a power cut must not bring back.
        state.fresh = self.progress.borrow().is_whole().then_some(fresh);
        state.unsynced = true;
        true
    }
}
