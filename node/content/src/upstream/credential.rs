//! Client credentials in request headers.

use dfnode_node::get::HeaderRole;
use hyper::header::{
    ACCEPT, ACCEPT_LANGUAGE, AUTHORIZATION, COOKIE, HeaderMap, HeaderName, USER_AGENT,
};

/// The usual credential headers.
const CREDENTIAL_HEADERS: &[HeaderName] = &[AUTHORIZATION, COOKIE];

/// Headers that mark a request as made on behalf of a third party.
const FORWARDING_HEADERS: &[&str] = &["forwarded", "x-forwarded-for"];

/// The platform of a container engine. Like `User-Agent` it selects no content, but a registry may count pulls by it.
const PLATFORM_HEADER: &str = "x-meta-source-client";

/// A keyed hash of a client's credentials. The key is per process, so the hash is useless elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CredentialFingerprint([u8; 32]);

impl CredentialFingerprint {
    /// Hashes the headers that may identify the client.
    pub fn of(headers: &HeaderMap, key: &[u8; 32]) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(key);
        let mut names: Vec<_> = headers.keys().filter(|name| may_identify(name)).collect();
        names.sort_unstable_by_key(|name| name.as_str());
        for name in names {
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

/// Whether the upstream may tell clients apart by this header. That holds for every unknown one.
pub fn may_identify(name: &HeaderName) -> bool {
    HeaderRole::of(name.as_str()) == HeaderRole::Credential
        || FORWARDING_HEADERS.contains(&name.as_str())
}

/// Whether the proxy understands every header.
///
/// An unknown header could make the upstream respond with other content for a URL.
pub fn is_plain(headers: &HeaderMap) -> bool {
    let mut names = headers.keys();
    names.all(|name| CREDENTIAL_HEADERS.contains(name) || !may_identify(name))
}

/// A hash of the unknown headers that is equal on all hosts, or nothing if there are none. A gateway may choose the
/// registry by them, so they are part of the authority.
pub fn route_of(headers: &HeaderMap) -> String {
    let mut unknown = headers.clone();
    for name in CREDENTIAL_HEADERS {
        unknown.remove(name);
    }
    unknown.remove("x-forwarded-for");
    if !unknown.keys().any(may_identify) {
        return String::new();
    }
    let key = blake3::derive_key("dfnode 1 unknown headers", &[]);
    format!(
        "#{}",
        hex::encode(CredentialFingerprint::of(&unknown, &key).0)
    )
}

/// Removes the headers that [may identify](may_identify) a client, and returns whether there were any.
pub fn remove_login(headers: &mut HeaderMap) -> bool {
    let names = headers.keys().filter(|name| may_identify(name));
    let names: Vec<_> = names.cloned().collect();
    for name in &names {
        headers.remove(name);
    }
    !names.is_empty()
}

/// Returns the headers that the node may send on this client's behalf.
pub fn for_source(headers: &HeaderMap) -> Vec<(String, String)> {
    let is_kept = |name: &&HeaderName| {
        [ACCEPT, ACCEPT_LANGUAGE, USER_AGENT].contains(name)
            || name.as_str() == PLATFORM_HEADER
            || may_identify(name)
    };
    let kept = headers.keys().filter(is_kept);
    kept.flat_map(|name| headers.get_all(name).iter().map(move |value| (name, value)))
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
    fn only_identifying_headers_affect_the_hash() {
        let of = |list: &[(&'static str, &str)]| CredentialFingerprint::of(&headers(list), KEY);
        assert_eq!(
            of(&[("user-agent", "a")]),
            of(&[("user-agent", "b"), ("range", "bytes=1-")])
        );
        assert_ne!(of(&[("authorization", "a")]), of(&[("authorization", "b")]));
        assert_ne!(of(&[("authorization", "a")]), of(&[("cookie", "a")]));
        assert_ne!(of(&[("authorization", "a")]), of(&[]));
        assert_ne!(of(&[("x-tenant", "a")]), of(&[("x-tenant", "b")]));
    }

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
