//! What a request wants of a file.

use std::ops::Range;

use dfnode_source::hubs::MAX_GIT_BYTES;
use dfnode_tracker::{Digest, Part};

use crate::get::Fetch;

/// The range to fetch for a request. Checking a digest requires the whole file.
pub fn part_of(request: &Fetch) -> Option<Part> {
    request
        .range
        .filter(|_| request.digest.is_none() && !checks_git_digest(request))
}

/// Whether the caller can take its bytes in order, without a cache file. A range cannot be checked on its way.
pub fn takes_stream(request: &Fetch) -> bool {
    let is_checked = request.digest.is_some() || checks_git_digest(request);
    (request.pipe || request.streamed_range().is_some())
        && !request.is_background()
        && (!is_checked || wants_all(request.read_range()))
}

/// Whether `range` covers a file of any length.
const fn wants_all(range: Option<Part>) -> bool {
    matches!(range, None | Some((0, None)))
}

/// Whether a cached file is compared with its git digest for this request.
pub fn checks_git_digest(request: &Fetch) -> bool {
    let expected = request.expected().filter(|it| it.is_in_git());
    expected.is_some_and(|it| request.range.is_none() || it.length() <= MAX_GIT_BYTES)
}

/// The bytes of the file that a caller asked for.
pub fn wanted(range: Option<(u64, Option<u64>)>, length: Option<u64>) -> Range<u64> {
    let end = length.unwrap_or(u64::MAX);
    let (first, last) = range.unwrap_or((0, None));
    let stop = last.map_or(end, |last| last.saturating_add(1).min(end));
    first.min(stop)..stop
}

/// Whether two digests are made by the same algorithm.
pub const fn same_kind(one: &Digest, two: &Digest) -> bool {
    matches!(
        (one, two),
        (Digest::Sha256(_), Digest::Sha256(_))
            | (Digest::Md5(_), Digest::Md5(_))
            | (Digest::Blake3(_), Digest::Blake3(_))
    )
}
