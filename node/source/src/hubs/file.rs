//! A hub's description of a file.

use serde::{Deserialize, Serialize};

use super::content_check::{DigestKind, Expected, MAX_GIT_BYTES, SHA1_DIGITS};
use super::path::HubPath;
use crate::listing::Entry;

/// What a hub says of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// The commit or other revision under which to read it.
    pub revision: String,
    /// The digest or entity tag, in 40 or 64 hex digits.
    pub digest: Option<String>,
    /// The length, if the hub has named it.
    pub length: Option<u64>,
    /// The kind of digest. The notes of older releases lack it, and then it follows from the digest's length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) kind: Option<DigestKind>,
    /// Whether the hub is the endpoint of a node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_node: bool,
}

impl File {
    /// A file as a listing describes it.
    pub fn new(revision: &str, digest: Option<&str>, length: Option<u64>) -> Self {
        Self {
            revision: revision.to_owned(),
            // A gated repository lists asterisks.
            digest: digest.filter(|digest| is_hash(digest)).map(str::to_owned),
            length,
            kind: None,
            is_from_node: false,
        }
    }

    /// The file that a listing names. Only git has digests of 40 digits.
    pub fn listed(revision: &str, digest: Option<&str>, length: Option<u64>) -> Self {
        let is_in_git = digest.is_some_and(|digest| digest.len() == SHA1_DIGITS);
        Self {
            kind: is_in_git.then_some(DigestKind::Git),
            ..Self::new(revision, digest, length)
        }
    }

    /// What the digest is.
    pub fn kind(&self) -> DigestKind {
        match (self.kind, &self.digest) {
            (Some(kind), _) => kind,
            (None, Some(digest)) if digest.len() != SHA1_DIGITS => DigestKind::Sha256,
            (None, _) => DigestKind::Tag,
        }
    }

    pub(super) fn expected(&self) -> Option<Expected> {
        let kind = self.kind();
        // Some servers name the length 0 for every file.
        let length = self
            .length
            .filter(|length| *length > 0 || kind == DigestKind::Git)?;
        let may_be_digest = kind != DigestKind::Tag || length <= MAX_GIT_BYTES;
        let digest = self.digest.clone().filter(|_| may_be_digest);
        let digest = digest.map(|digest| (kind, digest));
        Some(Expected { length, digest })
    }
}

/// Whether `text` is a commit or a digest.
pub fn is_hash(text: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    matches!(text.len(), 40 | 64) && text.bytes().all(is_digit)
}

/// The entry for `file`, if that is below `folder`.
pub(super) fn entry(folder: &HubPath, (place, file): (HubPath, File)) -> Option<Entry> {
    let path = place
        .path
        .strip_prefix(&folder.path)
        .filter(|path| !path.is_empty())?;
    Some(Entry {
        length: file.length,
        tag: file.digest,
        ..Entry::new(path, place.url().ok()?)
    })
}
