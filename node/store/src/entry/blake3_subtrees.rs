//! Computes a file's BLAKE3 digest while its blocks arrive, in any order.
//!
//! BLAKE3 is a tree over the file. The writer hashes each block's subtrees from memory, so only their merging is left
//! when the last block arrives.
//!
//! Idle writers help when the writer is behind. Only after a restart is the digest computed from the file.

use std::collections::BTreeMap;

use blake3::hazmat::{
    ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use dfnode_tracker::{BlockIndex, Digest, Meta};

use super::{Entry, State};

/// The longest subtree. Pieces are multiples of it, so larger blocks may begin at any multiple.
const MAX_SUBTREE_BYTES: u32 = 1024 * 1024;

/// The hashed subtrees of one version, which are equally long except for the last.
pub(super) struct Subtrees {
    bytes_each: u32,
    count: u64,
    by_offset: BTreeMap<u64, ChainingValue>,
}

impl Subtrees {
    /// Returns `None` unless the version has a BLAKE3 digest and several subtrees.
    pub(super) fn of(meta: &Meta) -> Option<Box<Self>> {
        let bytes_each = meta.layout.block_bytes().min(MAX_SUBTREE_BYTES);
        let count = meta.layout.length()?.div_ceil(bytes_each.into());
        (matches!(meta.digest, Some(Digest::Blake3(_))) && count > 1).then(|| {
            Box::new(Self {
                bytes_each,
                count,
                by_offset: BTreeMap::new(),
            })
        })
    }

    fn root(&self) -> Option<Digest> {
        let values: Vec<_> = self.by_offset.values().copied().collect();
        (values.len() as u64 == self.count).then(|| {
            let [left, right] = children(&values);
            Digest::Blake3(merge_subtrees_root(&left, &right, Mode::Hash).into())
        })
    }
}

/// The two children of the node above `values`, which are at least two.
fn children(values: &[ChainingValue]) -> [ChainingValue; 2] {
    let halves: [_; 2] = values.split_at(values.len().next_power_of_two() / 2).into();
    halves.map(|half| {
        if let [value] = half {
            return *value;
        }
        let [left, right] = children(half);
        merge_subtrees_non_root(&left, &right, Mode::Hash)
    })
}

impl State {
    pub(super) fn forget_subtrees(&mut self, block: BlockIndex) {
        if let Some(subtrees) = &mut self.subtrees {
            let range = self.meta.layout.range_of(block);
            for offset in range.step_by(subtrees.bytes_each as usize) {
                subtrees.by_offset.remove(&offset);
            }
        }
    }
}

impl Entry {
    /// Hashes the subtrees of a pending block, if the task needs them. Blocking.
    pub(crate) fn hash_subtrees(&self, block: BlockIndex) {
        let unhashed = || {
            let state = self.lock();
            let (subtrees, bytes) = (state.subtrees.as_ref()?, state.pending.get(&block)?);
            let start = state.meta.layout.range_of(block).start;
            let is_new = !subtrees.by_offset.contains_key(&start);
            is_new.then(|| (bytes.clone(), start, subtrees.bytes_each as usize))
        };
        let Some((bytes, start, bytes_each)) = unhashed() else {
            return;
        };
        let hash = |(offset, part)| {
            let mut hasher = blake3::Hasher::new();
            let value = hasher.set_input_offset(offset).update(part);
            (offset, value.finalize_non_root())
        };
        let parts = (start..).step_by(bytes_each).zip(bytes.chunks(bytes_each));
        let values: Vec<_> = parts.map(hash).collect();
        let state = &mut *self.lock();
        // The block may have been replaced meanwhile.
        let is_current =
            (state.pending.get(&block)).is_some_and(|it| it.as_ptr() == bytes.as_ptr());
        if let Some(subtrees) = state.subtrees.as_mut().filter(|_| is_current) {
            subtrees.by_offset.extend(values);
        }
    }

    /// The BLAKE3 digest of the whole file, if every block has arrived since the store was opened. Blocking.
    pub(crate) fn digest_of_subtrees(&self) -> Option<Digest> {
        let pending: Vec<_> = self.lock().pending.keys().copied().collect();
        for block in pending {
            self.hash_subtrees(block);
        }
        self.lock().subtrees.as_ref()?.root()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dfnode_tracker::{Layout, SourceHead, TaskId};

    use super::*;
    use crate::About;

    /// An entry without a file, which keeps all blocks pending.
    fn entry_of(length: u64) -> Entry {
        let head = SourceHead {
            length: Some(length),
            digest: Some(Digest::Blake3([0; 32])),
            ..SourceHead::default()
        };
        let (task, meta) = (TaskId::from_bytes([1; 32]), Meta::of(&head, [0; 32]));
        let (about, file) = (About::default(), (0, "unused".into()));
        Entry::new(task, &meta.unwrap(), about, file, std::sync::Arc::default())
    }

    fn put(entry: &Entry, block: u32, content: &Bytes) {
        let range = entry.meta().layout.range_of(BlockIndex(block));
        let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap());
        let bytes = content.slice(start..end);
        entry.put(BlockIndex(block), bytes, None).unwrap();
    }

    fn noise(length: usize, seed: u8) -> Bytes {
        let mut bytes = vec![0; length];
        let mut stream = blake3::Hasher::new().update(&[seed]).finalize_xof();
        stream.fill(&mut bytes);
        bytes.into()
    }

    #[test]
    fn blocks_in_any_order_give_the_files_digest() {
        for length in [32_769, 65_536, 98_304, 1_000_003, 12_582_913] {
            let (entry, content) = (entry_of(length as u64), noise(length, 0));
            put(&entry, 1, &noise(length, 1));
            assert_eq!(entry.digest_of_subtrees(), None);
            for block in (0..entry.meta().layout.blocks().unwrap()).rev() {
                put(&entry, block, &content);
            }
            let digest = Digest::Blake3(blake3::hash(&content).into());
            assert_eq!(entry.digest_of_subtrees(), Some(digest), "{length}");
            entry.discard(BlockIndex(0));
            assert_eq!(entry.digest_of_subtrees(), None);
        }
    }

    #[test]
    fn every_block_begins_at_a_subtree() {
        for length in (20..46).flat_map(|power| [1_u64 << power, (3 << power) + 1]) {
            let Some(layout) = Layout::of_length(length) else {
                continue;
            };
            let bytes_each = entry_of(length)
                .lock()
                .subtrees
                .as_ref()
                .unwrap()
                .bytes_each;
            assert!(bytes_each.is_power_of_two());
            let lengths = [layout.block_bytes(), layout.piece_bytes()];
            assert_eq!(lengths.map(|bytes| bytes % bytes_each), [0, 0], "{length}");
        }
    }
}
