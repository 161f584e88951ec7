//! Looks up places by the eight bytes that begin there, and compares bytes.
//!
//! With 2 % of all 16-bit values changed, nine such keys in ten are intact.

use std::ops::Range;

/// A hash table of places in some bytes. Of two places that share a slot, it keeps the later.
pub(super) struct Index {
    slots: Vec<u32>,
    unused_bits: u32,
}

impl Index {
    pub(super) fn with_room_for(places: usize) -> Self {
        let slots = (2 * places.max(1)).next_power_of_two();
        Self {
            slots: vec![0; slots],
            unused_bits: u64::BITS - slots.ilog2(),
        }
    }

    /// Adds one in `step` of the `places`.
    pub(super) fn add(&mut self, bytes: &[u8], places: Range<usize>, step: usize) {
        for place in places.step_by(step) {
            if let (Some(key), Ok(place)) = (key(&bytes[place..]), u32::try_from(place)) {
                let slot = self.slot(key);
                self.slots[slot] = place;
            }
        }
    }

    /// Returns a place in `bytes` that begins like `wanted`.
    pub(super) fn find(&self, bytes: &[u8], wanted: &[u8]) -> Option<usize> {
        let wanted = key(wanted)?;
        let place = self.slots[self.slot(wanted)] as usize;
        (key(&bytes[place..]) == Some(wanted)).then_some(place)
    }

    fn slot(&self, key: u64) -> usize {
        let hash = key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> self.unused_bits;
        usize::try_from(hash).unwrap_or(0)
    }
}

/// Returns the first eight bytes as a key, or `None` if they repeat. Repeating bytes, such as padding, do not identify
/// a position.
fn key(bytes: &[u8]) -> Option<u64> {
    let key = u64::from_le_bytes(*bytes.first_chunk()?);
    (key != key.rotate_left(32)).then_some(key)
}

/// Counts the bytes of `new` that `old` does not have in the same place.
pub(crate) fn differences(new: &[u8], old: &[u8]) -> usize {
    const LOW_BITS: u128 = u128::from_le_bytes([0x7f; 16]);
    let shared = new.len().min(old.len());
    let (words, rest) = new[..shared].as_chunks();
    let (old_words, old_rest) = old[..shared].as_chunks();
    let mut count = new.len() - shared;
    for (word, old_word) in words.iter().zip(old_words) {
        let bits = u128::from_le_bytes(*word) ^ u128::from_le_bytes(*old_word);
        // The sum carries into the top bit of each byte that has a lower bit set.
        count += ((((bits & LOW_BITS) + LOW_BITS) | bits) & !LOW_BITS).count_ones() as usize;
    }
    count
        + rest
            .iter()
            .zip(old_rest)
            .filter(|(new, old)| new != old)
            .count()
}

/// Whether `length` bytes with so many differences count as found.
pub(crate) const fn is_match(differences: usize, length: usize) -> bool {
    differences <= length / 4
}
