//! The frame of every record: version ‖ kind ‖ length ‖ checksum ‖ body.
//!
//! The checksum detects disk corruption. All versions use the same one, so a damaged record can be distinguished from
//! one that a newer release wrote.

use super::{Kind, Record, Unreadable};

/// The length of the checksum, a truncated BLAKE3 hash.
const CHECK_BYTES: usize = 8;
const HEADER_BYTES: usize = 1 + 1 + 4 + CHECK_BYTES;
/// The largest body: a bitmap of the largest file fits.
const MAX_RECORD_BYTES: usize = 4 * 1024 * 1024;

/// Encodes a value as a record. Returns `None` if it exceeds the size limit.
pub(crate) fn frame<R: Record>(value: &R) -> Option<Vec<u8>> {
    framed(R::VERSION, R::KIND, &value.body())
}

/// Puts a header before a body.
pub(crate) fn framed(version: u8, kind: Kind, body: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(body.len())
        .ok()
        .filter(|_| body.len() <= MAX_RECORD_BYTES)?;
    let mut record = Vec::with_capacity(HEADER_BYTES + body.len());
    record.extend_from_slice(&[version, kind as u8]);
    record.extend_from_slice(&length.to_le_bytes());
    record.extend_from_slice(&check(version, kind, body));
    record.extend_from_slice(body);
    Some(record)
}

/// Verifies and decodes a record.
pub(crate) fn unframe<R: Record>(record: &[u8]) -> Result<R, Unreadable> {
    let (header, body) = record
        .split_first_chunk::<HEADER_BYTES>()
        .ok_or(Unreadable::Damaged)?;
    let [version, kind, length @ .., _, _, _, _, _, _, _, _] = *header;
    let is_sound = version > 0
        && kind == R::KIND as u8
        && u32::from_le_bytes(length) as usize == body.len()
        && header[HEADER_BYTES - CHECK_BYTES..] == check(version, R::KIND, body);
    if !is_sound {
        return Err(Unreadable::Damaged);
    }
    if version > R::VERSION {
        return Err(Unreadable::Newer);
    }
    R::from_body(version, body)
}

/// Computes the checksum. It covers version numbers above 1, so that a corrupted version byte is detected.
fn check(version: u8, kind: Kind, body: &[u8]) -> [u8; CHECK_BYTES] {
    let mut hasher = blake3::Hasher::new();
    if version > 1 {
        hasher.update(&[version]);
    }
    hasher.update(&[kind as u8]);
    hasher.update(body);
    let mut check = [0; CHECK_BYTES];
    check.copy_from_slice(&hasher.finalize().as_bytes()[..CHECK_BYTES]);
    check
}
