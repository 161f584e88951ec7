//! The frames of recent blocks, kept in memory to be passed on.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dfnode_tracker::{MIN_BLOCK_BYTES, TaskId};
use tokio::sync::OnceCell;

use super::{BaseSearchScope, DeltaKey};

/// The limit on all frames. A compressed block counts with its plain length. An older frame is made again when needed.
pub(super) const MAX_KEPT_BYTES: usize = 64 * 1024 * 1024;

/// A block's frame, or `None` if the block does not shrink. Concurrent uploads wait for the first to fill it.
pub(super) type Slot = Arc<OnceCell<Option<Bytes>>>;

/// Which frame of which block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Compressed(TaskId, [u8; 32]),
    Delta(DeltaKey, BaseSearchScope, [u8; 32]),
}

#[derive(Default)]
pub(super) struct Frames {
    /// The slots and their share of `bytes`.
    slots: BTreeMap<Key, (Slot, usize)>,
    /// The keys, oldest first.
    order: VecDeque<Key>,
    bytes: usize,
    was_used: bool,
}

impl Frames {
    pub(super) fn get(&mut self, key: Key) -> Option<Slot> {
        let slot = self.slots.get(&key).map(|(slot, _)| Arc::clone(slot));
        self.was_used |= slot.is_some();
        slot
    }

    /// A finished delta that a receiver with `reach` can decode, whoever it was made for.
    pub(super) fn delta(
        &mut self,
        of: DeltaKey,
        reach: BaseSearchScope,
        digest: [u8; 32],
    ) -> Option<Bytes> {
        BaseSearchScope::ALL.into_iter().rev().find_map(|asked| {
            let delta = self.get(Key::Delta(of, asked, digest))?.get()?.clone()?;
            (BaseSearchScope::of_delta(&delta)? <= reach).then_some(delta)
        })
    }

    /// Returns the slot for a block of `length` bytes. A new slot displaces the oldest.
    pub(super) fn add(&mut self, key: Key, length: usize) -> Slot {
        if let Some(slot) = self.get(key) {
            return slot;
        }
        // The minimum bounds the number of slots.
        let share = length.max(MIN_BLOCK_BYTES as usize);
        self.bytes += share;
        while self.bytes > MAX_KEPT_BYTES
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.slots.remove(&oldest).map_or(0, |(_, share)| share);
        }
        self.was_used = true;
        self.order.push_back(key);
        let slot = Slot::default();
        self.slots.insert(key, (Arc::clone(&slot), share));
        slot
    }

    /// Counts a slot by the length of its frame, whose buffer may be twice as long.
    pub(super) fn shrink(&mut self, key: Key, frame_bytes: usize) {
        if let Some((_, share)) = self.slots.get_mut(&key) {
            let less = (2 * frame_bytes).max(MIN_BLOCK_BYTES as usize).min(*share);
            self.bytes -= std::mem::replace(share, less) - less;
        }
    }

    pub(super) fn release_idle(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            *self = Self::default();
        }
    }
}
