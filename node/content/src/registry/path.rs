//! Parses registry paths of the distribution specification.

use dfnode_node::get::ContentName;
use dfnode_tracker::{Digest, TaskId};
use hyper::HeaderMap;
use url::Url;

use crate::upstream::credential::route_of;

/// Maximum length of a repository name.
const MAX_NAME_BYTES: usize = 512;
/// Maximum length of a tag.
const MAX_TAG_BYTES: usize = 128;

/// The parts of `PREFIX/v2/NAME/blobs/DIGEST` or `PREFIX/v2/NAME/manifests/REFERENCE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContentPath<'a> {
    /// The path below which the registry is served; mostly empty.
    pub prefix: &'a str,
    /// The name.
    pub repository: &'a str,
    /// Whether it is under `manifests`.
    pub is_manifest: bool,
    /// A digest, or a manifest's tag.
    pub reference: &'a str,
}

impl<'a> ContentPath<'a> {
    /// Rejects paths that registries could interpret differently. Authorization applies to the whole path; the digest
    /// identifies the content.
    pub fn of(path: &'a str) -> Option<Self> {
        let (prefix, rest) = path.split_once("/v2/")?;
        let (rest, reference) = rest.rsplit_once('/')?;
        let (repository, kind) = rest.rsplit_once('/')?;
        let is_known = match kind {
            "blobs" => is_digest(reference),
            "manifests" => is_digest(reference) || is_tag(reference),
            _ => false,
        };
        let is_plain = prefix.split('/').skip(1).all(is_tag) && is_repository(repository);
        (is_known && is_plain).then_some(Self {
            prefix,
            repository,
            is_manifest: kind == "manifests",
            reference,
        })
    }

    /// Whether the reference is a tag.
    pub fn is_tag(&self) -> bool {
        !self.reference.contains(':')
    }

    /// The digest, if the node can name content by it.
    pub fn digest(&self) -> Option<Digest> {
        let is_sha256 = self.reference.starts_with("sha256:");
        is_sha256.then(|| self.reference.parse().ok())?
    }

    /// Whether this is the blob without bytes. No member counts as its holder, because it has no block.
    pub fn is_empty_blob(&self) -> bool {
        let nothing = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        !self.is_manifest && self.reference == nothing
    }

    /// Names the content at `url`. A prefix or an unknown header may lead to another registry, so each makes an
    /// authority of its own.
    pub fn content(&self, digest: Digest, url: &Url, headers: &HeaderMap) -> ContentName {
        let mut content = ContentName::new(digest, url);
        content.authority.extend([self.prefix, &route_of(headers)]);
        content
    }
}

/// Accepts only the canonical lowercase form.
fn is_digest(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    text.split_once(':').is_some_and(|(algorithm, digits)| {
        matches!((algorithm, digits.len()), ("sha256", 64) | ("sha512", 128))
            && digits.bytes().all(is_digit)
    })
}

fn is_tag(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_allowed = |byte: u8| is_word(byte) || matches!(byte, b'.' | b'-');
    text.len() <= MAX_TAG_BYTES
        && text.bytes().next().is_some_and(is_word)
        && text.bytes().all(is_allowed)
}

fn is_repository(name: &str) -> bool {
    let is_part = |part: &str| {
        let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let (first, last) = (part.bytes().next(), part.bytes().last());
        first.is_some_and(is_word)
            && last.is_some_and(is_word)
            && part
                .bytes()
                .all(|byte| is_word(byte) || matches!(byte, b'.' | b'_' | b'-'))
    };
    name.len() <= MAX_NAME_BYTES && name.split('/').all(is_part)
}

/// The tasks that may hold the manifest or blob at `url`: that of its digest, and that of its authority alone.
pub fn tasks_at(url: &Url) -> Option<[TaskId; 2]> {
    let path = ContentPath::of(url.path())?;
    let content = path.content(path.digest()?, url, &HeaderMap::new());
    Some([TaskId::of_digest(&content.digest), content.own_task()])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn blob(path: &str) -> Option<Digest> {
        ContentPath::of(path)
            .filter(|path| !path.is_manifest)?
            .digest()
    }

    #[test]
    fn each_prefix_is_an_authority() {
        let url = "https://r.example/".parse().unwrap();
        let authority = |prefix: &str| {
            let path = format!("{prefix}/v2/a/manifests/sha256:{HEX}");
            let path = ContentPath::of(&path)?;
            Some(
                path.content(path.digest()?, &url, &HeaderMap::new())
                    .authority,
            )
        };
        assert_eq!(authority("").unwrap(), "https://r.example:443");
        assert_eq!(authority("/x/y").unwrap(), "https://r.example:443/x/y");
        for prefix in ["/..", "/x/.", "/", "/x%2f", "/x;y"] {
            assert_eq!(authority(prefix), None, "{prefix}");
        }
    }

    #[test]
    fn a_blob_is_known_by_its_path() {
        let digest = format!("sha256:{HEX}").parse().ok();
        assert_eq!(
            blob(&format!("/v2/library/a_b/c.d/blobs/sha256:{HEX}")),
            digest
        );
        assert_eq!(blob(&format!("/v2/a/blobs/b/blobs/sha256:{HEX}")), digest);
    }

    #[test]
    fn ambiguous_paths_are_not_blobs() {
        for path in [
            format!("/v2/a/../b/blobs/sha256:{HEX}"),
            format!("/v2/a//b/blobs/sha256:{HEX}"),
            format!("/v2//blobs/sha256:{HEX}"),
            format!("/v2/a%2fb/blobs/sha256:{HEX}"),
            format!("/v2/A/blobs/sha256:{HEX}"),
            format!("/v2/a/blobs/sha256:{}", HEX.to_uppercase()),
            format!("/v2/a/blobs/sha256:{HEX}/"),
            "/v2/a/blobs/sha256:12".to_owned(),
            "/v2/a/blobs/uploads/".to_owned(),
            "/v2/a/manifests/latest".to_owned(),
            format!("/v2/a/manifests/sha256:{HEX}"),
            "/v2/".to_owned(),
            "/".to_owned(),
        ] {
            assert_eq!(blob(&path), None, "{path}");
        }
    }

    proptest! {
        #[test]
        fn no_path_panics(path in "(/v2/)?[a-z/.:%]{0,60}") {
            let _ = blob(&path);
        }
    }
}
