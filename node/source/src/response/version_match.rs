//! Checks responses against the expected version and detects inconsistent sources.

use std::mem::discriminant;
use std::ops::Range;

use dfnode_tracker::{Digest, Meta, SourceHead};
use hyper::StatusCode;

use super::body::BodyRange;
use super::validators::without_weak_tag;
use crate::held::Held;

/// How a response matches the requested range and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionMatch {
    /// The window selects at least one byte of the version, from the start of the range.
    Good(BodyRange),
    /// The response has another version.
    Other,
    /// The response has no usable bytes, though the source may still have the version.
    Useless,
}

/// Classifies a response. If the request was conditional, a response without any validator counts as a match.
pub(crate) fn fit(
    meta: &Meta,
    range: &Range<u64>,
    status: StatusCode,
    bytes: Held,
    head: &SourceHead,
    is_conditional: bool,
) -> VersionMatch {
    // An older release leaves the weak tag out of the version that it names.
    let untagged = without_weak_tag(head).filter(|head| meta.is_from_url_of(head));
    let head = untagged.as_ref().unwrap_or(head);
    // A server that sends another kind of validator cannot have checked the condition.
    let has_digest = head.digest.is_some() && head.digest == meta.digest;
    let is_checked = is_conditional && (has_digest || !head.validators.are_strong());
    let is_it = is_same(meta, head)
        && validators_agree(meta, head)
            .unwrap_or_else(|| is_checked || !meta.validators.are_strong());
    let can_resume = meta.ranges && !meta.single;
    match bytes {
        _ if status == StatusCode::PRECONDITION_FAILED => VersionMatch::Other,
        Held::Nothing if head.length.is_some() && head.length != meta.layout.length() => {
            VersionMatch::Other
        }
        Held::Nothing | Held::Unclear => VersionMatch::Useless,
        Held::Empty => VersionMatch::Other,
        Held::Whole { .. } | Held::Part { .. } if !is_it => VersionMatch::Other,
        // Without a length, the body could be either the file or a compressed form of it.
        Held::Whole { length: None } if validators_agree(meta, head) != Some(true) => {
            VersionMatch::Useless
        }
        Held::Whole { length } => VersionMatch::Good(BodyRange {
            skip: range.start,
            take: Some(range.end - range.start),
            body_bytes: length,
            can_resume: false,
        }),
        Held::Part { first, last, .. } if first > range.start || last < range.start => {
            VersionMatch::Useless
        }
        Held::Part { first, last, .. } => VersionMatch::Good(BodyRange {
            skip: range.start - first,
            take: Some((last + 1).min(range.end) - range.start),
            body_bytes: Some(last + 1 - first),
            can_resume,
        }),
    }
}

/// Whether a response is compatible with the version in `meta`.
///
/// A missing validator is not a mismatch, because the request may have been conditional.
fn is_same(meta: &Meta, head: &SourceHead) -> bool {
    let lengths = meta
        .layout
        .length()
        .zip(head.length)
        .is_none_or(|(known, told)| known == told);
    let told = [head.digest.as_ref(), head.checksum.as_ref()];
    let differs =
        |known: &Digest, told: &Digest| discriminant(known) == discriminant(told) && known != told;
    let digests = meta.digest.as_ref().is_none_or(|known| {
        let mut told = told.into_iter().flatten();
        !told.any(|told| differs(known, told))
    });
    lengths && digests && meta.is_from_url_of(head) && validators_agree(meta, head).unwrap_or(true)
}

/// Whether a response's own headers prove that it has the version. Used when the condition failed or was ignored.
pub(crate) fn is_proven_same(meta: &Meta, head: &SourceHead) -> bool {
    // A version without an identifier can never be matched.
    !meta.single
        && is_same(meta, head)
        && validators_agree(meta, head).unwrap_or_else(|| !meta.validators.are_strong())
}

/// Compares validators. Returns `None` if the two share no kind of validator.
fn validators_agree(meta: &Meta, head: &SourceHead) -> Option<bool> {
    let (known, told) = (&meta.validators, &head.validators);
    let agree = |known: &Option<String>, told: &Option<String>| {
        known
            .as_ref()
            .zip(told.as_ref())
            .map(|(known, told)| known == told)
    };
    agree(&known.etag, &told.etag).or_else(|| agree(&known.last_modified, &told.last_modified))
}

/// Heads of responses that had a different version than requested.
#[derive(Debug, Default)]
pub(crate) struct Mismatches(Vec<SourceHead>);

impl Mismatches {
    pub(crate) fn add(&mut self, head: SourceHead) {
        self.0.push(head);
    }

    /// Whether the source serves several versions at once, such as one per backend. If not, the content changed.
    pub(crate) fn contradict(&self, meta: &Meta) -> bool {
        let known = &meta.validators;
        let of_same_file = |head: &SourceHead| {
            let told = &head.validators;
            // The same date and length with a different ETag indicates another server's copy.
            let is_copy = known.last_modified.is_some()
                && (known.etag != told.etag || without_weak_tag(head).is_some())
                && known.last_modified == told.last_modified
                && head.length == meta.layout.length();
            is_copy || known.are_strong() && !told.are_strong()
        };
        let first = self.0.first();
        let is_like_first = |head: &SourceHead| {
            first.is_some_and(|first| {
                (&first.validators, first.length, &first.authority)
                    == (&head.validators, head.length, &head.authority)
            })
        };
        self.0
            .iter()
            .any(|head| of_same_file(head) || !is_like_first(head))
    }
}
