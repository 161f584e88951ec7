//! Deltas: a block as its difference from the bytes at the same offset of an earlier version, the *base*.
//!
//! ```text
//! request → a task message of kind 41: task 32 ‖ block 4 ‖ the base's task 32 ‖ its version 32
//! delta   → "dfd1" ‖ the base's task 32 ‖ its version 32 ‖ zstd(gaps ‖ values)
//! ```
//!
//! For each pair of a gap and a value, the receiver skips so many bytes of the base, and XORs the next with the value.
//!
//! A delta travels as the payload of a compressed block. Only a node that has sent a request gets one.

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::wire::PROTOCOL_VERSION;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId};

use super::{LEVEL, MIN_SAVING};

/// What a delta begins with. No zstd frame does.
const MAGIC: &[u8] = b"dfd1";
/// The header of a request: the protocol's version, the message's kind, and the length of its body.
const REQUEST_HEADER: &[u8] = &[PROTOCOL_VERSION, 41, 100, 0, 0, 0];
/// A delta of at most one byte in this many is used without a comparison with the compressed block.
const CLEAR_GAIN: usize = 16;

/// The version that a delta refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    /// The task that has or had this version.
    pub task: TaskId,
    /// The version.
    pub version: VersionId,
}

impl Base {
    /// The base that a compressed block's payload names, if that is a delta.
    pub fn of_delta(payload: &[u8]) -> Option<Self> {
        split(payload).map(|(base, _)| base)
    }

    fn encode(self) -> Vec<u8> {
        [*self.task.as_bytes(), *self.version.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (task, rest) = bytes.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        let base = Self {
            task: TaskId::from_bytes(*task),
            version: VersionId::from_bytes(*version),
        };
        Some((base, rest))
    }
}

/// Precedes a `Want` on the link, and says that the block may come as a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaRequest {
    /// The task of the block.
    pub task: TaskId,
    /// The block.
    pub block: BlockIndex,
    /// The version that the receiver has.
    pub base: Base,
}

impl DeltaRequest {
    /// Encodes the request as a task message. To the tracker, its kind is unknown.
    pub fn encode(&self) -> Bytes {
        let (block, base) = (self.block.0.to_le_bytes(), self.base.encode());
        let parts: [&[u8]; 4] = [REQUEST_HEADER, self.task.as_bytes(), &block, &base];
        parts.concat().into()
    }

    /// Returns `None` for any other message.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (task, rest) = message.strip_prefix(REQUEST_HEADER)?.split_first_chunk()?;
        let (block, rest) = rest.split_first_chunk()?;
        let (base, rest) = Base::decode(rest)?;
        rest.is_empty().then_some(Self {
            task: TaskId::from_bytes(*task),
            block: BlockIndex(u32::from_le_bytes(*block)),
            base,
        })
    }
}

/// Makes the delta of `block`, unless the plain or the compressed block is about as short. `old` may be shorter than
/// the block, and then counts as padded with zeros.
pub(crate) fn make(base: Base, block: &[u8], old: &[u8]) -> Option<Bytes> {
    let changes = changes(block, old);
    let mut space = Buffer::new(block.len() - block.len() / MIN_SAVING);
    let length = zstd::bulk::compress_to_buffer(&changes, &mut space[..], LEVEL).ok()?;
    let delta = [MAGIC, &base.encode(), &space[..length]].concat();
    // The XOR of unrelated texts shrinks too, but less than either text does.
    let has_rival = delta.len() > block.len() / CLEAR_GAIN
        && zstd::bulk::compress_to_buffer(block, &mut space[..], LEVEL)
            .is_ok_and(|compressed| delta.len() > compressed - compressed / MIN_SAVING);
    (delta.len() < block.len() && !has_rival).then(|| delta.into())
}

/// Returns the block of `length` bytes that `delta` makes of `old`, and its digest.
pub(crate) fn apply(delta: &[u8], length: usize, old: &[u8]) -> Option<(Bytes, BlockDigest)> {
    // As for a compressed block, this buffer is the only window.
    let mut changes = Buffer::new(2 * length);
    let decoded = zstd::bulk::decompress_to_buffer(split(delta)?.1, &mut changes[..]).ok()?;
    let (gaps, values) = changes[..decoded].split_at(decoded / 2);
    if gaps.len() != values.len() {
        return None;
    }
    let mut block = Buffer::new(length);
    let (shared, beyond) = block.split_at_mut(length.min(old.len()));
    shared.copy_from_slice(&old[..shared.len()]);
    beyond.fill(0);
    let (bytes, mut at) = (&mut block[..], 0);
    for (gap, value) in gaps.iter().zip(values) {
        at += usize::from(*gap);
        *bytes.get_mut(at)? ^= value;
        at += 1;
    }
    let digest = BlockDigest::of(&block);
    Some((block.freeze(length), digest))
}

fn split(delta: &[u8]) -> Option<(Base, &[u8])> {
    Base::decode(delta.strip_prefix(MAGIC)?)
}

/// Lists the bytes of `block` XOR `old` that are not zero: first the gaps between them, then their values.
///
/// zstd could drop the zeros too, but needs several times as long for that at both ends.
fn changes(block: &[u8], old: &[u8]) -> Vec<u8> {
    let (mut gaps, mut values, mut next) = (Vec::new(), Vec::new(), 0);
    let mut note = |at: usize, value: u8| {
        while next <= at {
            // A longer gap is bridged by changes of zero.
            let gap = u8::try_from(at - next).unwrap_or(u8::MAX);
            next += usize::from(gap) + 1;
            gaps.push(gap);
            values.push(if next > at { value } else { 0 });
        }
    };
    let (words, old_words) = (block.as_chunks().0, old.as_chunks().0);
    let mut start = 0;
    for (word, old_word) in words.iter().zip(old_words) {
        let mut difference = u128::from_le_bytes(*word) ^ u128::from_le_bytes(*old_word);
        while difference != 0 {
            let byte = difference.trailing_zeros() as usize / 8;
            note(start + byte, word[byte] ^ old_word[byte]);
            difference &= !(0xff << (8 * byte));
        }
        start += size_of::<u128>();
    }
    for (at, byte) in block.iter().enumerate().skip(start) {
        let value = byte ^ old.get(at).unwrap_or(&0);
        if value != 0 {
            note(at, value);
        }
    }
    gaps.append(&mut values);
    gaps
}
