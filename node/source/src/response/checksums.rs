//! Checksums in response headers.
//!
//! A SHA-256 `Repr-Digest` identifies the version. Other checksums only verify the complete file.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::{Engine as _, alphabet};
use dfnode_tracker::Digest;
use hyper::header::{self, HeaderMap};

use super::head::text;
use crate::held::Held;

/// Ignores stray bits in the last digit. All releases must agree on which headers name a version.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    NO_PAD.with_decode_allow_trailing_bits(true),
);

/// Parses the file's SHA-256 in the RFC 9530 form `sha-256=:BASE64:`.
///
/// Only the first header line is used. All nodes must agree on this, or one version would get two ids.
pub(crate) fn version_digest(headers: &HeaderMap) -> Option<Digest> {
    let mut members = text(headers, "repr-digest")?.split(',');
    members.find_map(|member| {
        let (name, digest) = member.trim().split_once('=')?;
        let is_sha256 = name.eq_ignore_ascii_case("sha-256");
        is_sha256.then(|| sha256(unwrapped(digest.trim())?))?
    })
}

/// Returns the strongest whole-file checksum among those that object stores and repositories send.
pub(crate) fn of_whole(headers: &HeaderMap, held: Held) -> Option<Digest> {
    let value = |name: &str| text(headers, name).map(str::trim);
    let of_artifactory = || value("x-checksum-sha256").and_then(sha256_in_hex);
    let of_s3 = || {
        // A multipart upload's checksum is a digest of digests, such as `BASE64-5`.
        let kind = value("x-amz-checksum-type").unwrap_or_default();
        let is_composite = kind.eq_ignore_ascii_case("composite");
        value("x-amz-checksum-sha256")
            .filter(|_| !is_composite)
            .and_then(sha256)
    };
    let of_instance = || listed(headers, "digest", "sha-256").and_then(sha256);
    let of_google = || {
        // The hash covers the stored bytes, which may be compressed even if the response is not.
        let stored = value("x-goog-stored-content-encoding").unwrap_or("identity");
        let sent = text(headers, header::CONTENT_ENCODING).map_or("identity", str::trim);
        listed(headers, "x-goog-hash", "md5")
            .filter(|_| stored.eq_ignore_ascii_case(sent))
            .and_then(md5)
    };
    let of_body = || {
        let is_whole = held.is_everything();
        let value = value("content-md5").filter(|_| is_whole);
        value.and_then(md5)
    };
    of_artifactory()
        .or_else(of_s3)
        .or_else(of_instance)
        .or_else(of_google)
        .or_else(|| {
            listed(headers, "repr-digest", "md5").and_then(|digest| md5(unwrapped(digest)?))
        })
        .or_else(|| listed(headers, "digest", "md5").and_then(md5))
        .or_else(of_body)
}

/// Finds `name=value` in a list header, which may span several lines, and returns the value.
fn listed<'a>(headers: &'a HeaderMap, header: &str, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header).into_iter();
    let mut members = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    members.find_map(|member| {
        let (key, value) = member.trim().split_once('=')?;
        key.trim().eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

/// Strips the colons from a structured-field byte sequence, `:BASE64:`.
fn unwrapped(value: &str) -> Option<&str> {
    value.strip_prefix(':')?.strip_suffix(':')
}

fn sha256(base64: &str) -> Option<Digest> {
    decode(base64).map(Digest::Sha256)
}

fn md5(base64: &str) -> Option<Digest> {
    decode(base64).map(Digest::Md5)
}

fn sha256_in_hex(hex: &str) -> Option<Digest> {
    let digest = format!("sha256:{}", hex.to_ascii_lowercase());
    digest.parse().ok()
}

/// Decodes exactly `N` bytes of base64.
fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    let bytes = BASE64.decode(text.trim_end_matches('=')).ok()?;
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Held = Held::Whole { length: Some(0) };
    const EMPTY_SHA: &str = "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=";
    const EMPTY_MD5: &str = "1B2M2Y8AsgTpgAmY7PhCfg==";

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| {
            let name = header::HeaderName::from_static(name);
            (name, value.parse().expect("a value"))
        };
        list.iter().map(pair).collect()
    }

    fn found(list: &[(&'static str, &str)]) -> Option<String> {
        of_whole(&headers(list), WHOLE).map(|digest| digest.to_string())
    }

    #[test]
    fn every_kind_of_server_is_understood() {
        let sha = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let md5 = "md5:d41d8cd98f00b204e9800998ecf8427e";
        let upper = sha["sha256:".len()..].to_ascii_uppercase();
        assert_eq!(
            found(&[("x-checksum-sha256", &upper)]).as_deref(),
            Some(sha)
        );
        assert_eq!(
            found(&[("x-amz-checksum-sha256", EMPTY_SHA)]).as_deref(),
            Some(sha)
        );
        let digest = format!("md5={EMPTY_MD5},SHA-256={EMPTY_SHA}");
        assert_eq!(found(&[("digest", &digest)]).as_deref(), Some(sha));
        let google = format!("crc32c=AAAAAA==,md5={EMPTY_MD5}");
        assert_eq!(found(&[("x-goog-hash", &google)]).as_deref(), Some(md5));
        assert_eq!(found(&[("content-md5", EMPTY_MD5)]).as_deref(), Some(md5));
    }

    #[test]
    fn checksums_of_other_bytes_are_ignored() {
        assert_eq!(
            found(&[("x-amz-checksum-sha256", &format!("{EMPTY_SHA}-5"))]),
            None
        );
        let composite = ("x-amz-checksum-type", "COMPOSITE");
        assert_eq!(
            found(&[("x-amz-checksum-sha256", EMPTY_SHA), composite]),
            None
        );
        let google = format!("md5={EMPTY_MD5}");
        let stored = ("x-goog-stored-content-encoding", "gzip");
        assert_eq!(found(&[("x-goog-hash", &google), stored]), None);
        let part = Held::Part {
            first: 0,
            last: 1,
            total: Some(9),
        };
        assert_eq!(
            of_whole(&headers(&[("content-md5", EMPTY_MD5)]), part),
            None
        );
    }

    #[test]
    fn only_a_sha256_names_a_version() {
        let value = format!("sha-512=:AAAA:, sha-256=:{EMPTY_SHA}:");
        let named = version_digest(&headers(&[("repr-digest", &value)])).expect("a digest");
        assert!(named.to_string().starts_with("sha256:e3b0c442"));
        assert_eq!(
            version_digest(&headers(&[("repr-digest", "sha-256=:47DE:")])),
            None
        );
        assert_eq!(
            version_digest(&headers(&[("digest", &format!("sha-256={EMPTY_SHA}"))])),
            None
        );
    }
}
