//! Tracks which blocks of a task are only in its [`LentFile`].
//!
//! Lending leaves the task with a new, empty file of its own. All writes and all callers' descriptors go to that file.
//! A block that is missing or changed in the lent file is sought there too, and is damaged if that fails.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, PoisonError, RwLockReadGuard};
use std::{fs, io};

use dfnode_tracker::{BlockIndex, BlockSet};

use super::{Entry, Stage, Stamp, State};
use crate::store::lent_file::LentFile;

pub(super) struct Loan {
    file: Arc<LentFile>,
    blocks: BlockSet,
}

impl State {
    /// Stops reading a block from the lent file. Returns whether it was lent.
    pub(super) fn unlend(&mut self, block: BlockIndex) -> bool {
        let loan = self.loan.as_mut();
        loan.is_some_and(|loan| loan.blocks.remove(block))
    }
}

impl Entry {
    /// Keeps the file from being lent during a read.
    pub(in crate::store) fn delay_loan(&self) -> RwLockReadGuard<'_, ()> {
        self.lending.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Turns the task's file into `file` if it is fresh, whole and signed. Returns its blocks. Blocking.
    pub(in crate::store) fn lend(&self, file: Arc<LentFile>) -> io::Result<BlockSet> {
        let _no_reads = self.lending.write().unwrap_or_else(PoisonError::into_inner);
        let is_untouched = self.touches() == 0;
        let mut state = self.lock();
        let progress = self.progress.borrow().clone();
        let fresh = state.fresh.as_ref();
        let is_fit = fresh.is_some_and(|fresh| fresh.is_all_signed()) && progress.is_whole();
        if !(is_fit && is_untouched && state.stage == Stage::Ready) {
            return Err(io::Error::other("it is shared, synced or incomplete"));
        }
        // Under the lock, so that no new caller or write comes between the check and the rename.
        fs::rename(&self.path, &file.path)?;
        // This closes the only writable descriptor, which would keep the output from being executed.
        (state.file, state.fresh) = (None, None);
        (state.unsynced, state.is_newly_lent) = (false, true);
        state.verification.forget_file();
        let blocks = progress.written.clone();
        state.loan = Some(Box::new(Loan { file, blocks }));
        Ok(progress.written)
    }

    /// Adds the lent file that was found at startup.
    pub(in crate::store) fn with_loan(self, file: Option<LentFile>) -> Self {
        self.lock().loan = file.map(|file| {
            let blocks = self.progress.borrow().written.clone();
            let file = Arc::new(file);
            Box::new(Loan { file, blocks })
        });
        self
    }

    pub(in crate::store) fn is_lent(&self) -> bool {
        matches!(&self.lock().loan, Some(loan) if !loan.blocks.is_empty())
    }

    /// The place of a lent block.
    pub(in crate::store) fn lent(&self, block: BlockIndex) -> Option<(Arc<LentFile>, Range<u64>)> {
        let state = self.lock();
        let loan = state.loan.as_ref()?;
        let place = || (Arc::clone(&loan.file), state.meta.layout.range_of(block));
        loan.blocks.contains(block).then(place)
    }

    /// The lent blocks that overlap `range`.
    pub(in crate::store) fn lent_in(&self, range: &Range<u64>) -> Vec<BlockIndex> {
        let state = self.lock();
        let blocks = state.loan.iter().flat_map(|loan| loan.blocks.iter());
        blocks.filter(|one| state.overlaps(*one, range)).collect()
    }

    /// Writes a lent block to the task's own file. Blocking; the caller must be the file's only writer.
    pub(in crate::store) fn write_lent(
        &self,
        block: BlockIndex,
        bytes: &[u8],
        offset: u64,
    ) -> io::Result<()> {
        self.lock().writing.insert(block);
        let written = self.file().and_then(|file| {
            file.write_all_at(bytes, offset)?;
            Stamp::of(&file)
        });
        let mut state = self.lock();
        state.writing.remove(&block);
        state.unsynced = true;
        let stamp = written.as_ref().ok().copied();
        state.verification.write_ended(stamp, true);
        if written.is_ok() && state.unlend(block) {
            state.verification.wrote(block);
        }
        written.map(drop)
    }

    /// Returns the lent file for unlinking, once the task is removed or needs nothing from it.
    pub(in crate::store) fn end_loan(&self) -> Option<Arc<LentFile>> {
        let mut state = self.lock();
        let (is_removed, is_synced) = (state.stage == Stage::Removed, !state.unsynced);
        let is_over = |loan: &mut Box<Loan>| is_removed || is_synced && loan.blocks.is_empty();
        state.loan.take_if(is_over).map(|loan| loan.file)
    }
}
