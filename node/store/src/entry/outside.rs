//! The state of a task's [outside file](crate::outside).

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, BlockIndex, BlockSet};
use tracing::debug;

use super::{Entry, FileStage, State, Verification};
use crate::blocks::files::current_path;
use crate::blocks::progress::Progress;
use crate::outside::CopyReason;

/// The limit on referenced files with the same content.
/// For a further one, the cache takes a copy, and the share fails if the cache has no room.
pub(crate) const MAX_TWINS: usize = 16;

/// One of a task's outside files.
#[derive(Clone)]
pub(crate) struct OutsideFile {
    pub(crate) file: Arc<File>,
    /// Whether one of its blocks has failed verification.
    pub(crate) is_changed: bool,
    /// Whether the node has failed to open it by its path.
    pub(crate) is_unreachable: bool,
    /// Whether it was opened by the cache's own hard link, because it has lost its name.
    pub(crate) is_only_linked: bool,
    /// The path in its record, as of the last check.
    pub(crate) recorded_as: Option<PathBuf>,
    /// The path with which a held reference and its record were synced.
    pub(crate) synced_as: Option<PathBuf>,
    /// How it looked when its content was last known to be right, and at the last check.
    pub(crate) verified: Option<FileStat>,
    pub(crate) seen: Option<FileStat>,
    /// The blocks that have not been verified since somebody wrote to it.
    pub(crate) doubted: Range<u32>,
}

/// A file's length and time of modification. A new name or mode changes neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStat(u64, i64, i64);

impl FileStat {
    pub(crate) fn of(file: &File) -> Option<Self> {
        Some(Self::from(&file.metadata().ok()?))
    }
}

impl From<&Metadata> for FileStat {
    fn from(found: &Metadata) -> Self {
        Self(found.len(), found.mtime(), found.mtime_nsec())
    }
}

/// Tells that a file is the same one, and that nobody has written to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileFingerprint(u64, u64, FileStat);

impl FileFingerprint {
    pub(crate) fn of(found: &Metadata) -> Self {
        Self(found.dev(), found.ino(), FileStat::from(found))
    }
}

impl OutsideFile {
    pub(super) fn new(file: File) -> Self {
        Self {
            verified: FileStat::of(&file),
            seen: None,
            doubted: 0..0,
            file: Arc::new(file),
            is_changed: false,
            is_unreachable: false,
            is_only_linked: false,
            recorded_as: None,
            synced_as: None,
        }
    }

    /// Whether it has lost the name by which it was opened. Nobody knows where any other hard link is.
    pub(super) fn is_deleted(&self) -> bool {
        let is_unlinked = |path: PathBuf| {
            path.as_os_str().as_encoded_bytes().ends_with(b" (deleted)") && !path.exists()
        };
        self.is_only_linked
            || self.file.metadata().is_ok_and(|found| found.nlink() == 0)
            || current_path(&self.file).is_ok_and(is_unlinked)
    }
}

/// What the store does with an outside file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutsideMode {
    /// It writes new blocks into the draft. In no other state does it write to the file.
    Placing,
    /// The caller relies on the blocks in its draft.
    Sealed,
    /// The caller has no further use for its draft, or the store will not rely on its output.
    Abandoned,
    /// The file has its name, and belongs to the caller.
    Kept,
    /// The file had all of the content before the store came to it, and replaces the task's own.
    Referenced,
    /// A referenced file was deleted or damaged, or may not be used any longer.
    Released,
}

impl OutsideMode {
    pub(crate) const fn is_reference(self) -> bool {
        matches!(self, Self::Referenced | Self::Released)
    }
}

#[derive(Clone)]
pub(super) struct OutsideState {
    /// Empty while an output is parked. Only a reference has more than one.
    pub(super) files: Vec<OutsideFile>,
    pub(super) custody: OutsideMode,
    /// The blocks that are in this file and not in the task's own.
    blocks: BlockSet,
    /// Their digests, and those of the pending blocks that are to join them. A reference has all digests.
    pub(super) digests: BTreeMap<BlockIndex, BlockDigest>,
    /// The blocks that a waiting caller has in its draft, recalled ones included.
    placed: BlockSet,
    /// The partial blocks that were kept while the draft was written.
    pub(super) begun: BTreeMap<BlockIndex, Bytes>,
    /// Why the placing ended early.
    fallback: Option<CopyReason>,
    /// Whether the file is a new output that also has all blocks of the task's own file, and no other reader has used
    /// the task's own file.
    has_early_blocks: bool,
    /// Set while the file is a draft whose blocks have been verified, and whose caller has yet to offer it.
    pub(super) resumable: Option<FileFingerprint>,
}

impl OutsideState {
    fn new(file: File, custody: OutsideMode) -> Self {
        Self {
            files: vec![OutsideFile::new(file)],
            custody,
            blocks: BlockSet::new(),
            digests: BTreeMap::new(),
            placed: BlockSet::new(),
            begun: BTreeMap::new(),
            fallback: None,
            has_early_blocks: false,
            resumable: None,
        }
    }

    fn file(&self) -> Option<&Arc<File>> {
        self.files.first().map(|it| &it.file)
    }

    /// Goes on writing into `draft`, which has the blocks.
    pub(super) fn resume(&mut self, draft: File) {
        self.files = vec![OutsideFile::new(draft)];
        (self.custody, self.placed) = (OutsideMode::Placing, self.blocks.clone());
        self.has_early_blocks = true;
    }

    /// Whether the file holds none of the task's blocks, and will receive none.
    fn is_spent(&self) -> bool {
        self.blocks.is_empty()
            && matches!(
                self.custody,
                OutsideMode::Kept | OutsideMode::Abandoned | OutsideMode::Released
            )
    }

    pub(super) fn is_placing(&self) -> bool {
        self.custody == OutsideMode::Placing
    }

    pub(super) fn holds(&self, block: BlockIndex) -> bool {
        self.blocks.contains(block)
    }

    fn release(&mut self) {
        if self.custody == OutsideMode::Referenced {
            self.custody = OutsideMode::Released;
        }
    }

    fn seal(&mut self, fallback: Option<CopyReason>) {
        self.has_early_blocks &= fallback.is_none();
        if self.is_placing() {
            (self.custody, self.fallback) = (OutsideMode::Sealed, fallback);
        }
    }

    pub(super) fn abandon(&mut self) {
        if matches!(self.custody, OutsideMode::Placing | OutsideMode::Sealed) {
            (self.custody, self.placed) = (OutsideMode::Abandoned, BlockSet::new());
        }
    }

    /// Stops reading a block from this file. Returns whether the file had it.
    pub(super) fn forget(&mut self, block: BlockIndex) -> bool {
        if self.custody != OutsideMode::Referenced {
            self.digests.remove(&block);
        }
        self.begun.remove(&block);
        self.blocks.remove(block)
    }
}

impl Entry {
    pub(crate) fn has_outside(&self) -> bool {
        self.lock().outside.is_some()
    }

    pub(crate) fn custody(&self) -> Option<OutsideMode> {
        Some(self.lock().outside.as_ref()?.custody)
    }

    pub(crate) fn outside_file(&self) -> Option<Arc<File>> {
        self.lock().outside.as_ref()?.file().cloned()
    }

    /// The device of the outside file. Blocks briefly.
    pub(crate) fn outside_device(&self) -> Option<u64> {
        Some(self.outside_file()?.metadata().ok()?.dev())
    }

    /// The progress, with the outside blocks as written.
    pub(crate) fn held(&self) -> Progress {
        let state = self.lock();
        let mut progress = self.progress.borrow().clone();
        if let Some(outside) = &state.outside {
            progress.written.unite(&outside.blocks);
        }
        progress
    }

    /// Returns `false` if the task is gone or has an outside file.
    pub(crate) fn begin_placing(&self, draft: File) -> bool {
        let mut state = self.lock();
        let is_free = state.stage == FileStage::Ready && state.outside.is_none();
        if is_free {
            let mut outside = OutsideState::new(draft, OutsideMode::Placing);
            outside.has_early_blocks = true;
            state.outside = Some(Box::new(outside));
        }
        is_free
    }

    /// Makes an existing, complete file the task's outside file. It supplies each block that the task lacks and that has
    /// a digest in `digests`. Returns `false` if the task is gone or already has an outside file.
    pub(crate) fn adopt_outside(
        &self,
        file: File,
        mut digests: BTreeMap<BlockIndex, BlockDigest>,
        custody: OutsideMode,
    ) -> bool {
        let mut state = self.lock();
        if state.stage != FileStage::Ready || state.outside.is_some() {
            return false;
        }
        let count = state.meta.layout.blocks().unwrap_or(0);
        let written = self.progress.borrow().written.clone();
        let is_reference = custody.is_reference();
        digests.retain(|block, _| block.0 < count && (is_reference || !written.contains(*block)));
        let mut outside = OutsideState::new(file, custody);
        outside.blocks = digests.keys().copied().collect();
        outside.blocks.subtract(&written);
        outside.digests = digests;
        if written.len() < count {
            // A whole copy stays fresh, because it is about to be given up.
            state.fresh = None;
        }
        state.complete = written.len() + outside.blocks.len() == count;
        state.outside = Some(Box::new(outside));
        true
    }

    /// Stops relying on a referenced file.
    pub(crate) fn release_reference(&self) {
        if let Some(outside) = &mut self.lock().outside {
            outside.release();
        }
    }

    /// Whether the task's own file has only blocks that arrived before the draft of its output was offered.
    pub(crate) fn has_early_blocks(&self) -> bool {
        let is_new = (self.lock().outside.as_ref()).is_some_and(|it| it.has_early_blocks);
        is_new && self.written_bytes() > 0
    }

    /// Adds the digests of further blocks of the outside file.
    pub(crate) fn learn_outside(&self, digests: BTreeMap<BlockIndex, BlockDigest>) {
        if let Some(outside) = &mut self.lock().outside {
            for (block, digest) in digests {
                outside.digests.entry(block).or_insert(digest);
            }
        }
    }

    /// Reads all blocks from a referenced file or a new output from here on, unless the task's own file is in use.
    /// Returns whether it does.
    pub(crate) fn rely_on_outside(&self) -> bool {
        let state = &mut *self.lock();
        let is_idle = state.complete && state.pending.is_empty() && !self.progress.is_watched();
        let is_whole = |it: &&mut Box<OutsideState>| {
            it.custody == OutsideMode::Referenced
                || it.custody == OutsideMode::Kept && it.has_early_blocks
        };
        let Some(outside) = state.outside.as_mut().filter(is_whole) else {
            return false;
        };
        if !is_idle || state.meta.layout.blocks() != u32::try_from(outside.digests.len()).ok() {
            return false;
        }
        outside.blocks = outside.digests.keys().copied().collect();
        outside.has_early_blocks = false;
        state.verification = Verification::default();
        self.progress.change(|progress| {
            progress.written = BlockSet::new();
            true
        })
    }

    pub(crate) fn seal(&self, fallback: Option<CopyReason>) {
        if let Some(outside) = &mut self.lock().outside {
            outside.seal(fallback);
        }
    }

    pub(crate) fn abandon_draft(&self) {
        if let Some(outside) = &mut self.lock().outside {
            outside.abandon();
        }
    }

    /// The ranges in the waiting caller's draft, and whether they are final.
    pub(crate) fn placed(&self) -> (Vec<Range<u64>>, bool) {
        let state = self.lock();
        let Some(outside) = &state.outside else {
            return (Vec::new(), true);
        };
        let runs = outside.placed.runs();
        let ranges = runs.iter().map(|run| state.meta.layout.range_of_run(run));
        (ranges.collect(), !outside.is_placing())
    }

    /// Replaces the sealed draft's descriptor with `output`, if that is the same file. Returns the old descriptor, and
    /// why the placing ended early. Blocks briefly.
    pub(crate) fn keep_outside(&self, output: File) -> Option<(Arc<File>, Option<CopyReason>)> {
        if self.outside_file()?.metadata().ok()?.ino() != output.metadata().ok()?.ino() {
            return None;
        }
        let output = OutsideFile::new(output);
        let mut state = self.lock();
        let outside = state.outside.as_mut();
        let outside = outside.filter(|outside| outside.custody == OutsideMode::Sealed)?;
        (outside.custody, outside.placed) = (OutsideMode::Kept, BlockSet::new());
        let draft = std::mem::replace(&mut outside.files[0], output);
        Some((draft.file, outside.fallback))
    }

    pub(crate) fn has_empty_outside(&self) -> bool {
        self.lock().outside.as_ref().is_some_and(|it| it.is_spent())
    }

    /// Closes an outside file that has no block to give. Returns whether it did.
    pub(crate) fn release_empty_outside(&self) -> bool {
        // Closing a deleted file frees its space, which is too slow for the lock.
        let released = self.lock().outside.take_if(|it| it.is_spent());
        released.is_some()
    }

    /// Invalidates the outside copy of a block that is replaced or discarded. Returns whether there was one. A block
    /// that follows goes into the draft if it has a `digest`.
    pub(super) fn take_back_outside(
        &self,
        state: &mut State,
        block: BlockIndex,
        digest: Option<BlockDigest>,
    ) -> bool {
        let Some(outside) = &mut state.outside else {
            return false;
        };
        let was_there = outside.forget(block) || outside.placed.contains(block);
        if was_there {
            outside.seal(Some(CopyReason::Unfinished));
            self.advance_epoch();
        }
        if let Some(digest) = digest.filter(|_| outside.is_placing()) {
            outside.digests.insert(block, digest);
        }
        was_there
    }

    fn advance_epoch(&self) {
        self.progress.change(|progress| {
            progress.epoch += 1;
            true
        });
    }

    /// Writes the run of pending blocks that begins at `first` into the draft, and returns its length. With `None` they
    /// are still pending. Blocking; the caller must be the task's only writer.
    pub(crate) fn write_outside(&self, first: BlockIndex) -> Option<u64> {
        let (file, run) = {
            let state = self.lock();
            let outside = state
                .outside
                .as_ref()
                .filter(|_| state.is_for_draft(first))?;
            (Arc::clone(outside.file()?), state.run_from(first)?)
        };
        let written = run.write_to(&file);
        let state = &mut *self.lock();
        let is_open = |it: &&mut Box<OutsideState>| {
            it.is_placing() && it.file().is_some_and(|it| Arc::ptr_eq(it, &file))
        };
        let outside = state.outside.as_mut().filter(is_open)?;
        if let Err(error) = written {
            debug!(task = %self.task, %error, "cannot write to an output; writing to the cache");
            outside.seal(Some(CopyReason::Unsuitable));
            return None;
        }
        for (block, bytes) in &run.blocks {
            if state.pending.get(block)?.as_ptr() != bytes.as_ptr() {
                return None;
            }
        }
        for (block, _) in run.blocks {
            state.pending.remove(&block);
            outside.blocks.insert(block);
            outside.placed.insert(block);
        }
        self.progress.change(|_| true);
        Some(run.bytes as u64)
    }

    /// Drops an outside block that failed verification. Returns whether the task now lacks it.
    pub(crate) fn lose_outside(&self, block: BlockIndex) -> bool {
        let state = &mut *self.lock();
        let Some(outside) = state.outside.as_mut().filter(|it| it.holds(block)) else {
            return false;
        };
        outside.release();
        outside.forget(block);
        outside.seal(Some(CopyReason::Unsuitable));
        // Only the draft's caller has seen the block. Other readers need not start over.
        if outside.placed.contains(block) {
            self.advance_epoch();
        }
        let is_lost = !state.pending.contains_key(&block);
        state.complete &= !is_lost;
        is_lost
    }

    /// The first outside blocks in `range` that are not on their way into the task's own file, with their lengths: as
    /// many as make up `bytes`.
    pub(crate) fn to_recall(&self, range: &Range<u64>, mut bytes: u64) -> Vec<(BlockIndex, u64)> {
        let state = self.lock();
        let is_writable = self.progress.borrow().failure.is_none();
        let outside = state.outside.as_ref();
        let Some(outside) = outside.filter(|it| is_writable && !it.is_placing()) else {
            return Vec::new();
        };
        let Some(first) = state.meta.layout.block_at(range.start) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for (&block, _) in outside.digests.range(first..) {
            let place = state.meta.layout.range_of(block);
            if bytes == 0 || place.start >= range.end {
                break;
            }
            if outside.holds(block) && !state.pending.contains_key(&block) {
                found.push((block, place.end - place.start));
                bytes = bytes.saturating_sub(place.end - place.start);
            }
        }
        found
    }

    /// Makes a verified outside block pending. Returns whether it needs a writer.
    pub(crate) fn queue_recalled(&self, block: BlockIndex, bytes: Bytes) -> bool {
        let mut state = self.lock();
        if let Some(outside) = &mut state.outside {
            outside.has_early_blocks = false;
        }
        let is_wanted = state.outside.as_ref().is_some_and(|it| it.holds(block))
            && !state.pending.contains_key(&block)
            && self.progress.borrow().failure.is_none();
        if is_wanted {
            state.pending.insert(block, bytes);
        }
        is_wanted
    }
}
