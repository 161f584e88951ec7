//! Decides which validators of a response can name a version, and which URL they belong to.
//!
//! A file that has just changed has only a weak validator, and is thus read as a single response, for all hosts. If it
//! has 256 MiB, or over 4 MiB and expires within seconds, the reader instead waits up to three seconds and asks again.
//!
//! A response is for one user if it, or a redirect that leads to it, has `Cache-Control: private` or `no-store`, or
//! `Vary` on `Authorization`, `Cookie` or `*`. `Vary: Accept-Encoding` never counts, because the node always requests
//! unencoded bytes.

use std::time::{Duration, SystemTime};

use dfnode_tracker::{
    MAX_VALIDATOR_BYTES, Meta, Signature, SourceHead, Validators, canonical_query,
};
use hyper::header::{self, HeaderMap, HeaderName};
use url::Url;

use super::head::{is_for_one_user, text};

/// A validator that is made from the time is weak until that time lies more than this many seconds before `Date`. A
/// file can change twice within a second, and is often written a moment before it is published.
const UNSETTLED_SECS: u64 = 2;
/// An `ETag` with this many hexadecimal digits in a row is taken for a hash of the content or a unique number.
const UNIQUE_DIGITS: usize = 15;
/// An `ETag` of this many zeros is no counter, but stands for a hash that the server does not know.
const PLACEHOLDER_ZEROS: usize = 16;
/// Stands before a weak tag in [`SourceHead::authority`]. No URL contains it.
const TAG_MARK: char = ' ';
/// Parts of the names of query parameters that grant access and do not select content.
const TOKEN_MARKS: &[&str] = &[
    "auth",
    "credential",
    "deadline",
    "expir",
    "hmac",
    "jwt",
    "md5",
    "nonce",
    "policy",
    "secret",
    "session",
    "sig",
    "ticket",
    "token",
    "ttl",
    "until",
    "valid",
];

/// Whether a server sends `tag` for every content, in the place of a hash that it lacks. rclone's is empty, and MinIO's
/// has only zeros before its number of parts. Such a tag counts as none.
pub fn is_placeholder_tag(tag: &str) -> bool {
    let tag = tag.trim().trim_start_matches("W/").trim_matches('"');
    let hash = tag.strip_suffix("-1").unwrap_or(tag);
    tag.is_empty() || hash.len() >= PLACEHOLDER_ZEROS && hash.bytes().all(|it| it == b'0')
}

/// The validators as they were sent, for comparison with those of a known version. `W/` tags are left out.
///
/// So is a date that stands alone in a response for one user, because other users' files can have the same.
pub(crate) fn sent(headers: &HeaderMap) -> Validators {
    let kept = |name| {
        let value = text(headers, name).map(str::trim);
        value.filter(|value| value.len() <= MAX_VALIDATOR_BYTES)
    };
    let is_quoted = |etag: &&str| etag.len() >= 2 && etag.starts_with('"') && etag.ends_with('"');
    let etag = kept(header::ETAG).filter(|it| is_quoted(it) && !is_placeholder_tag(it));
    let date = kept(header::LAST_MODIFIED).filter(|_| etag.is_some() || !is_for_one_user(headers));
    Validators {
        etag: etag.map(str::to_owned),
        last_modified: date.map(str::to_owned),
    }
}

/// The validators that no other content of this URL can have.
pub(crate) fn strong(headers: &HeaderMap) -> Validators {
    let Validators {
        etag,
        last_modified,
    } = sent(headers);
    let is_settled = modified_ago(headers).is_some_and(|age| age > UNSETTLED_SECS);
    let etag = etag.filter(|etag| tagged_ago(headers, etag).is_none());
    let date_counts = is_settled && (etag.is_some() || !is_for_one_user(headers));
    Validators {
        etag,
        last_modified: last_modified.filter(|_| date_counts),
    }
}

/// How long it takes until the source names this file by a strong validator, if it has none only because the file has
/// just changed.
pub fn settles_in(headers: &HeaderMap) -> Option<Duration> {
    if strong(headers).are_strong() {
        return None;
    }
    let tagged = sent(headers)
        .etag
        .and_then(|etag| tagged_ago(headers, &etag));
    let age = tagged.or_else(|| modified_ago(headers).filter(|_| !is_for_one_user(headers)))?;
    Some(Duration::from_secs(UNSETTLED_SECS + 1 - age))
}

fn seconds(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    let time = httpdate::parse_http_date(text(headers, name)?.trim()).ok()?;
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}

/// The seconds from `Last-Modified` to `Date`.
fn modified_ago(headers: &HeaderMap) -> Option<u64> {
    seconds(headers, header::DATE)?.checked_sub(seconds(headers, header::LAST_MODIFIED)?)
}

/// The age in seconds of the time that `etag` contains, if it contains one that is close to `Date`. nginx writes the
/// time in hexadecimal, Caddy in base 36, and many frameworks in decimal.
fn tagged_ago(headers: &HeaderMap, etag: &str) -> Option<u64> {
    let date = seconds(headers, header::DATE)?;
    let etag = etag.to_ascii_lowercase();
    // A shorter number occurs in any tag by chance.
    let contains = |number: String| number.len() >= 6 && etag.contains(&number);
    // The file system's clock may be a little ahead of the server's.
    let mut near = date.saturating_sub(UNSETTLED_SECS)..=date + UNSETTLED_SECS;
    let time = near.find(|time| {
        [10, 16, 36]
            .map(|base| digits(*time, base))
            .into_iter()
            .any(contains)
    })?;
    Some(date.saturating_sub(time))
}

fn digits(number: u64, base: u32) -> String {
    let rest = |number: &u64| Some(number / u64::from(base)).filter(|rest| *rest > 0);
    let digit = |number: u64| char::from_digit(u32::try_from(number % u64::from(base)).ok()?, base);
    let reversed: String = std::iter::successors(Some(number), rest)
        .filter_map(digit)
        .collect();
    reversed.chars().rev().collect()
}

/// What a weak or unquoted `ETag` adds to the [authority](SourceHead::authority) of a version that a date names.
///
/// Such a tag cannot prove that two responses are equal, but it shows that they differ. One made from the time says no
/// more than the date.
pub(crate) fn weak_tag(headers: &HeaderMap) -> Option<String> {
    let tag = text(headers, header::ETAG)?.trim();
    let (sent, modified) = (sent(headers), seconds(headers, header::LAST_MODIFIED)?);
    let is_date = |number: u64| {
        let per_second = [1, 1_000, 1_000_000, 1_000_000_000_u64];
        per_second
            .into_iter()
            .any(|units| number / units == modified)
    };
    let mut runs = tag.split(|letter: char| !letter.is_ascii_hexdigit());
    let has_date = runs.any(|run| {
        let mut bases = [10, 16].into_iter();
        // A shorter number occurs in any tag by chance.
        run.len() >= 6 && bases.any(|base| u64::from_str_radix(run, base).is_ok_and(is_date))
    });
    let says_more = !is_placeholder_tag(tag) && !has_date && tagged_ago(headers, tag).is_none();
    (says_more && sent.etag.is_none() && sent.last_modified.is_some())
        .then(|| format!("{TAG_MARK}{tag}"))
}

/// `head` without its [`weak_tag`], if it has one.
pub(crate) fn without_weak_tag(head: &SourceHead) -> Option<SourceHead> {
    let (url, _) = head.authority.as_ref()?.split_once(TAG_MARK)?;
    Some(SourceHead {
        authority: (!url.is_empty()).then(|| url.to_owned()),
        ..head.clone()
    })
}

/// The URL that `validators` belong to, if a request for `start` was answered by another URL, `end`.
///
/// A date or a tag made from date and length is the same for many files. A unique tag belongs to no URL, so that stores
/// and mirrors which give it can stand in for each other.
pub(crate) fn owner(validators: &Validators, start: &Url, end: &Url) -> Option<String> {
    Some(resource(end)).filter(|end| !are_unique(validators) && *end != resource(start))
}

fn are_unique(validators: &Validators) -> bool {
    validators.etag.as_ref().is_some_and(|etag| {
        let mut runs = etag.split(|letter: char| !letter.is_ascii_hexdigit());
        runs.any(|run| run.len() >= UNIQUE_DIGITS && run.contains(char::is_alphabetic))
    })
}

/// Whether a version's id shows that the requested URL gave it, and not the target of a redirect.
pub fn is_from_own_url(meta: &Meta) -> bool {
    let head = SourceHead {
        length: meta.layout.length(),
        validators: meta.validators.clone(),
        ..SourceHead::default()
    };
    let own = Meta::of(&head, [0; 32]).filter(|own| !own.single);
    !are_unique(&meta.validators) && own.is_some_and(|own| own.version == meta.version)
}

/// A URL without its scheme and the parameters that differ between requests for one resource.
fn resource(url: &Url) -> String {
    let signature = Signature::of(url);
    let grants_access = |name: &str| {
        let lower = name.to_ascii_lowercase();
        signature.has(name) || TOKEN_MARKS.iter().any(|mark| lower.contains(mark))
    };
    let query = canonical_query(url, |name| !grants_access(name));
    let (host, port) = (url.host_str().unwrap_or_default(), url.port().unwrap_or(0));
    format!("{host}:{port}{}?{query}", url.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time of every `Date` here.
    const DATE: u64 = 1_790_000_000;

    fn headers(etag: Option<&str>, modified_ago: Option<u64>) -> HeaderMap {
        let date =
            |time| httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_secs(time));
        let fields = [
            (header::DATE, Some(date(DATE))),
            (header::ETAG, etag.map(str::to_owned)),
            (
                header::LAST_MODIFIED,
                modified_ago.map(|age| date(DATE - age)),
            ),
        ];
        let field = |(name, value): (_, Option<String>)| Some((name, value?.parse().unwrap()));
        fields.into_iter().filter_map(field).collect()
    }

    #[test]
    fn only_strong_validators_count() {
        let etag = |etag: &str| strong(&headers(Some(etag), None)).etag;
        assert_eq!(etag("\"a\"").as_deref(), Some("\"a\""));
        assert_eq!(etag("W/\"a\""), None);
        assert_eq!(etag(&format!("\"{}\"", "a".repeat(255))), None);
        assert_eq!(strong(&headers(None, Some(2))).last_modified, None);
        assert!(strong(&headers(None, Some(3))).last_modified.is_some());
        let mut undated = headers(None, Some(3600));
        undated.remove(header::DATE);
        assert_eq!(strong(&undated).last_modified, None);
    }

    #[test]
    fn a_placeholder_counts_as_no_tag() {
        let version = |etag: Option<&str>| crate::validated_version(&headers(etag, Some(3600)), 10);
        for tag in ["\"\"", "W/\"\"", "\"00000000000000000000000000000000-1\""] {
            assert_eq!(version(Some(tag)), version(None), "{tag}");
        }
        assert_ne!(version(Some("\"0\"")), version(None));
    }

    #[test]
    fn a_date_names_no_version_of_a_response_for_one_user() {
        for (name, value) in [
            (header::CACHE_CONTROL, "private"),
            (header::CACHE_CONTROL, "no-store"),
            (header::VARY, "Authorization"),
        ] {
            let private = |etag: Option<&str>, age| {
                let mut headers = headers(etag, Some(age));
                headers.insert(name.clone(), value.parse().unwrap());
                headers
            };
            for headers in [
                private(None, 3600),
                private(Some("W/\"a\""), 3600),
                private(None, 0),
            ] {
                assert_eq!(sent(&headers), Validators::default());
                assert_eq!(crate::validated_version(&headers, 10), None);
                assert_eq!(settles_in(&headers), None);
            }
            assert!(!strong(&private(Some(&format!("\"{DATE}\"")), 3600)).are_strong());
            assert!(strong(&private(Some("\"a\""), 3600)).are_strong());
        }
    }

    #[test]
    fn a_tag_made_from_the_time_settles() {
        for (age, settles) in [(0, Some(3)), (2, Some(1)), (3, None)] {
            let time = DATE - age;
            for etag in [
                format!("\"{time:x}-c00000\""),
                format!("\"{time}.25-12582912-77\""),
                format!("\"{}7hpj4\"", digits(time, 36)),
            ] {
                let headers = headers(Some(&etag), Some(age));
                assert_eq!(strong(&headers).are_strong(), settles.is_none(), "{etag}");
                assert_eq!(settles_in(&headers), settles.map(Duration::from_secs));
                assert_eq!(sent(&headers).etag, Some(etag));
            }
        }
        let hashed = headers(Some("\"9e107d9d372bb6826bd81d3542a419d6\""), Some(0));
        assert!(strong(&hashed).etag.is_some());
        assert_eq!(settles_in(&headers(None, None)), None);
    }

    #[test]
    fn a_weak_tag_tells_versions_of_one_date_apart() {
        let version =
            |etag: Option<&str>| crate::validated_version(&headers(etag, Some(3600)), 10).unwrap();
        for (one, other) in [("W/\"a\"", "W/\"b\""), ("a", "b")] {
            assert_eq!(version(Some(one)), version(Some(one)));
            assert_ne!(version(Some(one)), version(Some(other)));
        }
        let millis = (DATE - 3600) * 1000 + 7;
        for timed in [format!("W/\"10-{millis}\""), format!("W/\"a-{millis:x}\"")] {
            assert_eq!(version(Some(&timed)), version(None), "{timed}");
        }
    }

    #[test]
    fn a_validator_belongs_to_its_url() {
        let of = |etag: &str, end: &str| {
            let validators = sent(&headers(Some(etag), None));
            let start = "http://h/latest".parse().unwrap();
            owner(&validators, &start, &end.parse().unwrap())
        };
        let nginx = "\"6ab13b80-1000\"";
        assert_eq!(of(nginx, "https://h/latest"), None);
        let one = of(nginx, "http://h/get?v=1&token=a&expires=1");
        assert!(one.is_some());
        assert_eq!(one, of(nginx, "http://h/get?token=b&v=1&expires=2"));
        for other in ["http://h/get?v=2", "http://h/got?v=1", "http://g/get?v=1"] {
            assert_ne!(one, of(nginx, other), "{other}");
        }
        assert_ne!(
            of(nginx, "http://h/get?v=%D6"),
            of(nginx, "http://h/get?v=%B9")
        );
        let s3 = "\"9e107d9d372bb6826bd81d3542a419d6-3\"";
        assert_eq!(of(s3, "http://store/object"), None);
    }
}
