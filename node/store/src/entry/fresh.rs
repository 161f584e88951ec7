//! A large file that arrives quickly is *fresh*: the store does not sync it yet, which leaves the disk to the output.
//! A small file is fresh too, and once it is whole the kernel writes it back: a sync would cost more than its download.
//!
//! The index lists its signed blocks anyway, so a killed node keeps them. That is safe after a power cut too, because
//! every block is compared with its digest after a restart.
//!
//! A new file of at least 64 MiB is *fresh* and not synced for 3 s, plus up to 17 s in proportion to its progress. A
//! whole, signed file of at most 256 KiB is written back by the kernel, usually within 30 s. It is synced if it is
//! held, is still in use at its commit, or has no validator, like a share.

use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockSet, MAX_SMALL_FILE_BYTES, Meta, SignedBatch};

use super::{Entry, count};

/// Syncing a shorter file does not hold up its output.
const MIN_LARGE_BYTES: u64 = 64 * 1024 * 1024;
/// How long a file stays fresh without any progress.
const START_TIME: Duration = Duration::from_secs(3);
/// The additional time that a file stays fresh, in proportion to its progress. The kernel itself writes pages back after
/// 30 s.
const EARNED_TIME: Duration = Duration::from_secs(17);
/// No large file stays unsynced for longer.
pub const MAX_FRESH_TIME: Duration = START_TIME.saturating_add(EARNED_TIME);

/// Whether a whole file of this version need not be synced. One without a validator, such as a share, could not be read
/// from a source again.
pub(super) fn may_stay_unsynced(meta: &Meta) -> bool {
    let length = meta.layout.length();
    length.is_some_and(|length| length <= MAX_SMALL_FILE_BYTES) && meta.validators.are_strong()
}

pub(super) struct Fresh {
    since: Now,
    blocks: u32,
    signed: BlockSet,
}

impl Fresh {
    /// Returns `None` if a new file of this version is never fresh.
    pub(super) fn of(meta: &Meta) -> Option<Box<Self>> {
        let blocks = meta.layout.blocks().filter(|blocks| *blocks > 0)?;
        (meta.layout.length()? >= MIN_LARGE_BYTES || may_stay_unsynced(meta)).then(|| {
            Box::new(Self {
                since: Clock::now(),
                blocks,
                signed: BlockSet::new(),
            })
        })
    }

    pub(super) fn note_signed(&mut self, batch: &SignedBatch) {
        let end = batch.first.0.saturating_add(count(&batch.digests));
        self.signed.insert_run(batch.first.0..end.min(self.blocks));
    }

    /// The part of `written` that the index may list without a sync, or `None` if it is time to sync.
    pub(super) fn listable(&self, written: &BlockSet, needs_all: bool) -> Option<BlockSet> {
        let mut listed = written.clone();
        for unsigned in written.minus(&self.signed) {
            listed.remove(unsigned);
        }
        let allowed = START_TIME + EARNED_TIME * listed.len() / self.blocks;
        let is_in_time = Clock::now().saturating_since(self.since) < allowed;
        (is_in_time && (!needs_all || listed.len() == written.len())).then_some(listed)
    }
}

impl Entry {
    pub(crate) fn is_fresh(&self) -> bool {
        self.lock().fresh.is_some()
    }
}
