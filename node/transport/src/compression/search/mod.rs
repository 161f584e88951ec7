//! Finds where the bytes of a block lay in the base, without knowing any file format.
//!
//! A *shift* is a byte's offset in the base minus its offset in the new version. The search tries likely shifts,
//! and then the [`BaseSamples`] of the whole base. Bytes count as found if most of them are equal.
//!
//! A longer header or file name moves all later bytes of a checkpoint, and `torch.save` may move each tensor by another
//! shift. Hashes of chunks would not help, because with 2 % of the values changed, equal runs have about 100 bytes.
//!
//! 1. The sender tries the likely shifts: those of the nearest blocks that it has found, zero, and the difference of
//!    the two lengths. It follows a shift while three bytes in four are equal. Where many differ, it looks up keys
//!    of eight bytes within 32 KiB of that place, and changes to a shift that fits much better.
//! 2. It compares what is left with samples of 64 bytes from all over the base. There are about two for each block, but
//!    at most 4096, so in a file of over 16 GiB only some blocks contain one. A sample that it finds gives another
//!    shift to try. One search reads samples for at most 20 ms, and later searches reuse them.
//! 3. A range without a match takes the likely shift with the most equal bytes, if those are over a fifth. This
//!    serves values that have all changed a little. Otherwise the range counts as new.
//!
//! If less than a sixteenth of the block is found, the sender gives up before it verifies any old byte or compresses a
//! difference. A range that has moved far by itself and contains no sample travels as new bytes. The search reads
//! unverified bytes, but the delta is made of verified ones.

mod base_samples;
mod index;
mod local_search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;

use self::base_samples::BaseSamples;
pub(super) use self::index::{differences, is_match};
use self::local_search::{BaseWindow, MARGIN_BYTES};

/// The limit on the segments of one block.
pub(crate) const MAX_SEGMENTS: usize = 4096;
/// The limit on the shifts that the samples suggest for one block.
const MAX_FAR_SHIFTS: usize = 4;
/// The limit on a file's remembered shifts.
const MAX_KNOWN_SHIFTS: usize = 1024;
/// A gap gets its own search if it has at least this many bytes, and at least the block's length divided by
/// [`MAX_GAPS`].
const MIN_GAP_BYTES: usize = 1024;
const MAX_GAPS: usize = 64;
/// A gap is compared with a position in the base at this many points, each [`PROBE_BYTES`] long.
pub(super) const PROBES: usize = 4;
pub(super) const PROBE_BYTES: usize = MIN_GAP_BYTES / PROBES;
/// They are related if one byte in this many is equal. A float that changes a little keeps one byte in four.
const RELATED: usize = 5;
/// The search gives up unless it finds one of the block's bytes in this many.
const MIN_FOUND: usize = 16;

/// A block's next `length` bytes resemble those at the offset `from` of the base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) length: usize,
    pub(crate) from: u64,
}

impl Segment {
    /// The offset for bytes that the base does not have. It lies past the end of every base, where all bytes count as
    /// zero.
    const NOWHERE: u64 = u64::MAX;

    pub(crate) const fn span(self) -> Range<u64> {
        self.from..self.from.saturating_add(self.length as u64)
    }
}

/// The base, as a search reads it.
pub(crate) struct BaseReader<'a> {
    pub(crate) length: u64,
    /// Reads a span, up to the end of the base.
    pub(crate) read: &'a dyn Fn(Range<u64>) -> Option<Bytes>,
    /// Whether the search has taken so long that further samples must wait for the next one.
    pub(crate) is_late: &'a dyn Fn() -> bool,
}

/// Bytes of the block that were found at one shift.
struct Match {
    range: Range<usize>,
    shift: i64,
}

/// What the searches for the blocks of one version have learnt about one base.
pub(crate) struct MatchFinder {
    /// The length of the new version.
    length: u64,
    /// By offset in the new version.
    shifts: Mutex<BTreeMap<u64, i64>>,
    samples: Mutex<Option<BaseSamples>>,
}

impl MatchFinder {
    pub(crate) fn new(length: u64) -> Self {
        Self {
            length,
            shifts: Mutex::default(),
            samples: Mutex::default(),
        }
    }

    /// Returns segments that cover the block at `offset`, or `None` if the base has too little of it. Blocking.
    pub(crate) fn find(
        &self,
        block: &[u8],
        offset: u64,
        old: &BaseReader<'_>,
    ) -> Option<Vec<Segment>> {
        let mut search = Search {
            block,
            offset,
            old,
            matches: Vec::new(),
            tried: Vec::new(),
        };
        let likely = self.likely_shifts(offset, old.length);
        for shift in &likely {
            search.look_around(*shift);
        }
        for _ in 0..MAX_FAR_SHIFTS {
            let mut gaps = search.gaps().into_iter();
            let Some(shift) = gaps.find_map(|gap| self.far_shift(&search, gap)) else {
                break;
            };
            search.look_around(shift);
        }
        self.remember(offset, &search.matches);
        let segments = search.segments(&likely);
        let found = segments.iter().filter(|it| it.from < old.length);
        let found: usize = found.map(|it| it.length).sum();
        (found > block.len() / MIN_FOUND).then_some(segments)
    }

    pub(super) fn likely_shifts(&self, offset: u64, old_length: u64) -> Vec<i64> {
        let known = self.shifts.lock();
        let before = known.range(..offset).next_back();
        let nearest = before.into_iter().chain(known.range(offset..).next());
        let nearest = nearest.map(|(_, shift)| *shift);
        distinct(nearest.chain([0, shift_between(self.length, old_length)]))
    }

    fn far_shift(&self, search: &Search<'_>, gap: Range<usize>) -> Option<i64> {
        let offset = search.offset + gap.start as u64;
        let mut samples = self.samples.lock();
        let samples = samples.get_or_insert_with(|| BaseSamples::new(search.old.length));
        samples.read_more(search.old, offset);
        let mut shifts = samples.shifts(&search.block[gap], offset);
        shifts.find(|shift| !search.has_tried(*shift))
    }

    fn remember(&self, offset: u64, matches: &[Match]) {
        let mut known = self.shifts.lock();
        let mut long = matches.iter().filter(|it| it.range.len() >= MIN_GAP_BYTES);
        for found in [long.next(), long.next_back()].into_iter().flatten() {
            if known.len() >= MAX_KNOWN_SHIFTS {
                *known = std::mem::take(&mut *known).into_iter().step_by(2).collect();
            }
            known.insert(offset + found.range.start as u64, found.shift);
        }
    }
}

/// The search for one block.
struct Search<'a> {
    block: &'a [u8],
    offset: u64,
    old: &'a BaseReader<'a>,
    /// Sorted and disjoint.
    matches: Vec<Match>,
    tried: Vec<i64>,
}

impl Search<'_> {
    fn has_tried(&self, shift: i64) -> bool {
        let is_near = |tried: &i64| tried.abs_diff(shift) < MARGIN_BYTES / 2;
        self.tried.iter().any(is_near)
    }

    /// Looks for the bytes of all gaps at `shift` and near it.
    fn look_around(&mut self, shift: i64) {
        if self.has_tried(shift) {
            return;
        }
        self.tried.push(shift);
        for gap in self.gaps() {
            if let Some(window) = BaseWindow::read(self, &gap, shift) {
                self.matches.extend(window.matches(gap.start, shift));
            }
        }
        self.matches.sort_by_key(|found| found.range.start);
    }

    /// The large ranges without a match.
    fn gaps(&self) -> Vec<Range<usize>> {
        let gaps = (0..=self.matches.len()).map(|next| self.gap_before(next));
        gaps.filter(|gap| self.is_large(gap)).collect()
    }

    fn gap_before(&self, next: usize) -> Range<usize> {
        let (before, after) = (self.matches[..next].last(), self.matches.get(next));
        before.map_or(0, |it| it.range.end)..after.map_or(self.block.len(), |it| it.range.start)
    }

    fn is_large(&self, gap: &Range<usize>) -> bool {
        let length = self.block.len();
        gap.len() >= MIN_GAP_BYTES.max(length / MAX_GAPS).min(length)
    }

    /// Returns the offset in the base of the block's byte `at`, assuming that it has moved by `shift`.
    fn place(&self, at: usize, shift: i64) -> Option<u64> {
        (self.offset + at as u64).checked_add_signed(shift)
    }

    /// Joins the matches, and gives each gap the shift that suits it best.
    fn segments(&self, likely: &[i64]) -> Vec<Segment> {
        let mut segments: Vec<Segment> = Vec::new();
        let mut push = |range: &Range<usize>, shift: Option<i64>| {
            let from = shift.and_then(|shift| self.place(range.start, shift));
            let (from, length) = (from.unwrap_or(Segment::NOWHERE), range.len());
            let is_full = segments.len() == MAX_SEGMENTS;
            match segments.last_mut() {
                Some(last) if is_full || last.span().end == from => last.length += length,
                _ if length == 0 => {}
                _ => segments.push(Segment { length, from }),
            }
        };
        for next in 0..=self.matches.len() {
            let (gap, after) = (self.gap_before(next), self.matches.get(next));
            let beside = self.matches[..next].last().into_iter().chain(after);
            let mut shifts = beside.map(|it| it.shift).chain(likely.iter().copied());
            if self.is_large(&gap) {
                push(&gap, self.most_related(&gap, distinct(shifts)));
            } else {
                push(&gap, shifts.next());
            }
            if let Some(found) = after {
                push(&found.range, Some(found.shift));
            }
        }
        segments
    }

    /// Chooses a shift for bytes of which too many have changed for a match.
    fn most_related(&self, gap: &Range<usize>, shifts: Vec<i64>) -> Option<i64> {
        let step = gap.len() / PROBES;
        let length = step.min(PROBE_BYTES);
        let equal_at = |probe: usize, shift: i64| {
            let at = gap.start + probe * step;
            let from = self.place(at, shift)?;
            let old = (self.old.read)(Segment { length, from }.span())?;
            Some(length - differences(&self.block[at..][..length], &old))
        };
        let rated = shifts.into_iter().rev().map(|shift| {
            let equal = (0..PROBES).filter_map(|probe| equal_at(probe, shift));
            (equal.sum::<usize>(), shift)
        });
        let (equal, shift) = rated.max_by_key(|(equal, _)| *equal)?;
        (equal > PROBES * length / RELATED).then_some(shift)
    }
}

const fn shift_between(new: u64, old: u64) -> i64 {
    old.wrapping_sub(new).cast_signed()
}

fn distinct(shifts: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut distinct = Vec::new();
    for shift in shifts {
        if !distinct.contains(&shift) {
            distinct.push(shift);
        }
    }
    distinct
}
