//! Tracks which blocks of a file must be verified again before use.
//!
//! Blocks that this process wrote or verified are trusted until the file is modified externally. To detect that, the
//! file's [`FileStamp`] is checked before each write and each use. Blocks from before a restart are verified against their
//! signed digests on first use. Verifications also expire, because a disk can corrupt data silently. A block without a
//! digest is accepted: only the digest of the whole file, if there is one, can check it.
//!
//! A verification lasts an hour. For a small file the limit is 20 s, because no sync reports a failed write. Blocks are
//! verified 8 MiB ahead of the caller. A damaged or unreadable block is fetched again. So is a file that the node
//! cannot open even after restoring its mode; that file moves to `unreadable/TASK`, and is deleted within a minute
//! unless a hold still lacks its content. An unreadable index is a disk error.
//!
//! A held file keeps its unreadable blocks, because it may be the only copy. It is not ready until they can be read
//! again.
//!
//! Only a whole-file digest, a receiving peer or the next verification finds a foreign write at the same instant as the
//! node's.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::disk::read_resident;
use dfnode_gossip::Now;
use dfnode_tracker::{BlockDigest, BlockIndex, BlockSet, Holds, SignedBatch};
use serde::{Deserialize, Serialize};

use super::deferred_sync::is_small;
use super::{BlockLocation, Entry};
use crate::error::ReadError;

/// How long the verification of an unmodified file stays valid.
const MAX_VERIFICATION_AGE: Duration = Duration::from_hours(1);
/// The same for a small file. No sync reports that it could not be written, which the kernel tries after 30 s.
const MAX_SMALL_VERIFICATION_AGE: Duration = Duration::from_secs(20);

/// The signed digests of a task's blocks. If signers disagree, any digest is accepted, because the tracker has already
/// decided which bytes to keep.
#[derive(Debug, Default)]
pub(crate) struct SignedBlockDigests(BTreeMap<BlockIndex, Vec<BlockDigest>>);

impl SignedBlockDigests {
    pub(crate) fn of(batches: &[SignedBatch]) -> Self {
        let mut digests: BTreeMap<BlockIndex, Vec<BlockDigest>> = BTreeMap::new();
        for batch in batches {
            for (index, digest) in (batch.first.0..).zip(&batch.digests) {
                digests.entry(BlockIndex(index)).or_default().push(*digest);
            }
        }
        Self(digests)
    }

    /// The digests on which all signers agree.
    pub(crate) fn undisputed(&self) -> BTreeMap<BlockIndex, BlockDigest> {
        let agreed = |(&block, all): (&BlockIndex, &Vec<BlockDigest>)| {
            let first = *all.first()?;
            all.iter()
                .all(|one| *one == first)
                .then_some((block, first))
        };
        self.0.iter().filter_map(agreed).collect()
    }

    /// Whether the signers have given exactly these digests.
    pub(crate) fn are_only(&self, digests: &BTreeMap<BlockIndex, BlockDigest>) -> bool {
        let agrees = |(block, all): (&BlockIndex, &Vec<BlockDigest>)| {
            all.iter().all(|one| Some(one) == digests.get(block))
        };
        self.0.len() == digests.len() && self.0.iter().all(agrees)
    }

    /// Whether `bytes` match one of the block's digests, or the block has none.
    pub(crate) fn allow(&self, block: BlockIndex, bytes: &[u8]) -> bool {
        !self.0.contains_key(&block) || self.confirm(block, bytes)
    }

    /// Whether `bytes` match one of the block's digests.
    pub(crate) fn confirm(&self, block: BlockIndex, bytes: &[u8]) -> bool {
        let known = self.0.get(&block);
        known.is_some_and(|known| known.contains(&BlockDigest::of(bytes)))
    }
}

/// A file's change time, length and inode, used to detect external modification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileStamp {
    changed: (i64, i64),
    length: u64,
    inode: (u64, u64),
}

impl FileStamp {
    /// Reads the current stamp of `file`.
    pub(crate) fn of(file: &File) -> io::Result<Self> {
        file.metadata().map(|found| Self::from(&found))
    }
}

impl From<&Metadata> for FileStamp {
    fn from(found: &Metadata) -> Self {
        Self {
            changed: (found.ctime(), found.ctime_nsec()),
            length: found.len(),
            inode: (found.dev(), found.ino()),
        }
    }
}

/// The verification state of a file.
#[derive(Debug, Default)]
pub(crate) struct Verification {
    /// Blocks that need no verification.
    verified: BlockSet,
    /// Incremented when `verified` is cleared, which invalidates verifications in progress.
    round: u64,
    /// When this round began.
    since: Option<Now>,
    /// The last stamp seen while no write was in progress.
    stamp: Option<FileStamp>,
    /// The number of external modifications detected.
    touches: u64,
    /// The newest stamp of the writes that overlap now.
    writing: Option<FileStamp>,
    /// Counts finished writes, so that a stamp check can detect a concurrent one.
    writes: u64,
    digests: Option<Arc<SignedBlockDigests>>,
}

/// A [`Verification`] while no write is in progress.
#[derive(Serialize, Deserialize)]
pub(super) struct CompactVerification {
    verified: Holds,
    round: u64,
    since_micros: Option<u64>,
    stamp: Option<FileStamp>,
    touches: u64,
}

impl Verification {
    pub(super) fn compact(&self, blocks: Option<u32>) -> CompactVerification {
        CompactVerification {
            verified: Holds::pack(&self.verified, blocks),
            round: self.round,
            since_micros: self.since.map(Now::as_micros),
            stamp: self.stamp,
            touches: self.touches,
        }
    }

    pub(super) fn expand(compacted: &CompactVerification, blocks: Option<u32>) -> Self {
        Self {
            verified: compacted.verified.unpack(blocks).unwrap_or_default(),
            round: compacted.round,
            since: compacted.since_micros.map(Now::from_micros),
            stamp: compacted.stamp,
            touches: compacted.touches,
            ..Self::default()
        }
    }

    pub(crate) fn wrote(&mut self, block: BlockIndex) {
        self.verified.insert(block);
    }

    /// Records the file's `stamp` after a write. `is_last` means that no other write is in progress.
    pub(super) fn write_ended(&mut self, stamp: Option<FileStamp>, is_last: bool) {
        self.writes += 1;
        self.writing = self.writing.max(stamp);
        if is_last {
            self.stamp = self.writing.take();
        }
    }

    pub(super) fn took_back(&mut self, block: BlockIndex) {
        self.verified.remove(block);
    }

    /// Drops the cached digests, because they are outdated or the task is idle.
    pub(super) fn drop_digests(&mut self) {
        self.digests = None;
    }

    pub(crate) fn is_verified(&self, block: BlockIndex) -> bool {
        self.verified.contains(block)
    }

    pub(super) const fn writes(&self) -> u64 {
        self.writes
    }

    /// Starts a new round if the stamp changed or the round is older than `max_age`. No write may be in progress.
    fn check(&mut self, stamp: FileStamp, now: Now, max_age: Duration) {
        let is_touched = self.stamp.is_some_and(|known| known != stamp);
        self.touches += u64::from(is_touched);
        let since = *self.since.get_or_insert(now);
        if is_touched || now.saturating_since(since) > max_age {
            self.verified = BlockSet::new();
            self.round += 1;
            self.since = Some(now);
        }
        self.stamp = Some(stamp);
    }
}

impl Entry {
    /// Marks all blocks as unverified if the file was modified externally or the round expired. Blocks briefly.
    pub(crate) fn check(&self, now: Now) -> io::Result<()> {
        if self.is_loose() {
            return Ok(());
        }
        let writes = self.lock().verification.writes();
        let mut stamp = FileStamp::of(&*self.file()?)?;
        if fs::metadata(&self.path)
            .map_or(true, |found| FileStamp::from(&found).inode != stamp.inode)
        {
            // The file was deleted or replaced.
            self.close_file();
            stamp = FileStamp::of(&*self.file()?)?;
        }
        self.note_stamp(stamp, writes, now);
        Ok(())
    }

    /// Keeps the verification across the store's own change of the file's mode or names.
    pub(crate) fn restamp(&self, before: FileStamp, after: FileStamp) {
        let verification = &mut self.lock().verification;
        if verification.stamp == Some(before) {
            verification.stamp = Some(after);
        }
    }

    /// After a failed sync, has all blocks read from the disk and verified before their next use. Blocks briefly.
    pub(crate) fn distrust(&self) {
        if let Ok(file) = self.file() {
            // Pages that could not be written stay in memory as if they had been.
            let _ = rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::DontNeed);
        }
        let verification = &mut self.lock().verification;
        verification.verified = BlockSet::new();
        verification.round += 1;
    }

    /// Reads a block if that needs neither the disk nor the index.
    pub(crate) fn read_at_once(&self, block: BlockIndex, now: Now) -> Option<Bytes> {
        let round = self.round();
        let BlockLocation::File {
            range,
            verified: true,
            ..
        } = self.locate(block)
        else {
            return self.read_outside_at_once(block);
        };
        let file = self.lock().file.clone()?;
        let bytes = read_resident(&file, &range)?;
        let writes = self.lock().verification.writes();
        self.note_stamp(FileStamp::of(&file).ok()?, writes, now);
        (self.round() == round).then_some(bytes)
    }

    /// Checks a stamp that was read after `writes` writes, unless a further write may have changed it.
    fn note_stamp(&self, stamp: FileStamp, writes: u64, now: Now) {
        let mut state = self.lock();
        if state.writing.is_empty() && state.verification.writes() == writes {
            let max_age = if is_small(&state.meta) {
                MAX_SMALL_VERIFICATION_AGE
            } else {
                MAX_VERIFICATION_AGE
            };
            state.verification.check(stamp, now, max_age);
        }
    }

    /// Returns the unverified blocks that overlap `range`, and the current round.
    pub(crate) fn unverified(&self, range: &Range<u64>) -> (Vec<BlockIndex>, u64) {
        let state = self.lock();
        let written = self.progress.borrow().written.clone();
        let unverified = written
            .minus(&state.verification.verified)
            .filter(|block| state.overlaps(*block, range))
            .collect();
        (unverified, state.verification.round)
    }

    /// Returns the cached digests.
    pub(crate) fn digests(&self) -> Option<Arc<SignedBlockDigests>> {
        self.lock().verification.digests.clone()
    }

    /// Caches the digests of the uncommitted batches and of those that `load` reads from the index.
    pub(crate) fn load_digests<E>(
        &self,
        load: impl Fn() -> Result<Vec<SignedBatch>, E>,
    ) -> Result<Arc<SignedBlockDigests>, E> {
        let (mut stored, mut state) = loop {
            let first_batch = self.lock().first_batch;
            let (stored, state) = (load()?, self.lock());
            // Otherwise a commit has moved batches to the index after it was read.
            if state.first_batch == first_batch {
                break (stored, state);
            }
        };
        stored.extend(state.batches.iter().cloned());
        let digests = Arc::new(SignedBlockDigests::of(&stored));
        state.verification.digests = Some(Arc::clone(&digests));
        Ok(digests)
    }

    /// Compares a block with its digest; `false` if it is damaged. Blocking.
    pub(crate) fn verify(
        &self,
        block: BlockIndex,
        digests: &SignedBlockDigests,
        round: u64,
    ) -> Result<bool, ReadError> {
        let BlockLocation::File { range, exact, .. } = self.locate(block) else {
            return Ok(true);
        };
        let bytes = self.read_range(&range, exact)?;
        let is_sound = bytes.is_some_and(|bytes| digests.allow(block, &bytes));
        if is_sound {
            self.set_verified(block, round);
        }
        Ok(is_sound)
    }

    /// Makes the next audit read a block.
    pub(crate) fn set_unverified(&self, block: BlockIndex) {
        self.lock().verification.took_back(block);
    }

    /// Marks a block as verified, unless `round` has ended.
    pub(crate) fn set_verified(&self, block: BlockIndex, round: u64) {
        let mut state = self.lock();
        if state.verification.round == round {
            state.verification.verified.insert(block);
        }
    }

    /// The number of external modifications detected.
    pub(crate) fn touches(&self) -> u64 {
        self.lock().verification.touches
    }

    /// The current verification round.
    pub(crate) fn round(&self) -> u64 {
        self.lock().verification.round
    }
}
