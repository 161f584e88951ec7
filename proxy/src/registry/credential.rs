//! Client credentials in request headers.

use dfnode_node::get::HeaderRole;
use hyper::header::{
    ACCEPT, ACCEPT_LANGUAGE, AUTHORIZATION, COOKIE, HeaderMap, HeaderName, USER_AGENT,
};

/// Credential headers, which the node forwards.
const CREDENTIAL_HEADERS: &[HeaderName] = &[AUTHORIZATION, COOKIE];

/// Headers that mark a request as made on behalf of a third party. The node does not forward them.
const FORWARDING_HEADERS: &[&str] = &["forwarded", "x-forwarded-for"];

/// A keyed hash of a client's credentials. The key is per process, so the hash is useless elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Credential([u8; 32]);

impl Credential {
    /// Hashes the credential headers.
    pub(crate) fn of(headers: &HeaderMap, key: &[u8; 32]) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(key);
        for name in CREDENTIAL_HEADERS {
            for value in headers.get_all(name) {
                for field in [name.as_str().as_bytes(), value.as_bytes()] {
                    hasher.update(&(field.len() as u64).to_le_bytes());
                    hasher.update(field);
                }
            }
        }
        Self(*hasher.finalize().as_bytes())
    }

    pub(crate) const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// Whether the proxy understands every header.
///
/// An unknown header could make the upstream respond for a different resource or user. Such a request is relayed, and
/// its response authorizes nothing.
pub(crate) fn is_plain(headers: &HeaderMap) -> bool {
    headers.keys().all(|name| {
        let is_harmless = HeaderRole::of(name.as_str()) != HeaderRole::Credential;
        CREDENTIAL_HEADERS.contains(name)
            || (is_harmless && !FORWARDING_HEADERS.contains(&name.as_str()))
    })
}

/// Returns the headers that the node may send on this client's behalf.
pub(crate) fn for_source(headers: &HeaderMap) -> Vec<(String, String)> {
    let kept = [ACCEPT, ACCEPT_LANGUAGE, AUTHORIZATION, COOKIE, USER_AGENT];
    kept.iter()
        .flat_map(|name| headers.get_all(name).iter().map(move |value| (name, value)))
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8; 32] = &[3; 32];

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        list.iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_credential_headers_affect_the_hash() {
        let of = |list: &[(&'static str, &str)]| Credential::of(&headers(list), KEY);
        assert_eq!(
            of(&[("user-agent", "a")]),
            of(&[("user-agent", "b"), ("range", "bytes=1-")])
        );
        assert_ne!(of(&[("authorization", "a")]), of(&[("authorization", "b")]));
        assert_ne!(of(&[("authorization", "a")]), of(&[("cookie", "a")]));
        assert_ne!(of(&[("authorization", "a")]), of(&[]));
    }

    /// Such a request is relayed, so its response authorizes no cached blob.
    #[test]
    fn an_unknown_header_is_not_plain() {
        assert!(is_plain(&headers(&[
            ("authorization", "a"),
            ("accept", "b"),
            ("range", "c"),
            ("baggage", "trigger=api"),
            ("x-amzn-trace-id", "d"),
        ])));
        for name in [
            "x-original-url",
            "x-forwarded-host",
            "x-forwarded-for",
            "if-none-match",
            "if-range",
            "x-a",
        ] {
            assert!(!is_plain(&headers(&[(name, "1")])), "{name}");
        }
    }
}
