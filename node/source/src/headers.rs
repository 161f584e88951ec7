//! Filters request headers and recognizes secrets among them.

use dfnode_tracker::SourceFailure;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use url::Url;

use super::failure::final_;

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
/// Substrings of header names that indicate a secret. Services use too many names for a full list. A false positive
/// costs a second read, whereas a false negative exposes the secret.
const SECRET_MARKS: &[&str] = &[
    "auth",
    "cookie",
    "token",
    "key",
    "secret",
    "session",
    "password",
    "signature",
];

/// Whether a request carries credentials.
pub fn is_credentialed(url: &Url, headers: &[(String, String)]) -> bool {
    has_user_info(url) || headers.iter().any(|(name, _)| is_secret(name))
}

pub(super) fn has_user_info(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_MARKS.iter().any(|mark| name.contains(mark))
}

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

/// Parses the caller's headers and drops those that callers cannot set.
pub(super) fn of_caller(headers: &[(String, String)]) -> Result<HeaderMap, SourceFailure> {
    check_header_count(headers).map_err(final_)?;
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let bad = || SourceFailure::Final {
            what: format!("`{name}` is not a valid request header"),
        };
        let parsed = HeaderName::from_bytes(name.trim().as_bytes()).map_err(|_| bad())?;
        let mut value = HeaderValue::from_str(value.trim()).map_err(|_| bad())?;
        if !RESERVED_HEADERS.contains(&parsed) {
            value.set_sensitive(is_secret(name));
            map.append(parsed, value);
        }
    }
    map.insert(
        header::ACCEPT_ENCODING,
        HeaderValue::from_static("identity"),
    );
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
    fn credentials_are_detected_in_headers_and_urls() {
        let plain = Url::parse("http://h/x").expect("a URL");
        let with_user = Url::parse("http://me@h/x").expect("a URL");
        assert!(is_credentialed(&with_user, &[]));
        for name in [
            "Authorization",
            "cookie",
            "PRIVATE-TOKEN",
            "X-Api-Key",
            "Proxy-Authorization",
        ] {
            assert!(is_credentialed(&plain, &headers(&[(name, "x")])), "{name}");
        }
        assert!(!is_credentialed(
            &plain,
            &headers(&[("Accept", "*/*"), ("User-Agent", "a"), ("Range", "b")])
        ));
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
    fn invalid_header_errors_omit_the_value() {
        let failure =
            of_caller(&headers(&[("Authorization", "secret\nvalue")])).expect_err("not valid");
        assert!(
            failure.to_string().contains("Authorization")
                && !failure.to_string().contains("secret")
        );
    }
}
