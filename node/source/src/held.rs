//! Determines which bytes of a resource a response contains.
//!
//! Status, `Content-Range`, framing and length are evaluated together (RFC 9110, §14 and §15.3.7; RFC 9112, §6.3),
//! because servers get each of them wrong. `rclone serve s3` and lakeFS answer a range request with status 200, the
//! range and a `Content-Range`. Others send `Content-Length` with chunked framing.

use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::response::head::{ContentRange, number};

/// The bytes in a response body, according to its head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Held {
    /// The whole resource.
    Whole {
        /// The announced length. If there is none and the body is not chunked, a broken connection looks like the end
        /// of the body.
        length: Option<u64>,
    },
    /// One range. It may differ from the requested range, and may cover the whole resource: see
    /// [`is_everything`](Self::is_everything).
    Part {
        /// Offset of the body's first byte in the resource.
        first: u64,
        /// Offset of its last byte.
        last: u64,
        /// The resource's length, if given.
        total: Option<u64>,
    },
    /// Nothing, because the resource is empty: status 416 with `Content-Range: bytes */0`.
    Empty,
    /// The head is ambiguous or inconsistent: a 206 without `Content-Range`, `multipart/byteranges`, or a
    /// `Content-Length` that differs from the range or from another `Content-Length`. Never treat the body as the whole
    /// file.
    Unclear,
    /// No content: a redirect, an error, a 304, or a 202, whose body only says that the file is not ready.
    Nothing,
}

impl Held {
    /// Whether the body is known to be the resource from its first byte to its last.
    pub const fn is_everything(&self) -> bool {
        match *self {
            Self::Whole { .. } | Self::Empty => true,
            Self::Part {
                first: 0,
                last,
                total: Some(total),
            } => last + 1 == total,
            Self::Part { .. } | Self::Unclear | Self::Nothing => false,
        }
    }

    /// Returns the resource's length, if given.
    pub const fn total(&self) -> Option<u64> {
        match *self {
            Self::Whole { length } => length,
            Self::Part { total, .. } => total,
            Self::Empty => Some(0),
            Self::Unclear | Self::Nothing => None,
        }
    }
}

/// Determines which bytes the response to a GET contains, with or without `Range`.
///
/// A `Content-Encoding` changes nothing: ranges and lengths count the encoded bytes, and these are the bytes that curl
/// stores.
pub fn held(status: StatusCode, headers: &HeaderMap) -> Held {
    let range = one_value(headers, &header::CONTENT_RANGE, ContentRange::parse);
    if status == StatusCode::RANGE_NOT_SATISFIABLE {
        let is_empty = matches!(
            range,
            SingletonHeader::Is(ContentRange { total: Some(0), .. })
        );
        return if is_empty { Held::Empty } else { Held::Nothing };
    }
    if !status.is_success() || status == StatusCode::ACCEPTED {
        return Held::Nothing;
    }
    if matches!(status, StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT) {
        return Held::Whole { length: Some(0) };
    }
    if is_transfer_coded(headers) {
        return Held::Unclear;
    }
    // Any transfer coding overrides `Content-Length`.
    let length = if headers.contains_key(header::TRANSFER_ENCODING) {
        SingletonHeader::Absent
    } else {
        one_value(headers, &header::CONTENT_LENGTH, number)
    };
    match (range, length) {
        (_, SingletonHeader::Unclear)
        | (SingletonHeader::Unclear | SingletonHeader::Is(ContentRange { span: None, .. }), _) => {
            Held::Unclear
        }
        (SingletonHeader::Absent, _) if status == StatusCode::PARTIAL_CONTENT => Held::Unclear,
        (SingletonHeader::Absent, SingletonHeader::Absent) => Held::Whole { length: None },
        (SingletonHeader::Absent, SingletonHeader::Is(length)) => Held::Whole {
            length: Some(length),
        },
        (
            SingletonHeader::Is(ContentRange {
                span: Some((first, last)),
                total,
            }),
            length,
        ) => match length {
            SingletonHeader::Is(length) if last - first != length.wrapping_sub(1) => Held::Unclear,
            SingletonHeader::Is(_) | SingletonHeader::Absent | SingletonHeader::Unclear => {
                Held::Part { first, last, total }
            }
        },
    }
}

/// Whether the body still has a coding of the connection, such as gzip. The client removes only the chunks.
pub(super) fn is_transfer_coded(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    values
        .flat_map(|value| value.to_str().unwrap_or("?").split(','))
        .any(|coding| {
            !matches!(
                coding.trim().to_ascii_lowercase().as_str(),
                "" | "chunked" | "identity"
            )
        })
}

/// A header that must have one value.
enum SingletonHeader<T> {
    Absent,
    Is(T),
    /// The header is invalid or has conflicting values.
    Unclear,
}

/// Parses a single-valued header. The same value may repeat, on one line or several (RFC 9112, §6.3).
fn one_value<T: PartialEq>(
    headers: &HeaderMap,
    name: &HeaderName,
    parse: impl Fn(&str) -> Option<T>,
) -> SingletonHeader<T> {
    let mut found = SingletonHeader::Absent;
    let values = headers.get_all(name).into_iter();
    for text in values.flat_map(|value: &HeaderValue| value.to_str().unwrap_or("?").split(',')) {
        let Some(value) = parse(text.trim()) else {
            return SingletonHeader::Unclear;
        };
        match &found {
            SingletonHeader::Is(known) if *known != value => return SingletonHeader::Unclear,
            SingletonHeader::Absent | SingletonHeader::Is(_) | SingletonHeader::Unclear => {
                found = SingletonHeader::Is(value);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of(status: u16, list: &[(&'static str, &str)]) -> Held {
        let mut headers = HeaderMap::new();
        for (name, value) in list {
            let value = value.parse().expect("a value");
            headers.append(HeaderName::from_static(name), value);
        }
        held(StatusCode::from_u16(status).expect("a status"), &headers)
    }

    const fn whole(length: Option<u64>) -> Held {
        Held::Whole { length }
    }

    const fn part(first: u64, last: u64, total: Option<u64>) -> Held {
        Held::Part { first, last, total }
    }

    #[test]
    fn content_range_overrides_the_status() {
        const RANGE: &str = "content-range";
        let (tenth, length) = ((RANGE, "bytes 0-9/100"), ("content-length", "10"));
        assert_eq!(of(206, &[tenth, length]), part(0, 9, Some(100)));
        assert_eq!(of(200, &[tenth, length]), part(0, 9, Some(100)));
        assert_eq!(of(200, &[tenth]), part(0, 9, Some(100)));
        assert_eq!(of(206, &[(RANGE, "bytes 5-9/*")]), part(5, 9, None));
        assert_eq!(of(206, &[tenth, tenth, length]), part(0, 9, Some(100)));
        assert_eq!(of(206, &[length]), Held::Unclear, "which part?");
        assert_eq!(of(206, &[(RANGE, "items 0-9/100"), length]), Held::Unclear);
        assert_eq!(of(200, &[(RANGE, "bytes */100"), length]), Held::Unclear);
        assert_eq!(of(206, &[tenth, (RANGE, "bytes 10-19/100")]), Held::Unclear);
    }

    #[test]
    fn contradicting_lengths_are_never_a_whole() {
        let (ten, tenth) = (("content-length", "10"), ("content-range", "bytes 0-9/100"));
        assert_eq!(of(200, &[("content-length", "100"), tenth]), Held::Unclear);
        assert_eq!(of(200, &[("content-length", "0"), tenth]), Held::Unclear);
        assert_eq!(of(200, &[ten, ("content-length", "11")]), Held::Unclear);
        assert_eq!(of(200, &[("content-length", "10, 11")]), Held::Unclear);
        assert_eq!(of(200, &[("content-length", "-10")]), Held::Unclear);
        assert_eq!(of(200, &[ten, ten]), whole(Some(10)));
        assert_eq!(of(200, &[("content-length", "10, 10")]), whole(Some(10)));
    }

    #[test]
    fn chunks_override_a_length() {
        let chunked = ("transfer-encoding", "chunked");
        let length = ("content-length", "7");
        assert_eq!(of(200, &[length, chunked]), whole(None));
        let range = ("content-range", "bytes 0-9/100");
        assert_eq!(of(206, &[length, chunked, range]), part(0, 9, Some(100)));
    }

    #[test]
    fn every_success_but_202_has_a_body_that_counts() {
        let length = ("content-length", "7");
        for status in [200, 201, 203, 299] {
            assert_eq!(of(status, &[length]), whole(Some(7)), "{status}");
        }
        assert_eq!(of(204, &[]), whole(Some(0)));
        assert_eq!(of(200, &[]), whole(None), "HTTP/1.0 ends by closing");
        for status in [202, 302, 304, 404, 412, 500] {
            assert_eq!(of(status, &[length]), Held::Nothing, "{status}");
        }
    }

    #[test]
    fn only_an_empty_resource_is_known_by_416() {
        assert_eq!(of(416, &[("content-range", "bytes */0")]), Held::Empty);
        assert_eq!(of(416, &[("content-range", "bytes */5")]), Held::Nothing);
        assert_eq!(of(416, &[("content-length", "0")]), Held::Nothing);
    }

    #[test]
    fn a_part_can_be_everything() {
        assert!(part(0, 9, Some(10)).is_everything());
        assert!(!part(0, 9, Some(11)).is_everything() && !part(0, 9, None).is_everything());
        assert!(!part(1, 9, Some(10)).is_everything() && !Held::Unclear.is_everything());
    }

    proptest! {
        #[test]
        fn a_part_lies_within_its_total(status in 200_u16..207, range in "bytes [0-9]{1,20}-[0-9]{1,20}/([0-9]{1,20}|\\*)", length in "[0-9]{1,20}") {
            let found = of(status, &[("content-range", &range), ("content-length", &length)]);
            if let Held::Part { first, last, total } = found {
                prop_assert!(first <= last && total.is_none_or(|total| last < total));
                prop_assert_eq!(u128::from(last - first) + 1, length.parse::<u128>().expect("digits"));
            }
            let _ = found.is_everything();
        }
    }
}
