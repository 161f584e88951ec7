//! Whether an answer is of the version that is read, and whether a source contradicts itself.

use std::mem::discriminant;
use std::ops::Range;

use dfnode_tracker::{Digest, Meta, SourceHead};
use hyper::StatusCode;

use super::body::Window;
use super::held::Held;

/// What an answer is worth to who wants a range of a known version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    /// The window shows bytes of the version from the begin of the range on, at least one.
    Good(Window),
    /// It is of another version.
    Other,
    /// It brings nothing of the range, though the version may be there.
    Useless,
}

/// Judges an answer. `is_conditional`: the request named the version, so that an answer without a validator is of it.
pub(super) fn fit(
    meta: &Meta,
    range: &Range<u64>,
    (status, bytes, head): (StatusCode, Held, &SourceHead),
    is_conditional: bool,
) -> Fit {
    let is_it = is_same(meta, head)
        && validators_agree(meta, head)
            .unwrap_or_else(|| is_conditional || !meta.validators.are_strong());
    let can_resume = meta.ranges && !meta.single;
    match bytes {
        _ if status == StatusCode::PRECONDITION_FAILED => Fit::Other,
        Held::Nothing if head.length.is_some() && head.length != meta.layout.length() => Fit::Other,
        Held::Nothing | Held::Unclear => Fit::Useless,
        Held::Empty => Fit::Other,
        Held::Whole { .. } | Held::Part { .. } if !is_it => Fit::Other,
        // Which length it has, and so whether it is the file or a packed form of it, nobody knows.
        Held::Whole { length: None } if validators_agree(meta, head) != Some(true) => Fit::Useless,
        Held::Whole { length } => Fit::Good(Window {
            skip: range.start,
            take: Some(range.end - range.start),
            body_bytes: length,
            can_resume: false,
        }),
        Held::Part { first, last, .. } if first > range.start || last < range.start => Fit::Useless,
        Held::Part { first, last, .. } => Fit::Good(Window {
            skip: range.start - first,
            take: Some((last + 1).min(range.end) - range.start),
            body_bytes: Some(last + 1 - first),
            can_resume,
        }),
    }
}

/// Whether an answer may be of the version that `meta` names.
///
/// A validator that the answer leaves out says nothing: the request may have named it.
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
    lengths && digests && validators_agree(meta, head).unwrap_or(true)
}

/// Whether an answer that was sent because the condition failed, or was not looked at, is of the version
/// all the same: then only what it says itself counts.
pub(super) fn is_proven_same(meta: &Meta, head: &SourceHead) -> bool {
    // Of a version that nothing identifies, no two answers are known to be the same.
    !meta.single
        && is_same(meta, head)
        && validators_agree(meta, head).unwrap_or_else(|| !meta.validators.are_strong())
}

/// `None` if there is no validator that both name.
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

/// Heads of answers that were not of the version that was asked for.
#[derive(Debug, Default)]
pub(super) struct Others(Vec<SourceHead>);

impl Others {
    pub(super) fn add(&mut self, head: SourceHead) {
        self.0.push(head);
    }

    /// Whether the source has several truths at once, such as one per server behind its name. If not, the content changed.
    pub(super) fn contradict(&self, meta: &Meta) -> bool {
        let known = &meta.validators;
        let of_same_file = |head: &SourceHead| {
            let told = &head.validators;
            // The same date and length under another tag: another server's copy.
            let is_copy = known.last_modified.is_some()
                && known.last_modified == told.last_modified
                && head.length == meta.layout.length();
            is_copy || known.are_strong() && !told.are_strong()
        };
        let first = self.0.first();
        let is_like_first = |head: &SourceHead| {
            first.is_some_and(|first| {
                (&first.validators, first.length) == (&head.validators, head.length)
            })
        };
        self.0
            .iter()
            .any(|head| of_same_file(head) || !is_like_first(head))
    }
}
