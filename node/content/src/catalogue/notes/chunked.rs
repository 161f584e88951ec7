//! Notes of any length: a text that one note cannot hold is compressed and divided.
//!
//! The note under the text's name then reads `#HASH COUNT`, and part N has the name `#HASH N`. So the parts of two
//! texts never mix.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_node::notes::MAX_NOTE_BYTES;

/// The limit on the parts of a text that members keep for each other. They hold the listing of about 1,000 files.
pub(super) const MAX_PARTS: usize = 128;
/// The limit on the parts of a text that a job carries.
pub(super) const MAX_JOB_PARTS: usize = 6144;
pub(super) const MARK: char = '#';

/// The names and texts of the notes that hold `text`. The parts come first, so that no reader misses one.
pub(super) fn divide(
    name: String,
    text: String,
    max_parts: usize,
) -> Option<Vec<(String, String)>> {
    if text.len() <= MAX_NOTE_BYTES && !text.starts_with(MARK) {
        return Some(vec![(name, text)]);
    }
    let packed = STANDARD.encode(zstd::bulk::compress(text.as_bytes(), 0).ok()?);
    let id = format!("{MARK}{}", blake3::hash(packed.as_bytes()));
    let parts = packed.as_bytes().chunks(MAX_NOTE_BYTES).enumerate();
    let mut notes: Vec<_> = parts
        .map(|(at, part)| (format!("{id} {at}"), String::from_utf8_lossy(part).into()))
        .collect();
    notes.push((name, format!("{id} {}", notes.len())));
    (notes.len() <= max_parts + 1).then_some(notes)
}

pub(super) fn part_names(first: &str) -> Option<Vec<String>> {
    let (id, count) = first.split_once(' ')?;
    let count = count.parse().ok().filter(|count| *count <= MAX_JOB_PARTS)?;
    Some((0..count).map(|at| format!("{id} {at}")).collect())
}

pub(super) fn unpack(packed: &str, max_bytes: usize) -> Option<String> {
    let bytes = zstd::bulk::decompress(&STANDARD.decode(packed).ok()?, max_bytes);
    String::from_utf8(bytes.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(count: u32) -> String {
        let hash = |number: u32| blake3::hash(&number.to_le_bytes()).to_string();
        (0..count).map(hash).collect()
    }

    #[test]
    fn a_long_text_comes_back_from_its_parts() {
        let text = hashes(1000);
        let mut notes = divide("name".to_owned(), text.clone(), MAX_PARTS).unwrap();
        assert!(notes.iter().all(|(_, text)| text.len() <= MAX_NOTE_BYTES));
        let (name, first) = notes.pop().unwrap();
        let (names, packed): (Vec<_>, String) = notes.into_iter().unzip();
        assert_eq!((&*name, part_names(&first)), ("name", Some(names)));
        assert_eq!(unpack(&packed, text.len() - 1), None);
        assert_eq!(unpack(&packed, text.len()), Some(text));
    }

    #[test]
    fn the_number_of_parts_is_bounded() {
        assert_eq!(divide(String::new(), hashes(10_000), MAX_PARTS), None);
        assert_eq!(part_names("#a 6145"), None);
    }
}
