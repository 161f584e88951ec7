//! Reads what a sender needs for a delta: the block, and the bytes of the base that resemble it.

use std::cell::{Cell, OnceCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::TaskId;

use super::search::{BaseReader, MatchFinder, PROBE_BYTES, PROBES, Segment, differences, is_match};
use super::{Base, DeltaKey, NoDelta};

/// The limit on files whose searches are remembered.
const MAX_FINDERS: usize = 16;
/// How long one search may read samples of the base. The receiver waits meanwhile.
const SAMPLING_TIME: Duration = Duration::from_millis(20);

/// A block and the base of its delta, in the sender's store. Spans are read up to the end of the base.
pub trait BlockAndBaseReader: Clone + Send + Sync + 'static {
    /// The length of the block's version.
    fn length(&self) -> u64;

    /// The length of the base.
    fn base_length(&self) -> u64;

    /// Reads and verifies the block.
    fn read_block(&self) -> impl Future<Output = Option<Bytes>> + Send;

    /// Reads and verifies a span of the base.
    fn read_base(&self, span: Range<u64>) -> impl Future<Output = Option<Bytes>> + Send;

    /// Reads a span of the base without verifying it. These bytes only guide the search. Blocking.
    fn peek_at_base(&self, span: Range<u64>) -> Option<Bytes>;

    /// The same for a span of the block's version.
    fn peek(&self, span: Range<u64>) -> Option<Bytes>;
}

/// The finders of the latest files, newest first.
#[derive(Default)]
pub(super) struct MatchFinderCache {
    latest: VecDeque<((TaskId, Base, u64), Arc<MatchFinder>)>,
    was_used: bool,
}

impl MatchFinderCache {
    pub(super) fn get(&mut self, of: DeltaKey, length: u64) -> Arc<MatchFinder> {
        let file = (of.task, of.base, length);
        let place = self.latest.iter().position(|(it, _)| *it == file);
        let known = place.and_then(|place| self.latest.remove(place));
        let finder = known.map_or_else(|| Arc::new(MatchFinder::new(length)), |(_, finder)| finder);
        self.latest.truncate(MAX_FINDERS - 1);
        self.latest.push_front((file, Arc::clone(&finder)));
        self.was_used = true;
        finder
    }

    pub(super) fn release_idle(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            *self = Self::default();
        }
    }
}

/// Whether the block of `length` bytes at `offset` matches the base at `shift`, judged by a few places. Blocking.
pub(super) fn is_similar(
    versions: &impl BlockAndBaseReader,
    offset: u64,
    length: usize,
    shift: i64,
) -> bool {
    let step = length / PROBES;
    let length = step.min(PROBE_BYTES);
    let span = |from| Segment { length, from }.span();
    let matches = |at: u64| {
        let old = versions.peek_at_base(span(at.checked_add_signed(shift)?))?;
        Some(is_match(
            differences(&versions.peek(span(at))?, &old),
            length,
        ))
    };
    (0..PROBES).all(|probe| matches(offset + (probe * step) as u64) == Some(true))
}

/// Searches the base for the block at `offset`. It fails if the block may lie in a part that cannot be read. Blocking.
pub(super) fn search(
    versions: &impl BlockAndBaseReader,
    finder: &MatchFinder,
    block: &[u8],
    offset: u64,
) -> Result<Option<Vec<Segment>>, NoDelta> {
    let (deadline, has_holes) = (OnceCell::new(), Cell::new(false));
    let old = BaseReader {
        length: versions.base_length(),
        read: &|span| {
            let read = versions.peek_at_base(span);
            has_holes.set(has_holes.get() || read.is_none());
            read
        },
        is_late: &|| Clock::now() > *deadline.get_or_init(|| Clock::now() + SAMPLING_TIME),
    };
    match finder.find(block, offset, &old) {
        None if has_holes.get() => Err(NoDelta::NoBase),
        found => Ok(found),
    }
}

/// Returns the verified bytes of `segments`, one after the other.
///
/// The store verifies whole blocks, so segments that lie close together share a read.
pub(super) async fn gather(
    versions: &impl BlockAndBaseReader,
    segments: &[Segment],
) -> Option<Bytes> {
    if let [only] = segments {
        return versions.read_base(only.span()).await;
    }
    let (mut parts, mut length) = (Vec::new(), 0);
    for segment in segments {
        if segment.from < versions.base_length() {
            parts.push((*segment, length));
        }
        length += segment.length;
    }
    parts.sort_by_key(|(segment, _)| segment.from);
    let (mut all, mut rest) = (Buffer::new(length), &parts[..]);
    all.fill(0);
    while let Some((first, _)) = rest.first() {
        let count = rest.partition_point(|(it, _)| it.from - first.from <= 2 * length as u64);
        let close = rest.split_off(..count)?;
        let end = close.iter().map(|(it, _)| it.span().end).max()?;
        let read = versions.read_base(first.from..end).await?;
        for (segment, at) in close {
            let old = read.get(usize::try_from(segment.from - first.from).ok()?..)?;
            let shared = old.len().min(segment.length);
            all[*at..][..shared].copy_from_slice(&old[..shared]);
        }
    }
    Some(all.freeze(length))
}
