//! The frames of recent blocks, kept in memory to be passed on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::{BlockDigest, MIN_BLOCK_BYTES, TaskId};
use tokio::sync::OnceCell;

/// The limit on the plain length of all blocks whose frames are kept. An older block is compressed again when needed.
pub(super) const MAX_KEPT_BYTES: usize = 64 * 1024 * 1024;

/// A block's frame, or `None` if the block does not shrink. Concurrent uploads wait for the first to fill it.
pub(super) type Slot = Arc<OnceCell<Option<Bytes>>>;

type Key = (TaskId, [u8; 32]);

#[derive(Default)]
pub(super) struct Frames {
    slots: BTreeMap<Key, Slot>,
    /// The keys and their share of `bytes`, oldest first.
    order: VecDeque<(Key, usize)>,
    bytes: usize,
    was_used: bool,
}

impl Frames {
    pub(super) fn get(&mut self, task: TaskId, digest: BlockDigest) -> Option<Slot> {
        let slot = self.slots.get(&(task, digest.0)).cloned();
        self.was_used |= slot.is_some();
        slot
    }

    /// Returns the slot for a block of `length` bytes. A new slot displaces the oldest.
    pub(super) fn add(&mut self, task: TaskId, digest: BlockDigest, length: usize) -> Slot {
        if let Some(slot) = self.get(task, digest) {
            return slot;
        }
        // The minimum bounds the number of slots.
        let share = length.max(MIN_BLOCK_BYTES as usize);
        self.bytes += share;
        while self.bytes > MAX_KEPT_BYTES
            && let Some((oldest, share)) = self.order.pop_front()
        {
            self.slots.remove(&oldest);
            self.bytes -= share;
        }
        self.was_used = true;
        self.order.push_back(((task, digest.0), share));
        Arc::clone(self.slots.entry((task, digest.0)).or_default())
    }

    pub(super) fn release_idle(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            *self = Self::default();
        }
    }
}
