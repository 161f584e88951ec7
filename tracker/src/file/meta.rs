//! Version metadata: layout, validators and freshness. Also the failures of source reads.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::file::ids::{Digest, TaskId, VersionId};
use crate::file::layout::Layout;

/// The longest validator kept; a longer one counts as none.
pub const MAX_VALIDATOR_BYTES: usize = 256;
/// The limit on the length of a pack of small files, and the length of its `ETag`, which is a hash in quotes.
const MAX_PACK_BYTES: u64 = 4 * 1024 * 1024;
const PACK_TAG_BYTES: usize = 66;
/// The authority in the version id of content that came from none. Every real one has a scheme.
const NO_AUTHORITY: &str = "";

/// The HTTP validators that distinguish versions of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validators {
    /// The strong `ETag`, quotes included. A weak one is never kept here.
    pub etag: Option<String>,
    /// `Last-Modified` as sent, if the file had not just changed.
    pub last_modified: Option<String>,
}

impl Validators {
    /// Whether these identify a version strongly enough to read it in parts.
    pub const fn are_strong(&self) -> bool {
        self.etag.is_some() || self.last_modified.is_some()
    }
}

/// How long a response may be used without revalidation (RFC 9111).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Freshness {
    /// The age of the response on arrival. An intermediate cache may have stored it.
    pub age: Duration,
    /// The freshness lifetime, if the source specified one. Zero for `no-cache`.
    pub lifetime: Option<Duration>,
}

impl Freshness {
    /// The remaining lifetime, if the source specified one.
    pub(crate) fn rest(&self) -> Option<Duration> {
        let lifetime = self.lifetime?;
        Some(lifetime.saturating_sub(self.age))
    }
}

/// The relevant fields of a source's response head.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceHead {
    /// The length of the whole resource, if known.
    pub length: Option<u64>,
    /// The strong validators.
    pub validators: Validators,
    /// Whether the source answers range requests (it sent 206, or `Accept-Ranges: bytes`).
    pub ranges: bool,
    /// The file digest, if the source provides one (`Repr-Digest`, an OCI name). It determines the version id.
    pub digest: Option<Digest>,
    /// A file digest used only for verification. It does not affect the version id, which must be the same on nodes
    /// that ignore it.
    pub checksum: Option<Digest>,
    /// How long the response may be used.
    pub freshness: Freshness,
    /// The serving authority (`scheme://host:port`), if the content was requested by `digest`. Without a digest, the URL
    /// that the validators belong to, if a redirect led there, and then any weak `ETag` that accompanies a date.
    pub authority: Option<String>,
    /// Whether the request had no credentials and the response allows sharing.
    pub public: bool,
}

impl SourceHead {
    /// The head of a public file with range support, for tests.
    #[cfg(any(fuzzing, test))]
    pub(crate) fn of_file(length: u64) -> Self {
        Self {
            length: Some(length),
            validators: Validators {
                etag: Some("\"1\"".to_owned()),
                last_modified: None,
            },
            ranges: true,
            public: true,
            ..Self::default()
        }
    }

    /// Derives the version id from the first available of: digest and authority, digest, strong `ETag`.
    pub fn named(&self) -> Option<VersionId> {
        let by_digest = self.digest.as_ref().map(|digest| match &self.authority {
            Some(authority) => VersionId::of_content(digest, authority),
            None => VersionId::derive("digest", digest.to_string().as_bytes()),
        });
        let by_etag = || {
            let etag = self.validators.etag.as_ref()?;
            Some(self.at_its_url(VersionId::derive("etag", etag.as_bytes())))
        };
        by_digest.or_else(by_etag)
    }

    /// Binds an id that comes from a validator to the URL that gave it, because another URL may give the same.
    fn at_its_url(&self, version: VersionId) -> VersionId {
        self.authority.as_ref().map_or(version, |url| {
            VersionId::derive("url", &[version.as_bytes(), url.as_bytes()].concat())
        })
    }
}

/// The metadata of a version, as exchanged between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The version id.
    pub version: VersionId,
    /// The division into pieces and blocks.
    pub layout: Layout,
    /// The validators that further reads must match.
    pub validators: Validators,
    /// The file digest, if the source provides one.
    pub digest: Option<Digest>,
    /// Whether the source serves the version without credentials.
    pub public: bool,
    /// Whether the source can be read in parts.
    pub ranges: bool,
    /// Whether the version must come from a single response, because it lacks the validator or length needed to read it
    /// again.
    pub single: bool,
}

impl Meta {
    /// Builds the metadata for the version that `head` describes.
    ///
    /// The version id comes from [`SourceHead::named`], or else from `Last-Modified` and the length. Failing that, it
    /// is derived from `nonce`, because another read may return different bytes.
    pub fn of(head: &SourceHead, nonce: [u8; 32]) -> Option<Self> {
        let layout = match head.length {
            Some(length) => Layout::of_length(length)?,
            None => Layout::of_stream(),
        };
        let modified = &head.validators.last_modified;
        let (version, single) = match (head.named(), modified, head.length) {
            (Some(version), _, Some(_)) => (version, false),
            (_, Some(modified), Some(length)) => {
                let dated = format!("{modified}|{length}");
                let version = VersionId::derive("modified", dated.as_bytes());
                (head.at_its_url(version), false)
            }
            _ => (VersionId::derive("read", &nonce), true),
        };
        Some(Self {
            version,
            layout,
            validators: head.validators.clone(),
            digest: head.digest.clone().or_else(|| head.checksum.clone()),
            public: head.public,
            ranges: head.ranges,
            single: single || !head.ranges && head.length.is_none(),
        })
    }

    /// The metadata of content that a node has found on its host and hashed. No authority has given it, so it is not
    /// public, and every caller needs a content proof. All nodes derive the same.
    #[doc(hidden)]
    pub fn without_source(digest: Digest, layout: Layout) -> Self {
        Self {
            version: VersionId::of_content(&digest, NO_AUTHORITY),
            layout,
            validators: Validators::default(),
            digest: Some(digest),
            public: false,
            ranges: true,
            single: false,
        }
    }

    /// Whether only peers have this version. A read of it ends as [`SourceFailure::Changed`], so that the callers'
    /// authority replaces it once its holders are gone.
    #[doc(hidden)]
    pub fn has_no_source(&self) -> bool {
        let is_it = |digest| VersionId::of_content(digest, NO_AUTHORITY) == self.version;
        self.digest.as_ref().is_some_and(is_it)
    }

    /// Whether a read can begin at any block.
    #[doc(hidden)]
    pub const fn is_resumable(&self) -> bool {
        self.ranges && !self.single
    }

    /// Whether `task`, of which this is a version, is content named by its digest.
    pub(crate) fn is_content(&self, task: &TaskId) -> bool {
        let digest = self.digest.as_ref();
        digest.is_some_and(|digest| TaskId::of_digest(digest) == *task)
            || TaskId::of_authority(self.version) == *task
    }

    /// Whether this may be a pack, or a file from one. Hosts sign those even if the bytes came from other members.
    #[doc(hidden)]
    pub fn may_be_repacked(&self) -> bool {
        self.validators.etag.is_some() && self.layout.is_small() || self.may_be_pack()
    }

    /// Whether the length and the validators are like those of a pack.
    pub(crate) fn may_be_pack(&self) -> bool {
        let Validators {
            etag,
            last_modified,
        } = &self.validators;
        etag.as_ref().is_some_and(|tag| tag.len() == PACK_TAG_BYTES)
            && last_modified.is_none()
            && matches!(self.layout.length(), Some(..=MAX_PACK_BYTES))
    }

    /// Whether both describe the same bytes. A version that a digest names keeps its id if the source changes the length.
    #[doc(hidden)]
    pub fn is_same_version(&self, other: &Self) -> bool {
        let lengths = self.layout.length().zip(other.layout.length());
        let contradicts = self.digest.is_some() && lengths.is_some_and(|(a, b)| a != b);
        self.version == other.version && !contradicts
    }

    /// Whether this version's validators belong to the URL that gave `head`. A version with a digest belongs to none.
    pub fn is_from_url_of(&self, head: &SourceHead) -> bool {
        let there = SourceHead {
            length: self.layout.length(),
            validators: self.validators.clone(),
            authority: head.authority.clone(),
            ..SourceHead::default()
        };
        let is_it = |there: Self| there.single || there.version == self.version;
        self.digest.is_some() || Self::of(&there, [0; 32]).is_none_or(is_it)
    }

    /// Whether metadata received from a peer is valid.
    pub fn is_sound(&self) -> bool {
        let fits = |text: &Option<String>| {
            text.as_ref()
                .is_none_or(|text| text.len() <= MAX_VALIDATOR_BYTES)
        };
        self.layout.is_sound()
            && fits(&self.validators.etag)
            && fits(&self.validators.last_modified)
    }
}

/// Maximum length of a failure message sent to another node.
const MAX_FAILURE_BYTES: usize = 512;

/// Why a read of the source ended before its extent did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SourceFailure {
    /// 401, 403, 410 or 451: this caller may not read. Another caller may.
    #[error("the source refused this request with status {status}")]
    Refused {
        /// The HTTP status.
        status: u16,
    },
    /// 404: the resource does not exist for any caller.
    #[error("the source has nothing at this URL (status 404)")]
    NotFound,
    /// 429 or 503: retry later. With 402, the quota of this caller is used up, and no retry follows.
    #[error("the source is busy (status {status}); retry after {retry_after_ms} ms")]
    Busy {
        /// The HTTP status.
        status: u16,
        /// `Retry-After`, or the reader's default delay if the header is absent.
        retry_after_ms: u64,
    },
    /// Another status, a reset, a stall or a timeout. A retry may succeed.
    #[error("{what}")]
    Transient {
        /// A message for the user.
        what: String,
    },
    /// An untrusted certificate, a redirect loop or a malformed response. Retrying on this host will not help, but
    /// another host may succeed.
    #[error("{what}")]
    Final {
        /// A message for the user.
        what: String,
    },
    /// The resource is no longer the version that the lease names (412, or another validator).
    #[error("the content changed at the source while it was read")]
    Changed,
}

impl SourceFailure {
    /// Whether the caller's quota is used up. The cache may stand in as for any busy source, but waiting does not help.
    #[doc(hidden)]
    pub const fn is_over_quota(&self) -> bool {
        matches!(self, Self::Busy { status: 402, .. })
    }

    /// Whether the failure is specific to one reader.
    pub(crate) const fn is_reader_specific(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Final { .. }) || self.is_over_quota()
    }

    /// Whether the message is one short line. Other nodes print it.
    pub(crate) fn is_sound(&self) -> bool {
        match self {
            Self::Transient { what } | Self::Final { what } => {
                what.len() <= MAX_FAILURE_BYTES && !what.contains(char::is_control)
            }
            Self::Refused { .. } | Self::NotFound | Self::Busy { .. } | Self::Changed => true,
        }
    }

    /// Sanitizes and truncates the message so that other nodes accept it.
    pub(crate) fn sanitized(mut self) -> Self {
        if let Self::Transient { what } | Self::Final { what } = &mut self {
            *what = what.replace(char::is_control, " ");
            what.truncate(what.floor_char_boundary(MAX_FAILURE_BYTES));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_messages_are_one_short_line() {
        let long = "é\n\u{1b}[2J".repeat(400);
        let failure = SourceFailure::Transient { what: long };
        assert!(!failure.is_sound());
        let short = failure.sanitized();
        assert!(short.is_sound(), "{short:?}");
        assert!(short.to_string().len() > MAX_FAILURE_BYTES - 4);
    }
}
