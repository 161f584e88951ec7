//! Reads the bytes of a version at any offset, whatever its blocks are, as the base of a delta.

use std::ops::Range;

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::{BlockIndex, Layout, TaskId, VersionId};

use super::files::read_range;
use crate::entry::BlockLocation;
use crate::{ReadError, Store};

/// What a span has of one block.
struct BlockSlice {
    block: BlockIndex,
    in_file: Range<u64>,
    in_block: Range<usize>,
}

impl Store {
    /// The length of a version, if the store has an entry for it.
    #[doc(hidden)]
    pub fn length_of(&self, task: TaskId, version: VersionId) -> Option<u64> {
        let entry = self.inner().version(task, version)?;
        entry.progress.borrow().layout.length()
    }

    /// Reads a span like [`Self::read`], up to the end of the version.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub async fn read_span(
        &self,
        task: TaskId,
        version: VersionId,
        span: Range<u64>,
    ) -> Result<Bytes, ReadError> {
        let entry = self.inner().version(task, version);
        let layout = entry.ok_or(ReadError::Absent)?.progress.borrow().layout;
        let mut read = Vec::new();
        for part in parts(layout, span) {
            let block = self.read(task, version, part.block).await?;
            read.push(slice(&block, part.in_block).ok_or(ReadError::Absent)?);
        }
        Ok(join(read))
    }

    /// Like [`Self::read_span`], but **does not verify** the bytes. Use them only to compute others that are then
    /// compared with a signed digest. Blocking.
    #[doc(hidden)]
    pub fn read_span_unverified(
        &self,
        task: TaskId,
        version: VersionId,
        span: Range<u64>,
    ) -> Option<Bytes> {
        let entry = self.inner().version(task, version)?;
        let layout = entry.progress.borrow().layout;
        let read = |part: BlockSlice| {
            let file = match entry.locate(part.block) {
                BlockLocation::Memory(block) => return slice(&block, part.in_block),
                BlockLocation::File { .. } => entry.file().ok()?,
                BlockLocation::Outside => entry.outside_file()?,
                BlockLocation::Nowhere => return None,
            };
            read_range(&file, &part.in_file, true).ok()?
        };
        let read: Option<_> = parts(layout, span).map(read).collect();
        self.inner().note_read(task);
        read.map(join)
    }
}

fn parts(layout: Layout, mut span: Range<u64>) -> impl Iterator<Item = BlockSlice> {
    std::iter::from_fn(move || {
        let block = layout.block_at(span.start)?;
        let whole = layout.range_of(block);
        let in_file = span.start..span.end.min(whole.end);
        let within = |offset: u64| usize::try_from(offset.checked_sub(whole.start)?).ok();
        let in_block = within(in_file.start)?..within(in_file.end)?;
        span.start = span.start.max(in_file.end);
        (!in_file.is_empty()).then_some(BlockSlice {
            block,
            in_file,
            in_block,
        })
    })
}

fn slice(block: &Bytes, range: Range<usize>) -> Option<Bytes> {
    (range.end <= block.len()).then(|| block.slice(range))
}

fn join(mut parts: Vec<Bytes>) -> Bytes {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let (mut all, mut filled) = (Buffer::new(parts.iter().map(Bytes::len).sum()), 0);
    for part in parts {
        all[filled..][..part.len()].copy_from_slice(&part);
        filled += part.len();
    }
    all.freeze(filled)
}
