//! The blocks of a read of the source that was under way when its window opened.
//!
//! The read's lease has gone back to the coordinator, so these blocks serve only this host's callers, and the tracker does
//! not know them. The read goes on at the pace of the foremost cursor.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dfnode_tracker::{BlockIndex, BlockSet, Layout};

use super::{Key, STEP_BYTES, WindowGuard, Windows};

/// The read pauses when it is this far ahead of all cursors.
const MAX_AHEAD_BYTES: u64 = 2 * STEP_BYTES;
/// The memory for all such reads of a node. A further one is dropped, and its callers request the bytes again.
const MAX_BROUGHT_BYTES: u64 = 64 * 1024 * 1024;

/// What one read has brought, and will bring.
pub(super) struct InheritedSourceRead {
    pub(super) blocks: BTreeMap<BlockIndex, Bytes>,
    /// The blocks that are still to come.
    pub(super) rest: Range<u32>,
    /// The next block of the foremost cursor.
    front: u32,
    /// Its share of `MAX_BROUGHT_BYTES`.
    charge: u64,
}

impl InheritedSourceRead {
    pub(super) fn has_or_expects(&self, block: BlockIndex) -> bool {
        self.blocks.contains_key(&block) || self.rest.contains(&block.0)
    }

    /// Drops the blocks behind `front` that are not `near` a cursor.
    pub(super) fn follow(&mut self, front: u32, near: &BlockSet) {
        self.front = front;
        self.blocks
            .retain(|block, _| block.0 >= front || near.contains(*block));
    }

    fn is_far_ahead(&self) -> bool {
        let ahead = BlockIndex(self.front.min(self.rest.start))..BlockIndex(self.rest.start);
        let ahead = self.blocks.range(ahead);
        ahead.map(|(_, bytes)| bytes.len() as u64).sum::<u64>() >= MAX_AHEAD_BYTES
    }
}

impl Windows {
    /// Waits until a read of this version may bring more. Only one that feeds a window has to.
    pub(in crate::driver) async fn wait_for_cursors(&self, key: Key) {
        loop {
            let followed = self.followed.notified();
            if !self.is_far_ahead(key) {
                return;
            }
            followed.await;
        }
    }

    fn is_far_ahead(&self, key: Key) -> bool {
        let state = self.state.lock();
        state
            .brought
            .get(&key)
            .is_some_and(InheritedSourceRead::is_far_ahead)
    }
}

impl WindowGuard {
    /// Takes the `blocks` that have come from the source, and lets the cursors wait for the `rest`. Returns whether there is
    /// memory for that.
    pub(in crate::driver) fn adopt(
        &self,
        layout: Layout,
        blocks: BTreeMap<BlockIndex, Bytes>,
        rest: Range<u32>,
    ) -> bool {
        let (here, coming) = (blocks.values(), layout.range_of_run(&rest));
        let coming = coming
            .end
            .saturating_sub(coming.start)
            .min(2 * MAX_AHEAD_BYTES);
        let charge = here.map(|bytes| bytes.len() as u64).sum::<u64>() + coming;
        let mut state = self.windows.state.lock();
        let taken: u64 = state.brought.values().map(|it| it.charge).sum();
        if taken + charge > MAX_BROUGHT_BYTES {
            return false;
        }
        let brought = InheritedSourceRead {
            blocks,
            rest,
            front: 0,
            charge,
        };
        state.brought.insert(self.key, brought);
        drop(state);
        self.wake_cursors();
        true
    }

    /// Adds the read's next block.
    pub(in crate::driver) fn bring(&self, block: BlockIndex, bytes: Bytes) {
        if let Some(brought) = self.windows.state.lock().brought.get_mut(&self.key) {
            brought.blocks.insert(block, bytes);
            brought.rest.start = block.0 + 1;
        }
        self.wake_cursors();
    }

    /// Says that the read brings no more.
    pub(in crate::driver) fn end_read(&self) {
        if let Some(brought) = self.windows.state.lock().brought.get_mut(&self.key) {
            brought.rest.end = brought.rest.start;
        }
        self.windows.moved.notify_one();
        self.wake_cursors();
    }

    fn wake_cursors(&self) {
        let state = self.windows.state.lock();
        for place in state.places.values().filter(|it| it.key == self.key) {
            place.changed.notify_one();
        }
    }
}
