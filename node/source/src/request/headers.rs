//! Filters request headers.

use dfnode_tracker::SourceFailure;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::header_role::HeaderRole;
use crate::response::failure::final_;

/// Maximum number of headers in a request. It is well below the capacity of a [`HeaderMap`].
const MAX_HEADERS: usize = 10_000;

/// Headers that callers cannot set, because the URL, the connection or the read strategy determines them.
const RESERVED_HEADERS: &[HeaderName] = &[
    header::HOST,
    header::CONNECTION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::CONTENT_LENGTH,
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
    header::ACCEPT_ENCODING,
];

/// Checks the number of a request's headers.
///
/// # Errors
/// With a message for the user, if there are too many.
pub fn check_header_count(headers: &[(String, String)]) -> Result<(), String> {
    let count = headers.len();
    if count > MAX_HEADERS {
        return Err(format!(
            "too many request headers: {count}; send at most {MAX_HEADERS}"
        ));
    }
    Ok(())
}

/// Reserved headers that a caller's signature may cover. No value of theirs that a store accepts selects other bytes.
const KEPT_IF_SIGNED: &[HeaderName] = &[
    header::ACCEPT_ENCODING,
    header::CONTENT_LENGTH,
    header::IF_MATCH,
];

/// Whether `authorization` is a signature of S3's kind that covers the header `name`.
pub fn is_signed(authorization: &str, name: &str) -> bool {
    let mut fields = authorization.split([' ', ',']);
    let names = fields.find_map(|field| field.strip_prefix("SignedHeaders="));
    names.is_some_and(|names| names.split(';').any(|it| it.eq_ignore_ascii_case(name)))
}

/// Parses the caller's headers and drops those that callers cannot set.
pub(crate) fn of_caller(headers: &[(String, String)]) -> Result<HeaderMap, SourceFailure> {
    check_header_count(headers).map_err(final_)?;
    let is_authorization = |(name, _): &&(String, _)| name.eq_ignore_ascii_case("authorization");
    let signature = headers.iter().find(is_authorization);
    let must_stay = |name: &HeaderName, value: &HeaderValue| {
        KEPT_IF_SIGNED.contains(name)
            && (name != header::CONTENT_LENGTH || value == "0")
            && signature.is_some_and(|(_, text)| is_signed(text, name.as_str()))
    };
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let bad = || SourceFailure::Final {
            what: format!("`{name}` is not a valid request header"),
        };
        let parsed = HeaderName::from_bytes(name.trim().as_bytes()).map_err(|_| bad())?;
        let mut value = HeaderValue::from_str(value.trim()).map_err(|_| bad())?;
        if !RESERVED_HEADERS.contains(&parsed) || must_stay(&parsed, &value) {
            value.set_sensitive(HeaderRole::of(name) == HeaderRole::Credential);
            map.append(parsed, value);
        }
    }
    let identity = HeaderValue::from_static("identity");
    map.entry(header::ACCEPT_ENCODING).or_insert(identity);
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn reserved_headers_are_dropped() {
        let list = headers(&[("X-Customer", "me"), ("Host", "a"), ("Range", "no")]);
        let map = of_caller(&list).expect("valid");
        let mut left: Vec<&str> = map.keys().map(HeaderName::as_str).collect();
        left.sort_unstable();
        assert_eq!(left, ["accept-encoding", "x-customer"]);
    }

    #[test]
    fn signed_headers_keep_their_values() {
        let signature =
            "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=accept-encoding;range,Signature=1";
        let list = [
            ("Authorization", signature),
            ("Accept-Encoding", "gzip"),
            ("If-Match", "x"),
            ("Range", "bytes=1-"),
        ];
        let map = of_caller(&headers(&list)).expect("valid");
        assert_eq!(map[header::ACCEPT_ENCODING], "gzip");
        assert_eq!(map.len(), 2);
    }

    #[test]
    fn invalid_header_errors_omit_the_value() {
        let failure =
            of_caller(&headers(&[("Authorization", "secret\nvalue")])).expect_err("not valid");
        assert!(
            failure.to_string().contains("Authorization")
                && !failure.to_string().contains("secret")
        );
    }
}
