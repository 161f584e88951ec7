//! Follows a part of a block through the bytes around its likely place in the base, while its shift changes.

use std::cell::OnceCell;
use std::ops::Range;

use bytes::Bytes;

use super::index::{Index, differences, is_match};
use super::{Match, Search, shift_between};

/// How far a window extends beyond the likely position in the base, on both sides.
pub(super) const MARGIN_BYTES: u64 = 32 * 1024;
/// The bytes that are compared at a time.
const CELL_BYTES: usize = 64;
/// One position in this many is indexed, so each cell has two chances to be found. The step is odd, so that it reaches
/// all fields of aligned records.
const INDEX_STEP: usize = 31;
/// A new segment is started only if it avoids more than this many differing bytes.
const SEGMENT_COST: usize = 8;
/// With each consecutive cell that has no match, the search skips more bytes, up to this many.
const MAX_SKIP_BYTES: usize = 512;
/// The look back for the start of a match ends once differences outweigh gains by this many bytes.
const MAX_LOSS: isize = 32;

pub(super) struct BaseWindow<'a> {
    /// The block, up to the end of the part.
    block: &'a [u8],
    old: Bytes,
    /// The shift at which the block would begin where `old` does.
    origin: i64,
    index: OnceCell<Index>,
}

impl<'a> BaseWindow<'a> {
    pub(super) fn read(search: &Search<'a>, part: &Range<usize>, shift: i64) -> Option<Self> {
        let place = |at| search.place(at, shift).unwrap_or(0);
        let start = place(part.start).saturating_sub(MARGIN_BYTES);
        let old = (search.old.read)(start..place(part.end) + MARGIN_BYTES)?;
        (!old.is_empty()).then(|| Self {
            block: &search.block[..part.end],
            old,
            origin: shift_between(search.offset, start),
            index: OnceCell::new(),
        })
    }

    /// Returns the matches from `at` on, in order. It keeps to `shift` until another is clearly better.
    pub(super) fn matches(&self, mut at: usize, mut shift: i64) -> Vec<Match> {
        let mut matches: Vec<Match> = Vec::new();
        let (mut settled, mut skip) = (at, 0);
        while at < self.block.len() {
            let mut range = self.cells(at, 1);
            let wrong = self.differences(&range, shift);
            if wrong > SEGMENT_COST
                && let Some((found, better)) = self.better_shift(range.clone(), shift)
            {
                range = self.start_of(settled..found, shift, better)..self.cells(found, 1).end;
                matches.truncate(matches.partition_point(|it| it.range.start < range.start));
                if let Some(last) = matches.last_mut() {
                    last.range.end = last.range.end.min(range.start);
                }
                (shift, settled) = (better, found);
            } else if !is_match(wrong, range.len()) {
                at = range.end + skip;
                skip = MAX_SKIP_BYTES.min(skip + CELL_BYTES / 4);
                continue;
            }
            (at, skip) = (range.end, 0);
            match matches.last_mut() {
                Some(last)
                    if last.shift == shift && range.start - last.range.end < MAX_SKIP_BYTES =>
                {
                    last.range.end = range.end;
                }
                _ => matches.push(Match { range, shift }),
            }
        }
        matches
    }

    /// Returns a place in `cell` from which another shift fits much better, and that shift.
    fn better_shift(&self, mut cell: Range<usize>, shift: i64) -> Option<(usize, i64)> {
        let old = &self.old[..];
        let index = self.index.get_or_init(|| {
            let mut index = Index::with_room_for(old.len() / INDEX_STEP);
            index.add(old, 0..old.len(), INDEX_STEP);
            index
        });
        cell.find_map(|at| {
            let place = index.find(old, &self.block[at..])?;
            let other = self.origin + shift_between(at as u64, place as u64);
            let ahead = self.cells(at, 2);
            let wrong = self.differences(&ahead, other);
            let is_better = is_match(wrong, ahead.len())
                && 2 * wrong + SEGMENT_COST < self.differences(&ahead, shift);
            is_better.then_some((at, other))
        })
    }

    /// Returns the place in `before` at which to change from `shift` to `better`.
    fn start_of(&self, before: Range<usize>, shift: i64, better: i64) -> usize {
        let (mut start, mut gain) = (before.end, 0);
        for at in before.rev() {
            let fits = |shift| self.old_from(at, shift).first() == Some(&self.block[at]);
            gain += if fits(better) {
                isize::from(!fits(shift))
            } else {
                -1
            };
            if gain > 0 {
                (start, gain) = (at, 0);
            } else if gain < -MAX_LOSS {
                break;
            }
        }
        start
    }

    fn cells(&self, at: usize, count: usize) -> Range<usize> {
        at..self.block.len().min(at + count * CELL_BYTES)
    }

    fn differences(&self, range: &Range<usize>, shift: i64) -> usize {
        differences(
            &self.block[range.clone()],
            self.old_from(range.start, shift),
        )
    }

    /// The old bytes from the place of the block's byte `at` on, or none if that is outside the window.
    fn old_from(&self, at: usize, shift: i64) -> &[u8] {
        let within = isize::try_from(shift - self.origin).ok();
        let old = within.and_then(|within| self.old.get(at.checked_add_signed(within)?..));
        old.unwrap_or_default()
    }
}
