//! Adjacent pending blocks, which go into their file in one write.

use std::fs::File;
use std::io::{self, IoSlice};

use bytes::Bytes;
use dfnode_tracker::BlockIndex;
use rustix::io::{pwritev, retry_on_intr};

use super::State;

/// No block joins a run of this length, because readers see none of it until all is written.
pub(crate) const FULL_RUN_BYTES: usize = 1024 * 1024;

/// At least one block.
pub(crate) struct Run {
    offset: u64,
    pub(crate) blocks: Vec<(BlockIndex, Bytes)>,
    pub(crate) bytes: usize,
}

impl Run {
    /// Blocking.
    pub(crate) fn write_to(&self, file: &File) -> io::Result<()> {
        let mut slices: Vec<_> = self.blocks.iter().map(|(_, it)| IoSlice::new(it)).collect();
        let (mut rest, mut offset) = (&mut slices[..], self.offset);
        while !rest.is_empty() {
            let count = retry_on_intr(|| pwritev(file, rest, offset))?;
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, count);
            offset += count as u64;
        }
        Ok(())
    }
}

impl State {
    /// Whether a pending block goes into the caller's draft.
    pub(super) fn is_for_draft(&self, block: BlockIndex) -> bool {
        let outside = self.outside.as_ref();
        outside.is_some_and(|it| it.is_placing() && it.digests.contains_key(&block))
    }

    /// The run that begins at `first`, if that block is pending and not being written.
    pub(super) fn run_from(&self, first: BlockIndex) -> Option<Run> {
        let layout = self.meta.layout;
        let mut run = Run {
            offset: layout.range_of(first).start,
            blocks: Vec::new(),
            bytes: 0,
        };
        for (&block, bytes) in self.pending.range(first..) {
            if layout.range_of(block).start != run.offset + run.bytes as u64
                || self.writing.contains(&block)
                || self.is_for_draft(block) != self.is_for_draft(first)
            {
                break;
            }
            run.blocks.push((block, bytes.clone()));
            run.bytes += bytes.len();
            // Subtrees are hashed from memory, by each block's own job.
            if run.bytes >= FULL_RUN_BYTES || self.subtrees.is_some() {
                break;
            }
        }
        (run.bytes > 0).then_some(run)
    }
}
