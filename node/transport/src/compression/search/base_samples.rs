//! A few bytes from evenly spaced places of the base. A block that contains one of them has found its shift, however
//! far it has moved.

use super::index::{Index, differences, is_match};
use super::{BaseReader, shift_between};

const SAMPLE_BYTES: usize = 64;
/// One position in this many of a block is looked up. Every position in a sample is indexed, so a sample that the block
/// contains has three chances to be found.
const LOOKUP_STEP: usize = 17;
/// The usual number of samples of a base, about two for each block. The next two constants limit their spacing.
const USUAL_SAMPLES: u64 = 1024;
const MIN_SPACING_BYTES: u64 = 16 * 1024;
const MAX_SPACING_BYTES: u64 = 256 * 1024;
/// The limit on samples, which takes precedence. They take 2.3 MiB with their index.
const MAX_SAMPLES: u64 = 4096;

pub(super) struct BaseSamples {
    spacing: u64,
    bytes: Vec<u8>,
    index: Index,
    unread: Vec<usize>,
}

impl BaseSamples {
    pub(super) fn new(base_length: u64) -> Self {
        let spacing = (base_length / USUAL_SAMPLES).clamp(MIN_SPACING_BYTES, MAX_SPACING_BYTES);
        // An odd spacing does not keep meeting the padding or the headers of aligned records.
        let spacing = spacing.max(base_length.div_ceil(MAX_SAMPLES)) | 0x55;
        let count = usize::try_from(base_length.div_ceil(spacing)).unwrap_or(0);
        Self {
            spacing,
            bytes: vec![0; count * SAMPLE_BYTES],
            index: Index::with_room_for(count * SAMPLE_BYTES),
            unread: (0..count).collect(),
        }
    }

    /// Reads samples while there is time, those near `offset` first. Each may cost a seek.
    pub(super) fn read_more(&mut self, old: &BaseReader<'_>, offset: u64) {
        let spacing = self.spacing;
        let start_of = |sample: usize| sample as u64 * spacing;
        self.unread
            .sort_by_key(|sample| std::cmp::Reverse(start_of(*sample).abs_diff(offset)));
        while !(old.is_late)()
            && let Some(sample) = self.unread.pop()
        {
            let (start, at) = (start_of(sample), sample * SAMPLE_BYTES);
            let read = (old.read)(start..start + SAMPLE_BYTES as u64).unwrap_or_default();
            let end = at + read.len();
            self.bytes[at..end].copy_from_slice(&read);
            self.index.add(&self.bytes[..end], at..end, 1);
        }
    }

    /// The shifts of the samples that `new`, which lies at `offset`, contains.
    pub(super) fn shifts(&self, new: &[u8], offset: u64) -> impl Iterator<Item = i64> {
        (0..new.len()).step_by(LOOKUP_STEP).filter_map(move |at| {
            let place = self.index.find(&self.bytes, &new[at..])?;
            let (sample, start) = (place / SAMPLE_BYTES, at.checked_sub(place % SAMPLE_BYTES)?);
            let old = &self.bytes[sample * SAMPLE_BYTES..][..SAMPLE_BYTES];
            // Differences count double, so that similar records, such as lines of JSON, are not taken for a match.
            is_match(2 * differences(old, &new[start..]), SAMPLE_BYTES)
                .then(|| shift_between(offset + start as u64, sample as u64 * self.spacing))
        })
    }
}
