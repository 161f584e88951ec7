//! Deltas: a block as its difference from bytes of an earlier version, the *base*.
//!
//! ```text
//! request  → a task message of kind 41 or 42: task 32 ‖ block 4 ‖ the base's task 32 ‖ its version 32
//! in place → "dfd1" ‖ the base's task 32 ‖ its version 32 ‖ zstd(gaps ‖ values)
//! moved    → "dfd2" ‖ the base's task 32 ‖ its version 32 ‖ zstd(count 4 ‖ segments ‖ gaps ‖ values)
//! segment  → length 4 ‖ offset in the base 8
//! ```
//!
//! The receiver joins the segments, or takes the base's bytes in the block's place. For each pair of a gap and a value,
//! it skips so many of these bytes, and XORs the next with the value.
//!
//! A delta travels as the payload of a compressed block. Only a node that has sent a request gets one.

use std::ops::Range;

use bytes::Bytes;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::wire::PROTOCOL_VERSION;
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId};

use super::search::{MAX_SEGMENTS, Segment};
use super::{LEVEL, MIN_SAVING};

const SEGMENT_BYTES: usize = 12;
/// A delta of at most one byte in this many is used without a comparison with the compressed block.
const CLEAR_GAIN: usize = 16;

/// Which bytes of the base a delta may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BaseSearchScope {
    /// Only the bytes at the block's own offset. Release 2059bc71 supports only this reach.
    InPlace,
    /// All.
    Anywhere,
}

impl BaseSearchScope {
    pub(super) const ALL: [Self; 2] = [Self::InPlace, Self::Anywhere];

    /// The reach that a delta needs.
    pub(super) fn of_delta(delta: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|it| delta.starts_with(it.magic()))
    }

    /// What a delta begins with. No zstd frame does.
    const fn magic(self) -> &'static [u8] {
        match self {
            Self::InPlace => b"dfd1",
            Self::Anywhere => b"dfd2",
        }
    }

    /// The header of a request: the protocol's version, the message's kind, and the length of its body.
    const fn header(self) -> &'static [u8] {
        match self {
            Self::InPlace => &[PROTOCOL_VERSION, 41, 100, 0, 0, 0],
            Self::Anywhere => &[PROTOCOL_VERSION, 42, 100, 0, 0, 0],
        }
    }
}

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
    /// The deltas that the receiver can decode.
    pub reach: BaseSearchScope,
}

impl DeltaRequest {
    /// Encodes the request as a task message. To the tracker, its kind is unknown.
    pub fn encode(&self) -> Bytes {
        let (block, base) = (self.block.0.to_le_bytes(), self.base.encode());
        let parts: [&[u8]; 4] = [self.reach.header(), self.task.as_bytes(), &block, &base];
        parts.concat().into()
    }

    /// Returns `None` for any other message.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let reach = BaseSearchScope::ALL
            .into_iter()
            .find(|it| message.starts_with(it.header()))?;
        let (task, rest) = message.strip_prefix(reach.header())?.split_first_chunk()?;
        let (block, rest) = rest.split_first_chunk()?;
        let (base, rest) = Base::decode(rest)?;
        rest.is_empty().then_some(Self {
            task: TaskId::from_bytes(*task),
            block: BlockIndex(u32::from_le_bytes(*block)),
            base,
            reach,
        })
    }
}

/// Makes the delta of the block at `offset`, unless the plain or the compressed block is about as short. `old` has the
/// bytes of `segments`. It may be shorter than the block, and then counts as padded with zeros.
pub(crate) fn make(
    base: Base,
    offset: u64,
    block: &[u8],
    segments: &[Segment],
    old: &[u8],
) -> Option<Bytes> {
    let (reach, body) = match segments {
        [only] if only.from == offset => (BaseSearchScope::InPlace, changes(block, old)),
        _ => (
            BaseSearchScope::Anywhere,
            [encode_segments(segments)?, changes(block, old)].concat(),
        ),
    };
    let mut space = Buffer::new(block.len() - block.len() / MIN_SAVING);
    let length = zstd::bulk::compress_to_buffer(&body, &mut space[..], LEVEL).ok()?;
    let delta = [reach.magic(), &base.encode(), &space[..length]].concat();
    // The XOR of unrelated texts shrinks too, but less than either text does.
    let has_rival = delta.len() > block.len() / CLEAR_GAIN
        && zstd::bulk::compress_to_buffer(block, &mut space[..], LEVEL)
            .is_ok_and(|compressed| delta.len() > compressed - compressed / MIN_SAVING);
    (delta.len() < block.len() && !has_rival).then(|| delta.into())
}

/// Returns the block of `length` bytes at `offset` that `delta` gives, and its digest. `read` returns a span of the base,
/// up to its end.
pub(crate) fn apply(
    delta: &[u8],
    offset: u64,
    length: usize,
    read: impl Fn(Range<u64>) -> Option<Bytes>,
) -> Option<(Bytes, BlockDigest)> {
    // As for a compressed block, this buffer is the only window.
    let mut body = Buffer::new(size_of::<u32>() + MAX_SEGMENTS * SEGMENT_BYTES + 2 * length);
    let decoded = zstd::bulk::decompress_to_buffer(split(delta)?.1, &mut body[..]).ok()?;
    let (segments, changes) = match BaseSearchScope::of_delta(delta)? {
        BaseSearchScope::InPlace => (
            vec![Segment {
                length,
                from: offset,
            }],
            &body[..decoded],
        ),
        BaseSearchScope::Anywhere => decode_segments(&body[..decoded])?,
    };
    let (gaps, values) = changes.split_at(changes.len() / 2);
    let covered: u64 = segments.iter().map(|it| it.length as u64).sum();
    if gaps.len() != values.len() || covered != length as u64 {
        return None;
    }
    let mut block = Buffer::new(length);
    let mut rest = &mut block[..];
    for segment in segments {
        let (part, old) = (rest.split_off_mut(..segment.length)?, read(segment.span())?);
        let (shared, beyond) = part.split_at_mut_checked(old.len())?;
        shared.copy_from_slice(&old);
        beyond.fill(0);
    }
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
    Base::decode(delta.strip_prefix(BaseSearchScope::of_delta(delta)?.magic())?)
}

fn encode_segments(segments: &[Segment]) -> Option<Vec<u8>> {
    let mut bytes = u32::try_from(segments.len()).ok()?.to_le_bytes().to_vec();
    for segment in segments {
        bytes.extend(u32::try_from(segment.length).ok()?.to_le_bytes());
        bytes.extend(segment.from.to_le_bytes());
    }
    Some(bytes)
}

fn decode_segments(bytes: &[u8]) -> Option<(Vec<Segment>, &[u8])> {
    let (count, rest) = bytes.split_first_chunk()?;
    let count = u32::from_le_bytes(*count) as usize;
    if count > MAX_SEGMENTS {
        return None;
    }
    let (table, rest) = rest.split_at_checked(count * SEGMENT_BYTES)?;
    let segments = table.chunks(SEGMENT_BYTES).map(|bytes| {
        Some(Segment {
            length: u32::from_le_bytes(*bytes.first_chunk()?) as usize,
            from: u64::from_le_bytes(*bytes.last_chunk()?),
        })
    });
    Some((segments.collect::<Option<_>>()?, rest))
}

/// Lists the bytes of `block` XOR `old` that are not zero: first the gaps between them, then their values.
///
/// zstd could drop the zeros too, but needs several times as long for that at both ends.
fn changes(block: &[u8], old: &[u8]) -> Vec<u8> {
    let (mut gaps, mut values, mut next) = (Vec::new(), Vec::new(), 0);
    let mut note = |at: usize, value: u8| {
        while next <= at {
            // A gap that does not fit in one byte is split by entries whose value is zero.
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
