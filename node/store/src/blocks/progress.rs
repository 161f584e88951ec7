//! The write progress of a task's file.

use std::ops::Range;

use dfnode_tracker::{BlockIndex, BlockSet, Layout, Meta, VersionId};

/// The blocks of a version that can be read from its file.
///
/// Readers that use a descriptor watch this. The blocks have reached the page cache but may not be durable yet.
#[derive(Debug, Clone)]
pub struct Progress {
    /// The version.
    pub version: VersionId,
    /// The version's layout. Its length may become known later.
    pub layout: Layout,
    /// Blocks in the file.
    pub written: BlockSet,
    /// Incremented when a written block is discarded or replaced, which invalidates earlier reads.
    pub epoch: u32,
    /// Set when the rest cannot be written.
    pub failure: Option<WriteFailure>,
    /// Set when the task was removed or restarted: nothing follows.
    pub gone: bool,
}

/// Why a task's blocks cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteFailure {
    /// Something else filled the disk after the space was reserved.
    #[error("no space left on the disk of the cache")]
    NoSpace,
    /// The disk fails.
    #[error("cannot write to the cache: {0}")]
    Io(String),
}

impl Progress {
    /// Creates the progress of an empty file.
    pub fn new(meta: &Meta) -> Self {
        Self {
            version: meta.version,
            layout: meta.layout,
            written: BlockSet::new(),
            epoch: 0,
            failure: None,
            gone: false,
        }
    }

    /// The number of contiguous bytes at the start of the file.
    pub fn watermark(&self) -> u64 {
        self.end_from(0)
    }

    /// The end of the contiguous bytes that start at `offset`, or `offset` if there are none.
    pub fn end_from(&self, offset: u64) -> u64 {
        let Some(block) = self.layout.block_at(offset) else {
            return offset;
        };
        let absent = self.written.first_absent(block.0);
        if absent == block {
            offset
        } else {
            let end = self.layout.range_of(BlockIndex(absent.0 - 1)).end;
            end.min(self.certain_to()).max(offset)
        }
    }

    /// The offset up to which written blocks are known to be full. The highest block of an unfinished stream may be
    /// short.
    fn certain_to(&self) -> u64 {
        match (self.layout.length(), self.written.runs().last()) {
            (None, Some(run)) => self.layout.range_of(BlockIndex(run.end - 1)).start,
            _ => u64::MAX,
        }
    }

    /// Whether every block of a version of known length is in the file.
    pub fn is_whole(&self) -> bool {
        self.layout.blocks() == Some(self.written.len())
    }

    /// The number of bytes written.
    pub(crate) fn written_bytes(&self) -> u64 {
        let blocks = u64::from(self.written.len()) * u64::from(self.layout.block_bytes());
        self.layout
            .length()
            .map_or(blocks, |length| blocks.min(length))
    }

    /// The written byte ranges, in ascending order.
    pub fn byte_runs(&self) -> Vec<Range<u64>> {
        let limit = self.certain_to();
        self.written
            .runs()
            .iter()
            .map(|run| self.layout.range_of_run(run))
            .map(|run| run.start..run.end.min(limit))
            .filter(|run| !run.is_empty())
            .collect()
    }
}
