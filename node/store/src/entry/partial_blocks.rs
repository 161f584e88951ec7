//! Partial blocks: the start is in the file, and the rest has yet to come from the source.
//!
//! The bytes are stored at the block's final offset, so they need no extra space. The block does not count as written,
//! so readers do not see it. The index keeps a hash to verify the bytes after a restart.
//!
//! While blocks go into a caller's draft, partial ones stay in memory, because the task's own file must not grow.

use std::os::unix::fs::FileExt;

use bytes::Bytes;
use dfnode_tracker::BlockIndex;
use tracing::debug;

use super::{Entry, FileStage, FileStamp, State};
use crate::record::PartialBlock;

/// The limit on partial blocks per task. It exceeds the number of a node's concurrent reads from one source.
pub(crate) const MAX_BEGUN: usize = 64;

impl Entry {
    /// Writes a partial block unless the whole block has arrived. Returns whether there is something to commit.
    /// Blocking; the caller must be the file's only writer.
    pub(crate) fn write_begun(&self, block: BlockIndex, bytes: &Bytes) -> bool {
        let Some(offset) = self.begin_partial_write(block, bytes) else {
            return false;
        };
        let written = self.file().and_then(|file| {
            file.write_all_at(bytes, offset)?;
            FileStamp::of(&file)
        });
        let mut state = self.lock();
        state.writing.remove(&block);
        let is_last = state.writing.is_empty();
        let stamp = written.as_ref().ok().copied();
        state.verification.write_ended(stamp, is_last);
        // Even a failed write may have overwritten the previous bytes.
        state.begun.remove(&block);
        state.unsynced = true;
        match written {
            Ok(_) if !state.pending.contains_key(&block) => {
                if state.begun.len() >= MAX_BEGUN {
                    state.begun.pop_first();
                }
                state.begun.insert(block, PartialBlock::of(block, bytes));
            }
            Ok(_) => {}
            Err(error) => {
                debug!(task = %self.task, %block, %error, "cannot keep the beginning of a block");
            }
        }
        true
    }

    /// Marks a partial block as being written and returns its offset, or `None` if it is not wanted or stays in memory.
    fn begin_partial_write(&self, block: BlockIndex, bytes: &Bytes) -> Option<u64> {
        let state = &mut *self.lock();
        let range = state.meta.layout.range_of(block);
        // A stream's last block ends at the end of the file, so stray bytes would extend it.
        let fits = state.meta.layout.length().is_some()
            && !bytes.is_empty()
            && bytes.len() as u64 <= range.end - range.start;
        let progress = self.progress.borrow();
        let is_wanted = state.stage == FileStage::Ready
            && progress.failure.is_none()
            && !state.pending.contains_key(&block)
            && !progress.written.contains(block);
        if !fits || !is_wanted {
            return None;
        }
        if let Some(outside) = &mut state.outside {
            outside.begun.remove(&block);
            if outside.is_placing() {
                if outside.begun.len() >= MAX_BEGUN {
                    outside.begun.pop_first();
                }
                if !outside.holds(block) {
                    outside.begun.insert(block, bytes.clone());
                }
                return None;
            }
        }
        state.writing.insert(block).then_some(range.start)
    }

    /// Reads a partial block if it still matches its hash. Blocking.
    pub(crate) fn read_begun(&self, block: BlockIndex) -> Option<Bytes> {
        let (begun, start) = {
            let state = self.lock();
            if let Some(bytes) = state.outside.as_ref().and_then(|it| it.begun.get(&block)) {
                return Some(bytes.clone());
            }
            let begun = state.begun.get(&block)?.clone();
            (begun, state.meta.layout.range_of(block).start)
        };
        let range = start..start + u64::from(begun.bytes);
        let bytes = self.read_range(&range, true).ok().flatten();
        let bytes = bytes.filter(|bytes| begun == PartialBlock::of(block, bytes));
        if bytes.is_none() {
            debug!(task = %self.task, %block, "the beginning of a block has changed on disk");
            forget(&mut self.lock(), &begun);
        }
        bytes
    }
}

/// Drops a damaged partial block unless it has been rewritten meanwhile.
fn forget(state: &mut State, wrong: &PartialBlock) {
    let block = BlockIndex(wrong.block);
    if state.begun.get(&block) == Some(wrong) {
        state.begun.remove(&block);
    }
}
