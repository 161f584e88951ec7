//! Splits the source's response bodies into blocks.

use std::mem::take;
use std::ops::Range;

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::{BlockIndex, Layout};

/// Buffers bytes until a block is complete, across any number of responses.
pub(super) struct Cutter {
    layout: Layout,
    next: u32,
    end: u32,
    buffer: Buffer,
    filled: usize,
}

impl Cutter {
    /// Creates a cutter for the blocks of `run`. `begun` is the stored prefix of the first block.
    pub(super) fn new(layout: Layout, run: Range<u32>, begun: &[u8]) -> Self {
        let mut cutter = Self {
            layout,
            next: run.start,
            end: run.end,
            buffer: Buffer::default(),
            filled: 0,
        };
        if begun.len() < cutter.block_bytes() {
            cutter.append(begun);
        }
        cutter
    }

    /// The bytes of the resource that are still to be pushed.
    pub(super) fn missing(&self) -> Range<u64> {
        let blocks = self.layout.range_of_run(&(self.next..self.end));
        blocks.start + self.filled as u64..blocks.end
    }

    /// The buffered prefix of an incomplete block, if any.
    pub(super) fn begun(&self) -> Option<(BlockIndex, &[u8])> {
        let is_begun = !self.is_done() && self.filled > 0;
        is_begun.then(|| (BlockIndex(self.next), &self.buffer[..self.filled]))
    }

    /// Takes as much of `bytes` as the current block lacks; returns the block once it is whole.
    ///
    /// Call it until `bytes` is empty or the run [is done](Self::is_done).
    pub(super) fn push(&mut self, bytes: &mut Bytes) -> Option<(BlockIndex, Bytes)> {
        if self.is_done() || bytes.is_empty() {
            return None;
        }
        let wanted = self.block_bytes();
        let taken = bytes.len().min(wanted.saturating_sub(self.filled));
        self.append(&bytes.split_to(taken));
        (self.filled >= wanted).then(|| self.cut())
    }

    /// The last, shorter block of a stream that has ended here.
    pub(super) fn finish(&mut self) -> Option<(BlockIndex, Bytes)> {
        let is_last_of_stream = self.layout.length().is_none() && self.filled > 0;
        is_last_of_stream.then(|| self.cut())
    }

    /// Whether every block of the run was cut.
    pub(super) const fn is_done(&self) -> bool {
        self.next >= self.end
    }

    fn block_bytes(&self) -> usize {
        let range = self.layout.range_of(BlockIndex(self.next));
        usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.buffer.is_empty() {
            self.buffer = Buffer::new(self.block_bytes());
        }
        self.buffer[self.filled..][..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    fn cut(&mut self) -> (BlockIndex, Bytes) {
        let block = BlockIndex(self.next);
        self.next += 1;
        (block, take(&mut self.buffer).freeze(take(&mut self.filled)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut_all(cutter: &mut Cutter, answer: &[u8], chunk: usize) -> Vec<(u32, Vec<u8>)> {
        let mut cut = Vec::new();
        for part in answer.chunks(chunk) {
            let mut bytes = Bytes::copy_from_slice(part);
            while !bytes.is_empty() && !cutter.is_done() {
                cut.extend(
                    cutter
                        .push(&mut bytes)
                        .map(|(block, bytes)| (block.0, bytes.to_vec())),
                );
            }
        }
        cut.extend(
            cutter
                .finish()
                .map(|(block, bytes)| (block.0, bytes.to_vec())),
        );
        cut
    }

    fn file(length: usize) -> Vec<u8> {
        (0..length)
            .map(|index| u8::try_from(index % 251).unwrap())
            .collect()
    }

    #[test]
    fn blocks_do_not_depend_on_chunking() {
        let file = file(5_000_000);
        let layout = Layout::of_length(5_000_000).unwrap();
        let blocks = layout.blocks().unwrap();
        for chunk in [1_000, 65_536, 300_000, 5_000_000] {
            let cut = cut_all(&mut Cutter::new(layout, 0..blocks, &[]), &file, chunk);
            assert_eq!(cut.len(), blocks as usize);
            assert!(cut.iter().flat_map(|(_, bytes)| bytes).eq(&file));
        }
    }

    #[test]
    fn ending_a_stream_flushes_its_last_block() {
        let file = file(600_000);
        let layout = Layout::of_stream();
        let mut cutter = Cutter::new(layout, 0..u32::MAX, &[]);
        let cut = cut_all(&mut cutter, &file, 10_000);
        assert_eq!(cut.len(), 3);
        assert!(cut.iter().flat_map(|(_, bytes)| bytes).eq(&file));
    }

    #[test]
    fn a_block_resumes_across_responses_and_restarts() {
        let file = file(500_000);
        let layout = Layout::of_length(500_000).unwrap();
        let mut cutter = Cutter::new(layout, 2..4, &file[65_536..70_000]);
        assert_eq!(cutter.missing(), 70_000..131_072);
        assert!(cut_all(&mut cutter, &file[70_000..80_000], 1_000).is_empty());
        let (block, begun) = cutter.begun().unwrap();
        assert_eq!((block.0, begun), (2, &file[65_536..80_000]));
        let cut = cut_all(&mut cutter, &file[80_000..], 7_000);
        assert!(
            cut.iter()
                .flat_map(|(_, bytes)| bytes)
                .eq(&file[65_536..131_072])
        );
        assert!(cutter.is_done() && cutter.begun().is_none());
    }
}
