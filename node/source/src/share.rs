//! The addresses of shared files and folders, which have no source.
//!
//! Whoever knows an address may read its content. Its task is never that of a layer or a hub's file with the same
//! digest, so it gives only what somebody has shared.

use std::fmt;
use std::str::FromStr;

use dfnode_tracker::{Digest, Selector, TaskId};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::ContentName;

/// The scheme of addresses and names.
pub const SCHEME: &str = "dfnode";
/// The first part of an address. No name may begin with it.
const ALGORITHM: &str = "blake3";
const MAX_NAME_BYTES: usize = 128;
const MAX_LABEL_BYTES: usize = 64;

/// Whether `url` is meant as an address or a name.
pub fn is_share(url: &Url) -> bool {
    url.scheme() == SCHEME
}

/// The random part of a secret address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(pub [u8; 16]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// `dfnode://blake3/HEX`, with a further `/` for a folder and `?key=HEX` if it is secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DigestAddress {
    /// The digest of the file, or of the folder's list.
    pub digest: [u8; 32],
    /// Whether the content is the list of a folder.
    pub is_folder: bool,
    /// The key of a secret address, which a reader must know in addition to the digest.
    pub key: Option<Key>,
}

/// A name such as `team/model`, which points to the newest of several addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// What a user calls one version of a name, such as `step-1200`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VersionLabel(String);

/// What a `dfnode://` URL means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// One version.
    Address(DigestAddress),
    /// The newest version.
    Name(Name),
    /// The newest version with this label, written `NAME@LABEL`.
    Labelled(Name, VersionLabel),
}

impl DigestAddress {
    /// The address that `url` is, if it is one.
    pub fn of(url: &Url) -> Option<Self> {
        is_share(url).then(|| url.as_str().parse().ok())?
    }

    /// The address of a part of this folder.
    #[must_use]
    pub const fn part(self, digest: [u8; 32]) -> Self {
        Self {
            digest,
            is_folder: false,
            key: self.key,
        }
    }

    /// The same without its secret. It names another task, and is only for showing.
    #[must_use]
    pub const fn without_key(self) -> Self {
        Self { key: None, ..self }
    }

    /// Returns the address as a URL.
    pub fn url(&self) -> Url {
        self.to_string().parse().expect("digits make a valid URL")
    }

    /// The task of the file, or of the folder's list.
    pub fn task(&self) -> TaskId {
        TaskId::of_url(&Selector {
            url: &self.part(self.digest).url(),
            filter: &[],
            tag: "",
            headers: &[],
            credential: None,
        })
    }

    /// Names the task's only version.
    pub fn content(&self) -> ContentName {
        ContentName::new(Digest::Blake3(self.digest), &self.url())
    }
}

impl Name {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name as a URL.
    pub fn url(&self) -> Url {
        let text = format!("{SCHEME}://{}", self.0);
        text.parse().expect("a name has only plain characters")
    }

    /// Returns the URL of the version with this label, or else of the name.
    pub fn url_with(&self, label: Option<&VersionLabel>) -> Url {
        let Some(label) = label else {
            return self.url();
        };
        let text = format!("{SCHEME}://{self}@{label}");
        text.parse().expect("a label has only plain characters")
    }
}

impl Target {
    /// Returns the address or the name as a URL.
    pub fn url(&self) -> Url {
        match self {
            Self::Address(address) => address.url(),
            Self::Name(name) => name.url(),
            Self::Labelled(name, label) => name.url_with(Some(label)),
        }
    }
}

fn without_scheme(text: &str) -> &str {
    let rest = text.strip_prefix(SCHEME);
    rest.and_then(|it| it.strip_prefix("://")).unwrap_or(text)
}

fn is_plain(part: &str) -> bool {
    part.starts_with(|first: char| first.is_ascii_alphanumeric())
        && (part.bytes()).all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
}

fn bytes_of<const N: usize>(digits: &str) -> Option<[u8; N]> {
    hex::decode(digits).ok()?.try_into().ok()
}

impl FromStr for DigestAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = || {
            let rest = without_scheme(text).strip_prefix(ALGORITHM)?;
            let (path, key) = match rest.split_once('?') {
                Some((path, query)) => (path, Some(Key(bytes_of(query.strip_prefix("key=")?)?))),
                None => (rest, None),
            };
            let path = path.strip_prefix('/')?;
            Some(Self {
                digest: bytes_of(path.strip_suffix('/').unwrap_or(path))?,
                is_folder: path.ends_with('/'),
                key,
            })
        };
        read().ok_or_else(|| {
            format!("the address is incomplete or malformed; `dfnode share` prints it as {SCHEME}://{ALGORITHM}/ and 64 hex digits")
        })
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = without_scheme(text).trim_end_matches('/');
        if name.len() > MAX_NAME_BYTES || !name.split('/').all(is_plain) {
            return Err(format!(
                "a name is like team/model-7b: up to {MAX_NAME_BYTES} letters, digits, `.`, `_` and `-`, in parts between `/` that begin with a letter or digit"
            ));
        }
        if name.split('/').next() == Some(ALGORITHM) {
            return Err(format!("only addresses begin with {ALGORITHM}/"));
        }
        Ok(Self(name.to_owned()))
    }
}

impl FromStr for VersionLabel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LABEL_BYTES || !is_plain(text) {
            return Err(format!(
                "a label is like step-1200: up to {MAX_LABEL_BYTES} letters, digits, `.`, `_` and `-`, beginning with a letter or digit"
            ));
        }
        Ok(Self(text.to_owned()))
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if without_scheme(text).split('/').next() == Some(ALGORITHM) {
            text.parse().map(Self::Address)
        } else if let Some((name, label)) = text.trim_end_matches('/').split_once('@') {
            Ok(Self::Labelled(name.parse()?, label.parse()?))
        } else {
            text.parse().map(Self::Name)
        }
    }
}

impl fmt::Display for DigestAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (digits, end) = (hex::encode(self.digest), self.is_folder.then_some("/"));
        write!(f, "{SCHEME}://{ALGORITHM}/{digits}{}", end.unwrap_or(""))?;
        self.key
            .map_or(Ok(()), |key| write!(f, "?key={}", hex::encode(key.0)))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for VersionLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

macro_rules! as_text {
    ($($type:ty),*) => {$(
        impl TryFrom<String> for $type {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    )*};
}

as_text!(DigestAddress, Name, VersionLabel);

#[cfg(test)]
mod tests {
    use super::*;

    fn address(end: &str) -> Result<DigestAddress, String> {
        format!("dfnode://blake3/{}{end}", "ab".repeat(32)).parse()
    }

    #[test]
    fn an_address_reads_as_it_is_written() {
        let key = format!("?key={}", "01".repeat(16));
        for end in ["", "/", &key, &format!("/{key}")] {
            let address = address(end).unwrap();
            assert!(address.to_string().ends_with(&format!("abab{end}")));
            assert_eq!(DigestAddress::of(&address.url()), Some(address));
        }
        for end in ["a", "//", "/x", "?key=01", "?", "#x"] {
            assert!(address(end).is_err(), "{end}");
        }
    }

    #[test]
    fn a_digest_alone_reaches_no_other_content() {
        let public = address("").unwrap();
        let secret = address(&format!("?key={}", "01".repeat(16))).unwrap();
        assert_ne!(public.task(), TaskId::of_digest(&public.content().digest));
        assert_ne!(public.task(), secret.task());
        assert_ne!(public.content().version(), secret.content().version());
        assert_eq!(public.task(), address("/").unwrap().task());
    }

    #[test]
    fn a_label_survives_its_url() {
        for text in [
            "dfnode://team/run@step-1200",
            "dfnode://Run@V1",
            "dfnode://run@1200",
        ] {
            assert_eq!(text.parse::<Target>().unwrap().url().as_str(), text);
        }
        for text in ["a@", "@b", "a@b@c", "a@b c"] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }

    #[test]
    fn names_are_plain() {
        for text in ["a", "team/Model-7b_v1.2", "dfnode://1/b/", "blake3x/a"] {
            let name: Name = text.parse().unwrap();
            assert_eq!(name.url().as_str().parse(), Ok(Target::Name(name)));
        }
        let long = "a".repeat(129);
        for text in [
            "", "/a", "a//b", "a/..", "a b", "-a", "a:1", "blake3/a", &long,
        ] {
            assert!(text.parse::<Name>().is_err(), "{text}");
        }
    }
}
