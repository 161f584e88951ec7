//! Parses registry paths of the distribution specification.

use dfnode_tracker::Digest;

/// Maximum length of a repository name.
const MAX_NAME_BYTES: usize = 512;

/// Returns the digest in a blob path, `/v2/NAME/blobs/sha256:HEX`.
///
/// Paths that registries could interpret differently are rejected. Authorization applies to the whole path; the digest
/// identifies the content.
pub(crate) fn blob(path: &str) -> Option<Digest> {
    let rest = path.strip_prefix("/v2/")?;
    let (name, last) = rest.rsplit_once("/blobs/")?;
    let digits = last
        .strip_prefix("sha256:")
        .filter(|_| is_repository(name))?;
    // Accept only the canonical lowercase form.
    let is_plain = digits
        .bytes()
        .all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte));
    is_plain.then(|| last.parse().ok())?
}

/// Whether the path is of a blob, an upload or a manifest by digest, which clients request after a pull or push began.
pub(crate) fn is_image_content(path: &str) -> bool {
    path.starts_with("/v2/") && (path.contains("/blobs/") || path.contains("/manifests/sha256:"))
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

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
