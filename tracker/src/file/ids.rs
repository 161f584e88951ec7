//! Identifiers of tasks, versions, pieces and blocks, and digests.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use url::Url;
use url::form_urlencoded::Serializer;

use crate::file::signed_url::Signature;

/// Separates the id of a URL from that of a digest and of anything added later.
const URL_CONTEXT: &str = "dfnode 1 task url";
const DIGEST_CONTEXT: &str = "dfnode 1 task digest";
const AUTHORITY_CONTEXT: &str = "dfnode 1 task authority";

/// The first bytes of a task's id: enough to tell the files of a cluster apart, at a quarter of the length.
pub type TaskPrefix = [u8; 8];

/// Identifies a shared file. All hosts that request the same content compute the same id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskId([u8; 32]);

impl TaskId {
    /// Creates an id from bytes received from a peer or read from disk.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The 32 bytes of the id.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The first bytes of the id.
    pub fn prefix(&self) -> TaskPrefix {
        prefix_of(&self.0)
    }

    /// The id of a URL as `selector` sees it.
    pub fn of_url(selector: &Selector<'_>) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(URL_CONTEXT);
        let mut field = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        field(selector.canonical_url().as_bytes());
        field(selector.tag.as_bytes());
        field(selector.credential.unwrap_or_default());
        let mut headers: Vec<(String, &str)> = selector
            .headers
            .iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), *value))
            .collect();
        headers.sort_unstable();
        for (name, value) in headers {
            field(name.as_bytes());
            field(value.as_bytes());
        }
        Self(*hasher.finalize().as_bytes())
    }

    /// The id of content named by its digest (`sha256:HEX`), whatever host serves it.
    pub fn of_digest(digest: &Digest) -> Self {
        Self(blake3::derive_key(
            DIGEST_CONTEXT,
            digest.to_string().as_bytes(),
        ))
    }

    /// The id of content as one authority serves it, for callers that cannot use the task [of its digest](Self::of_digest).
    /// `version` is [that authority's](VersionId::of_content).
    #[doc(hidden)]
    pub fn of_authority(version: VersionId) -> Self {
        Self(blake3::derive_key(AUTHORITY_CONTEXT, version.as_bytes()))
    }

    /// The first ten hexadecimal digits: enough to tell tasks apart in a log.
    pub fn short(&self) -> String {
        hex::encode(&self.0[..5])
    }
}

/// The first eight bytes of an id.
#[inline]
pub(crate) const fn prefix_of(id: &[u8; 32]) -> [u8; 8] {
    [id[0], id[1], id[2], id[3], id[4], id[5], id[6], id[7]]
}

/// The order of the bytes. The first eight nearly always decide, which saves a call of `memcmp` for each key of a map.
impl Ord for TaskId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let head = |id: &Self| u64::from_be_bytes(prefix_of(&id.0));
        head(self)
            .cmp(&head(other))
            .then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for TaskId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskId({})", self.short())
    }
}

/// Everything that decides whether two requests for a URL are one task.
#[derive(Debug, Clone)]
pub struct Selector<'a> {
    /// The requested URL.
    pub url: &'a Url,
    /// Names of query parameters that do not select content (signatures, expiry times).
    pub filter: &'a [String],
    /// A user-chosen tag that separates tasks with equal URLs.
    pub tag: &'a str,
    /// Headers that select content (`Accept`, `Accept-Language`, …), names in any case.
    pub headers: &'a [(&'a str, &'a str)],
    /// Keyed hash of the caller's credential, when the source answers callers differently.
    pub credential: Option<&'a [u8]>,
}

impl Selector<'_> {
    /// The URL without fragment and user info. The query is sorted and keeps only parameters that select content.
    fn canonical_url(&self) -> String {
        let signature = Signature::of(self.url);
        let query = canonical_query(self.url, |name| {
            !self.filter.iter().any(|dropped| dropped == name) && !signature.has(name)
        });
        let mut url = self.url.clone();
        url.set_fragment(None);
        // These fail only for URLs that cannot have user info, which then carry none.
        let _ = url.set_username("");
        let _ = url.set_password(None);
        url.set_query(Some(query.as_str()).filter(|query| !query.is_empty()));
        url.into()
    }
}

/// One spelling of the parameters of `url` whose name `selects` content. It is for comparison, and is never sent.
///
/// They are sorted by name only, because the order of a repeated parameter may count.
#[doc(hidden)]
pub fn canonical_query(url: &Url, selects: impl Fn(&str) -> bool) -> String {
    let written = url.query().unwrap_or_default().split('&');
    let written = written.filter(|pair| !pair.is_empty());
    let mut pairs = Vec::new();
    for (written, (name, value)) in written.zip(url.query_pairs()) {
        let mut pair = Serializer::new(String::new())
            .append_pair(&name, &value)
            .finish();
        if [&name, &value]
            .iter()
            .any(|text| text.contains(char::REPLACEMENT_CHARACTER))
        {
            // Decoding has lost the bytes that are not UTF-8.
            written.clone_into(&mut pair);
        }
        if selects(&name) {
            pairs.push((name, pair));
        }
    }
    pairs.sort_by(|(one, _), (other, _)| one.cmp(other));
    let pairs: Vec<_> = pairs.into_iter().map(|(_, pair)| pair).collect();
    pairs.join("&")
}

/// One state of a task's bytes at the source: bytes of two versions are never mixed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VersionId([u8; 32]);

impl VersionId {
    /// Creates an id from bytes received from a peer or read from disk.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Hashes what identifies the version; `kind` keeps an `ETag` from colliding with a digest.
    pub fn derive(kind: &str, value: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("dfnode 1 version");
        hasher.update(&(kind.len() as u64).to_le_bytes());
        hasher.update(kind.as_bytes());
        hasher.update(value);
        Self(*hasher.finalize().as_bytes())
    }

    /// The version of the content with `digest`, as served by `authority` (`scheme://host:port`).
    ///
    /// Honest authorities serve identical bytes. But wrong bytes are detected only once the whole file is hashed, and
    /// only an authority itself can prove that it has the content. Each authority therefore gets its own version.
    pub fn of_content(digest: &Digest, authority: &str) -> Self {
        Self::derive("content", format!("{digest} {authority}").as_bytes())
    }

    /// The 32 bytes of the id.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..8]))
    }
}

impl fmt::Debug for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VersionId({self})")
    }
}

/// The number of a piece, the unit of leases and of source ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PieceIndex(pub u32);

/// The number of a block, the unit that is hashed, verified, stored, forwarded and blamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockIndex(pub u32);

impl fmt::Display for BlockIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// BLAKE3 of one block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockDigest(pub [u8; 32]);

impl BlockDigest {
    /// Hashes the bytes of a block.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// A prefix long enough to check that two nodes expect the same bytes.
    pub const fn tag(&self) -> DigestTag {
        let bytes = &self.0;
        DigestTag([
            bytes[0], bytes[1], bytes[2], bytes[3], bytes[4], bytes[5], bytes[6], bytes[7],
        ])
    }
}

/// The first bytes of a [`BlockDigest`]. Used to compare digests, never to verify data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestTag(pub [u8; 8]);

impl fmt::Debug for BlockDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockDigest({})", hex::encode(&self.0[..5]))
    }
}

/// A digest of the whole content, supplied by the caller or the source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Digest {
    /// SHA-256, as OCI names content.
    Sha256([u8; 32]),
    /// MD5, as old tools publish it: guards against accidents, not against forgers.
    Md5([u8; 16]),
    /// BLAKE3 with the default output length.
    Blake3([u8; 32]),
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sha256(bytes) => write!(f, "sha256:{}", hex::encode(bytes)),
            Self::Md5(bytes) => write!(f, "md5:{}", hex::encode(bytes)),
            Self::Blake3(bytes) => write!(f, "blake3:{}", hex::encode(bytes)),
        }
    }
}

/// An error from parsing a [`Digest`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseDigestError {
    /// The part before the colon is missing or unknown.
    #[error("a digest is written sha256:HEX, blake3:HEX or md5:HEX, not `{0}`")]
    Algorithm(String),
    /// The part after the colon is not the right number of hexadecimal digits.
    #[error("`{0}` is not the right number of hexadecimal digits for this digest")]
    Hex(String),
}

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((algorithm, digits)) = text.split_once(':') else {
            return Err(ParseDigestError::Algorithm(text.to_owned()));
        };
        match algorithm {
            "sha256" => parse(digits).map(Self::Sha256),
            "md5" => parse(digits).map(Self::Md5),
            "blake3" => parse(digits).map(Self::Blake3),
            _ => Err(ParseDigestError::Algorithm(text.to_owned())),
        }
    }
}

fn parse<const N: usize>(digits: &str) -> Result<[u8; N], ParseDigestError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes)
        .map_err(|_| ParseDigestError::Hex(digits.to_owned()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_ordered_like_their_bytes() {
        let ids = [0, 1, 7, 8, 31].map(|at| TaskId(std::array::from_fn(|it| u8::from(it == at))));
        for one in ids {
            for other in ids {
                assert_eq!(one.cmp(&other), one.0.cmp(&other.0));
            }
        }
    }
}
