//! Extracts a resource's metadata from response headers.

use std::time::Duration;

use dfnode_tracker::{Freshness, Meta, SourceHead, VersionId};
use hyper::header::{self, AsHeaderName, HeaderMap};

use super::{checksums, validators};
use crate::HeaderRole;
use crate::held::Held;

/// A `Content-Range` of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ContentRange {
    /// First and last byte; `None` for an unsatisfiable range.
    pub(crate) span: Option<(u64, u64)>,
    /// The resource's length, if given.
    pub(crate) total: Option<u64>,
}

impl ContentRange {
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(text(headers, header::CONTENT_RANGE)?)
    }

    pub(crate) fn parse(value: &str) -> Option<Self> {
        let (unit, range) = value.trim().split_at_checked("bytes".len())?;
        if !unit.eq_ignore_ascii_case("bytes") {
            return None;
        }
        let (span, total) = range.trim_start().split_once('/')?;
        let total = match total.trim() {
            "*" => None,
            total => Some(number(total)?),
        };
        let span = match span.trim() {
            "*" => None,
            span => {
                let (first, last) = span.split_once('-')?;
                Some((number(first)?, number(last)?))
            }
        };
        let is_sound = span
            .is_none_or(|(first, last)| first <= last && total.is_none_or(|total| last < total));
        is_sound.then_some(Self { span, total })
    }
}

/// Parses a byte count, accepting only digits.
pub(crate) fn number(text: &str) -> Option<u64> {
    let text = text.trim();
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

/// Parses the head of a response whose body contains `held`.
pub(crate) fn read(held: Held, headers: &HeaderMap, credentialed: bool) -> SourceHead {
    let digest = checksums::version_digest(headers);
    SourceHead {
        length: held.total(),
        validators: validators::strong(headers),
        ranges: matches!(held, Held::Part { .. } | Held::Empty),
        checksum: digest
            .is_none()
            .then(|| checksums::of_whole(headers, held))
            .flatten(),
        authority: validators::weak_tag(headers).filter(|_| digest.is_none()),
        digest,
        public: !credentialed && !is_for_one_user(headers),
        freshness: freshness(headers),
    }
}

/// Applies the headers of a redirect that led to `head`. The strictest hop counts.
pub(crate) fn restrict(head: &mut SourceHead, redirect: &HeaderMap) {
    let rest = |told: Freshness| {
        let lifetime = told.lifetime.unwrap_or(Duration::MAX);
        lifetime.saturating_sub(told.age)
    };
    let told = freshness(redirect);
    if told.lifetime.is_some() && rest(told) < rest(head.freshness) {
        head.freshness = told;
    }
    head.public &= !is_private(redirect);
}

/// Computes how long a response may be used without revalidation (RFC 9111, §4.2 and §5.2.2).
pub(crate) fn freshness(headers: &HeaderMap) -> Freshness {
    let seconds = |text: &str| {
        text.trim()
            .trim_matches('"')
            .parse()
            .ok()
            .map(Duration::from_secs)
    };
    let age = text(headers, header::AGE).and_then(seconds);
    let directives = headers.get_all(header::CACHE_CONTROL).into_iter();
    let directives: Vec<String> = directives
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .map(|directive| directive.trim().to_ascii_lowercase())
        .collect();
    let value = |name: &str| {
        let mut found = directives
            .iter()
            .filter_map(|one| one.strip_prefix(name)?.strip_prefix('='));
        found.find_map(seconds)
    };
    let is_said = |name: &str| {
        directives
            .iter()
            .any(|one| one == name || one.starts_with(&format!("{name}=")))
    };
    let matches_no_request = lists(headers, header::VARY, &["*"]);
    let lifetime = if is_said("no-cache") || is_said("no-store") || matches_no_request {
        Some(Duration::ZERO)
    } else {
        // dfnode is a shared cache, so `s-maxage` takes precedence.
        value("s-maxage")
            .or_else(|| value("max-age"))
            .or_else(|| expires(headers))
    };
    Freshness {
        age: age.unwrap_or_default(),
        lifetime,
    }
}

/// Returns the time from `Date` to `Expires`. An invalid `Expires` means already expired.
fn expires(headers: &HeaderMap) -> Option<Duration> {
    let expires = text(headers, header::EXPIRES)?;
    let date = |text: &str| httpdate::parse_http_date(text.trim()).ok();
    let Some(expires) = date(expires) else {
        return Some(Duration::ZERO);
    };
    let sent = text(headers, header::DATE).and_then(date)?;
    Some(expires.duration_since(sent).unwrap_or_default())
}

/// Returns the version id that nodes derive from these response headers.
pub fn named_version(headers: &HeaderMap) -> Option<VersionId> {
    read(Held::Unclear, headers, true).named()
}

/// Like [`named_version`], but also derives the id from a `Last-Modified` that is old enough and the content's `length`.
///
/// A date does not tell per-user contents apart, so this is only for requests without credentials.
pub fn validated_version(headers: &HeaderMap, length: u64) -> Option<VersionId> {
    let head = SourceHead {
        length: Some(length),
        ..read(Held::Unclear, headers, true)
    };
    let meta = Meta::of(&head, [0; 32])?;
    // A checksum may differ under the same date, and only a validation compares it.
    (!meta.single && meta.digest.is_none()).then_some(meta.version)
}

/// Whether the response says that it is for one user.
fn is_private(headers: &HeaderMap) -> bool {
    lists(headers, header::CACHE_CONTROL, &["private"])
        || lists(headers, header::VARY, &["authorization", "cookie", "*"])
}

/// Whether another user may get other bytes under the same date. Pages behind a session often say only `no-store`.
pub fn is_for_one_user(headers: &HeaderMap) -> bool {
    is_private(headers) || lists(headers, header::CACHE_CONTROL, &["no-store"])
}

/// Whether the list in the header `name` has one of `words`.
fn lists(headers: &HeaderMap, name: header::HeaderName, words: &[&str]) -> bool {
    let values = headers.get_all(name).into_iter();
    values
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .any(|part| {
            let part = part.split('=').next().unwrap_or_default().trim();
            words.iter().any(|word| part.eq_ignore_ascii_case(word))
        })
}

/// Whether the response varies on a header that the caller supplied, other than standard credentials and headers that
/// already distinguish tasks.
pub fn varies(answer: &HeaderMap, own: &[(String, String)]) -> bool {
    let values = answer.get_all(header::VARY).into_iter();
    let named = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    let mut varies_on = named.map(str::trim).filter(|name| {
        let is_proof = ["authorization", "cookie", "proxy-authorization"]
            .iter()
            .any(|proof| name.eq_ignore_ascii_case(proof));
        HeaderRole::may_choose(name) || HeaderRole::of(name) == HeaderRole::Credential && !is_proof
    });
    varies_on.any(|name| {
        own.iter()
            .any(|(own, _)| own.trim().eq_ignore_ascii_case(name))
    })
}

pub(crate) fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        list.iter()
            .map(|(name, value)| {
                (
                    header::HeaderName::from_static(name),
                    value.parse().expect("valid"),
                )
            })
            .collect()
    }

    #[test]
    fn content_ranges_are_parsed_or_rejected() {
        let whole = |first, last, total| {
            Some(ContentRange {
                span: Some((first, last)),
                total,
            })
        };
        assert_eq!(ContentRange::parse("bytes 0-9/10"), whole(0, 9, Some(10)));
        assert_eq!(ContentRange::parse("Bytes 5 - 9 / *"), whole(5, 9, None));
        assert_eq!(
            ContentRange::parse("bytes */0"),
            Some(ContentRange {
                span: None,
                total: Some(0)
            })
        );
        for nonsense in [
            "bytes 0-10/10",
            "bytes 9-5/20",
            "items 0-1/2",
            "bytes 0-/3",
            "bytes 1/3",
            "bytes +0-+1/2",
            "byte",
            "",
        ] {
            assert_eq!(ContentRange::parse(nonsense), None, "{nonsense}");
        }
    }

    #[test]
    fn the_strictest_hop_counts() {
        let file = headers(&[("cache-control", "max-age=100"), ("age", "70")]);
        let after = |redirect: &[(&'static str, &str)]| {
            let mut head = read(Held::Unclear, &file, false);
            restrict(&mut head, &headers(redirect));
            (
                head.freshness.lifetime.map(|lifetime| lifetime.as_secs()),
                head.public,
            )
        };
        assert_eq!(after(&[]), (Some(100), true));
        assert_eq!(after(&[("cache-control", "max-age=40")]), (Some(100), true));
        assert_eq!(after(&[("cache-control", "max-age=20")]), (Some(20), true));
        assert_eq!(after(&[("cache-control", "no-store")]), (Some(0), true));
        assert_eq!(after(&[("vary", "Cookie")]), (Some(100), false));
    }

    #[test]
    fn private_responses_are_not_public() {
        let public =
            |list: &[(&'static str, &str)]| read(Held::Unclear, &headers(list), false).public;
        assert!(public(&[
            ("cache-control", "max-age=5, public"),
            ("vary", "Accept-Encoding")
        ]));
        assert!(!public(&[("cache-control", "max-age=5, Private")]));
        assert!(!public(&[("cache-control", "private=\"x\"")]));
        assert!(!public(&[("vary", "Accept, Cookie")]));
        assert!(!read(Held::Unclear, &HeaderMap::new(), true).public);
    }

    #[test]
    fn vary_on_caller_headers_is_detected() {
        let own = ["User-Agent", "X-Device", "Authorization", "X-Request-Id"]
            .map(|name| (name.to_owned(), "x".to_owned()));
        let of = |vary: &str| varies(&headers(&[("vary", vary)]), &own);
        for vary in [
            "User-Agent",
            "accept-encoding, user-agent",
            "x-device",
            "X-Request-Id",
        ] {
            assert!(of(vary), "{vary}");
            assert!(!varies(&headers(&[("vary", vary)]), &[]), "{vary}");
        }
        for vary in ["Accept-Encoding", "Authorization", "Origin", "*"] {
            assert!(!of(vary), "{vary}");
        }
    }

    #[test]
    fn freshness_follows_the_cache_headers() {
        let of = |list: &[(&'static str, &str)]| {
            let told = freshness(&headers(list));
            (
                told.age.as_secs(),
                told.lifetime.map(|lifetime| lifetime.as_secs()),
            )
        };
        assert_eq!(of(&[]), (0, None));
        assert_eq!(of(&[("vary", "*")]), (0, Some(0)));
        assert_eq!(
            of(&[("cache-control", "public, Max-Age=60"), ("age", "20")]),
            (20, Some(60))
        );
        assert_eq!(
            of(&[("cache-control", "max-age=60, s-maxage=\"5\"")]),
            (0, Some(5))
        );
        assert_eq!(
            of(&[
                ("cache-control", "max-age=60"),
                ("cache-control", "no-cache")
            ]),
            (0, Some(0))
        );
        let date = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(
            of(&[date, ("expires", "Sun, 06 Nov 1994 08:50:37 GMT")]),
            (0, Some(60))
        );
        assert_eq!(of(&[date, ("expires", "0")]), (0, Some(0)));
    }

    proptest! {
        #[test]
        fn no_header_panics(value in "[ -~]{0,80}") {
            let _ = ContentRange::parse(&value);
            let map = headers(&[("etag", &value), ("last-modified", &value), ("date", &value), ("repr-digest", &value)]);
            let _ = read(Held::Unclear, &map, false);
        }
    }
}
