//! Counts per block, such as the number of neighbours that hold it.

use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;

/// A block that at most this many neighbours hold is rare.
pub(super) const RARE: u16 = 2;

/// A saturating counter for each block.
#[derive(Debug, Default)]
pub(super) struct BlockCounters(Vec<u16>);

impl BlockCounters {
    pub(super) fn of(&self, block: BlockIndex) -> u16 {
        self.0.get(block.0 as usize).copied().unwrap_or(0)
    }

    /// Adds `change` to the count of a block, and returns the result.
    pub(super) fn add(&mut self, block: BlockIndex, change: i16) -> u16 {
        let (index, count) = (
            block.0 as usize,
            self.of(block).saturating_add_signed(change),
        );
        if count > 0 && self.0.len() <= index {
            self.0.resize(index + 1, 0);
        }
        if let Some(stored) = self.0.get_mut(index) {
            *stored = count;
        }
        count
    }
}

/// How many neighbours hold each block, and so which blocks are rare.
#[derive(Debug, Default)]
pub(super) struct Counts {
    holders: BlockCounters,
    /// Blocks that are not rare.
    common: BlockSet,
}

impl Counts {
    pub(super) fn of(&self, block: BlockIndex) -> u16 {
        self.holders.of(block)
    }

    pub(super) const fn common(&self) -> &BlockSet {
        &self.common
    }

    /// Increments the count of a block.
    pub(super) fn up(&mut self, block: BlockIndex) {
        if self.holders.add(block, 1) > RARE {
            self.common.insert(block);
        }
    }

    /// Decrements the counts of these blocks.
    pub(super) fn down(&mut self, have: &BlockSet) {
        for block in have.iter() {
            if self.holders.add(block, -1) <= RARE {
                self.common.remove(block);
            }
        }
    }
}
