//! Paths as the text of a list. A byte that is not UTF-8 is written as NUL and two hex digits, since no name has a NUL.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;

pub(super) const ESCAPE: char = '\0';

/// The text for a name or path on disk.
pub(super) fn in_list(name: &OsStr) -> String {
    let mut text = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(
            chunk
                .invalid()
                .iter()
                .map(|byte| format!("{ESCAPE}{byte:02x}")),
        );
    }
    text
}

/// The name or path on disk for the text in a list.
pub fn on_disk(text: &str) -> PathBuf {
    let mut pieces = text.split(ESCAPE);
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).unwrap_or_default();
        bytes.extend(
            u8::from_str_radix(digits, 16)
                .ok()
                .filter(|it| !it.is_ascii()),
        );
        bytes.extend_from_slice(rest.as_bytes());
    }
    OsString::from_vec(bytes).into()
}

/// Whether `text` is the one spelling of a path with 1 to `limit` bytes.
pub(super) fn fits(text: &str, limit: usize) -> bool {
    let path = on_disk(text).into_os_string();
    (1..=limit).contains(&path.len()) && in_list(&path) == text
}
