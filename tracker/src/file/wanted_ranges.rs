//! The union of the byte ranges that a task's callers want.
//!
//! Ranges are registered in bytes, because the version may be unknown, and are validated like files. The whole file is
//! fetched for over 64 dense or 4,096 scattered ranges, a digest check, `--prefetch` or a content proof.

use std::ops::Range;

use crate::file::block_set::BlockSet;
use crate::file::layout::Layout;

/// Maximum number of parts in a registration. Callers that want more, with few gaps, get the whole file.
pub(crate) const MAX_PARTS: usize = 64;
/// Maximum number of parts with wide gaps. With more, the whole file is fetched.
const MAX_SCATTERED_PARTS: usize = 4096;

/// An inclusive byte range. Without a last byte, it extends to the end of the file.
pub type Part = (u64, Option<u64>);

/// The bytes that a task's callers want.
#[derive(Debug, Default)]
pub(crate) enum WantedBytes {
    /// Every byte.
    #[default]
    Whole,
    /// These parts, unordered. Empty until a caller adds one.
    Parts(Vec<Part>),
}

impl WantedBytes {
    /// The scope of a registration. An empty list means the whole file.
    pub(crate) fn of(parts: Vec<Part>) -> Self {
        if parts.is_empty() {
            Self::Whole
        } else {
            Self::Parts(parts)
        }
    }

    /// The parts; empty for the whole file.
    pub(crate) fn parts(&self) -> &[Part] {
        match self {
            Self::Whole => &[],
            Self::Parts(parts) => parts,
        }
    }

    /// The parts for a registration. If not all fit, those that lack a block come first.
    pub(crate) fn to_register(&self, layout: Option<&Layout>, have: &BlockSet) -> Vec<Part> {
        let mut parts = self.parts().to_vec();
        if let Some(layout) = layout.filter(|_| parts.len() > MAX_PARTS) {
            let is_here = |run: Range<u32>| have.first_absent(run.start).0 >= run.end;
            parts.sort_by_cached_key(|part| blocks_of(*part, layout).is_none_or(is_here));
        }
        parts.truncate(MAX_PARTS);
        parts
    }

    /// Adds a part, or the whole file for `None`.
    pub(crate) fn add(&mut self, part: Option<Part>) {
        match (self, part) {
            (Self::Parts(parts), Some(part)) if parts.contains(&part) => {}
            (Self::Parts(parts), Some(part)) if takes_more(parts) => parts.push(part),
            (scope, _) => *scope = Self::Whole,
        }
    }

    /// The blocks that overlap no part. Empty if the length is unknown, because a stream is read from its start.
    pub(crate) fn outside(&self, layout: &Layout) -> BlockSet {
        let (Self::Parts(parts), Some(blocks)) = (self, layout.blocks()) else {
            return BlockSet::new();
        };
        let mut outside = BlockSet::all(blocks);
        for run in parts.iter().filter_map(|part| blocks_of(*part, layout)) {
            outside.remove_run(run);
        }
        outside
    }
}

/// The blocks that overlap a part, if there are any.
fn blocks_of((first, last): Part, layout: &Layout) -> Option<Range<u32>> {
    let last = last
        .unwrap_or(u64::MAX)
        .min(layout.length()?.checked_sub(1)?);
    (first <= last).then_some(layout.block_at(first)?.0..layout.block_at(last)?.0 + 1)
}

/// Whether a further part is added to these, instead of fetching the whole file.
fn takes_more(parts: &[Part]) -> bool {
    let (mut wanted, mut end) = (0_u64, 0);
    for (first, last) in parts {
        let behind = last.unwrap_or(*first).saturating_add(1);
        wanted = wanted.saturating_add(behind.saturating_sub(*first));
        end = end.max(behind);
    }
    parts.len()
        < if wanted < end / 2 {
            MAX_SCATTERED_PARTS
        } else {
            MAX_PARTS
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1024;

    /// The blocks of a version that are not outside.
    fn wanted(parts: &[Part], length: u64) -> Vec<u32> {
        let mut scope = WantedBytes::Parts(Vec::new());
        for part in parts {
            scope.add(Some(*part));
        }
        let layout = Layout::of_length(length).unwrap();
        let outside = scope.outside(&layout);
        let all = BlockSet::all(layout.blocks().unwrap());
        all.minus(&outside).map(|block| block.0).collect()
    }

    #[test]
    fn blocks_that_a_part_touches_are_wanted() {
        let length = 320 * KIB;
        assert_eq!(wanted(&[], length), []);
        assert_eq!(wanted(&[(8 * 32 * KIB, None)], length), [8, 9]);
        assert_eq!(wanted(&[(32 * KIB, Some(64 * KIB - 1))], length), [1]);
        assert_eq!(wanted(&[(32 * KIB - 1, Some(64 * KIB))], length), [0, 1, 2]);
        assert_eq!(wanted(&[(length - 1, None), (0, Some(0))], length), [0, 9]);
        let beyond = [(length, None), (u64::MAX, Some(u64::MAX))];
        assert_eq!(wanted(&beyond, length), []);
    }

    #[test]
    fn full_requests_and_excess_parts_select_everything() {
        let layout = Layout::of_length(1 << 20).unwrap();
        let mut scope = WantedBytes::Parts(vec![(0, Some(0))]);
        scope.add(None);
        scope.add(Some((0, Some(0))));
        assert!(scope.outside(&layout).is_empty());
        let mut scope = WantedBytes::Parts(Vec::new());
        for first in 0..=MAX_PARTS as u64 {
            assert!(!scope.outside(&layout).is_empty());
            scope.add(Some((first, Some(first))));
        }
        assert!(scope.outside(&layout).is_empty());
    }

    #[test]
    fn many_scattered_parts_select_only_their_blocks() {
        let parts: Vec<_> = (0..100)
            .map(|n| (n * 64 * KIB, Some(n * 64 * KIB)))
            .collect();
        assert_eq!(wanted(&parts, 6400 * KIB).len(), 100);
        let layout = Layout::of_length(6400 * KIB);
        let told =
            WantedBytes::Parts(parts.clone()).to_register(layout.as_ref(), &BlockSet::all(180));
        assert_eq!((told.len(), &told[..10]), (MAX_PARTS, &parts[90..]));
    }

    #[test]
    fn a_stream_has_nothing_outside() {
        let scope = WantedBytes::Parts(vec![(5, Some(6))]);
        assert!(scope.outside(&Layout::of_stream()).is_empty());
    }
}
