//! Translates the URLs in a registry's response headers for a client of the mirror.
//!
//! The client resolves them against the mirror's address, and sends its credentials there. A URL that lost or changed
//! `ns` would take them to another upstream.

use std::sync::LazyLock;

use dfnode_node::source::in_ascii;
use hyper::header::{
    CONTENT_LOCATION, Entry, HeaderMap, HeaderValue, LINK, LOCATION, WWW_AUTHENTICATE,
};
use regex::Regex;
use url::{Url, form_urlencoded};

use crate::accept::mirror::{is_loopback, split};
use crate::origin::{Authority, Origin};

/// Each pattern captures the URLs in a header's value.
static WHOLE: LazyLock<Regex> = LazyLock::new(|| pattern("^(.*)$"));
static LINKS: LazyLock<Regex> = LazyLock::new(|| pattern(r#"<([^>]*)>|"(?:[^"\\]|\\.)*""#));
static REALMS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"(?i)(?:^|,)\s*bearer\s(?:[^"]|"[^"]*")*?\brealm\s*=\s*(?:"([^"]+)"|([^\s,"]+))"#)
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is constant")
}

/// Replaces each URL in `headers` with the result of `for_client`, whose second argument says whether the new URL may
/// lead through the proxy. Returns `None` if `for_client` does.
pub(super) fn rewrite(
    headers: &mut HeaderMap,
    for_client: impl Fn(&str, bool) -> Option<String>,
) -> Option<()> {
    for (name, urls) in [
        (LOCATION, &WHOLE),
        (CONTENT_LOCATION, &WHOLE),
        (LINK, &LINKS),
        (WWW_AUTHENTICATE, &REALMS),
    ] {
        // Clients replace the query of a token request, so `ns` could get lost.
        let may_use_mirror = name != WWW_AUTHENTICATE;
        if let Entry::Occupied(mut values) = headers.entry(name) {
            for value in values.iter_mut() {
                *value = rewrite_value(value, urls, |url| for_client(url, may_use_mirror))?;
            }
        }
    }
    Some(())
}

fn rewrite_value(
    value: &HeaderValue,
    urls: &Regex,
    for_client: impl Fn(&str) -> Option<String>,
) -> Option<HeaderValue> {
    let text = in_ascii(value);
    let (mut new, mut copied) = (String::new(), 0);
    for found in urls.captures_iter(&text) {
        if let Some(url) = found.iter().skip(1).flatten().next() {
            new.push_str(&text[copied..url.start()]);
            new.push_str(&for_client(url.as_str())?);
            copied = url.end();
        }
    }
    new.push_str(&text[copied..]);
    if new == text {
        return Some(value.clone());
    }
    new.try_into().ok()
}

/// One request to the mirror.
pub(crate) struct LinkRewriter {
    /// The URL that the registry is asked for.
    pub(crate) asked: Url,
    /// The beginning of its path that the client does not see. Without one, no URL leads through the mirror.
    pub(crate) prefix: Option<String>,
    /// The client's value of `ns`.
    pub(crate) namespace: Option<String>,
    /// The address by which the client knows the mirror.
    pub(crate) mirror: Option<Authority>,
}

impl LinkRewriter {
    /// For a response of another server than the registry.
    pub(crate) const fn absolute(asked: Url) -> Self {
        Self {
            asked,
            prefix: None,
            namespace: None,
            mirror: None,
        }
    }

    /// Rewrites the URLs in `headers`. Returns `None` if one is invalid or names the mirror itself.
    pub(crate) fn translate(&self, headers: &mut HeaderMap) -> Option<()> {
        rewrite(headers, |reference, may_use_mirror| {
            self.for_client(reference, may_use_mirror)
        })
    }

    /// Returns a reference that leads the client where `reference` leads a direct client.
    fn for_client(&self, reference: &str, may_use_mirror: bool) -> Option<String> {
        let target = self.asked.join(reference).ok()?;
        if Origin::of_url(&target).is_some_and(|origin| self.is_mirror(&origin.authority)) {
            return None;
        }
        let (scheme, _) = reference.split_once("://").unwrap_or_default();
        if scheme.eq_ignore_ascii_case(target.scheme()) {
            // A signature may cover the exact bytes.
            return Some(reference.to_owned());
        }
        let path = self
            .prefix
            .as_ref()
            .and_then(|prefix| target.path().strip_prefix(prefix));
        let path = path.unwrap_or_default();
        if !may_use_mirror || target.origin() != self.asked.origin() || !path.starts_with("/v2/") {
            return Some(target.into());
        }
        let (_, query) = split(target.query().unwrap_or_default());
        let query = form_urlencoded::Serializer::new(query)
            .extend_pairs(self.namespace.iter().map(|namespace| ("ns", namespace)))
            .finish();
        let separator = if query.is_empty() { "" } else { "?" };
        Some(format!("{path}{separator}{query}"))
    }

    fn is_mirror(&self, authority: &Authority) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| {
            let is_alias = is_loopback(mirror) && is_loopback(authority);
            mirror == authority || is_alias && mirror.port() == authority.port()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(namespace: Option<&str>, name: &'static str, value: &str) -> Option<String> {
        let links = LinkRewriter {
            asked: "https://r.example/v2/a/tags/list?n=1".parse().ok()?,
            prefix: Some(String::new()),
            namespace: namespace.map(str::to_owned),
            mirror: Authority::parse("127.0.0.1:65001", None),
        };
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().ok()?);
        links.translate(&mut headers)?;
        Some(in_ascii(&headers[name]))
    }

    #[test]
    fn every_location_keeps_its_registry() {
        for (location, expected) in [
            ("/v2/b?x=%2F", "/v2/b?x=%2F&ns=r.example"),
            ("../../b/c", "/v2/b/c?ns=r.example"),
            ("?n=2#ns", "/v2/a/tags/list?n=2&ns=r.example"),
            ("", "/v2/a/tags/list?n=1&ns=r.example"),
            ("/v2/b?ns=other&y", "/v2/b?y&ns=r.example"),
            ("/v2/b?u=http://x", "/v2/b?u=http://x&ns=r.example"),
            ("https:/v2/b", "/v2/b?ns=r.example"),
            ("//r.example/v2/b", "/v2/b?ns=r.example"),
            ("//cdn.example/v2/b", "https://cdn.example/v2/b"),
            ("/v2/../store", "https://r.example/store"),
            ("HTTP://c:80/./a?s='", "HTTP://c:80/./a?s='"),
        ] {
            let got = translated(Some("r.example"), "location", location);
            assert_eq!(got.as_deref(), Some(expected), "{location}");
        }
        let of_default = translated(None, "location", "/v2/b?ns=other");
        assert_eq!(of_default.as_deref(), Some("/v2/b"));
    }

    #[test]
    fn the_upstreams_prefix_stays_hidden() {
        let links = LinkRewriter {
            asked: "https://r.example/hub/v2/a/tags/list".parse().unwrap(),
            prefix: Some("/hub".to_owned()),
            namespace: None,
            mirror: None,
        };
        for (location, expected) in [("/hub/v2/b", "/v2/b"), ("/v2/b", "https://r.example/v2/b")] {
            assert_eq!(links.for_client(location, true).unwrap(), expected);
        }
    }

    #[test]
    fn urls_that_name_the_mirror_are_refused() {
        for (name, value) in [
            ("location", "http://127.0.0.1:65001/v2/b"),
            ("location", "//localhost:65001/v2/b?ns=other"),
            ("location", "//[/v2/b"),
            ("link", "<http://127.0.0.1:65001/v2/b>; rel=next"),
            (
                "www-authenticate",
                "Bearer realm=\"http://[::1]:65001/v2/\"",
            ),
        ] {
            assert_eq!(translated(Some("r.example"), name, value), None, "{value}");
        }
    }

    #[test]
    fn links_and_realms_keep_their_registry() {
        for (name, value, expected) in [
            (
                "link",
                r#"<?last=b>; title="<x>", </v2/c>; rel="next""#,
                r#"</v2/a/tags/list?last=b&ns=r>; title="<x>", </v2/c?ns=r>; rel="next""#,
            ),
            (
                "www-authenticate",
                r#"Basic realm="a", bearer scope="realm=x", Realm="/v2/token""#,
                r#"Basic realm="a", bearer scope="realm=x", Realm="https://r.example/v2/token""#,
            ),
            (
                "www-authenticate",
                r#"Bearer realm="https://auth.example",service="r""#,
                r#"Bearer realm="https://auth.example",service="r""#,
            ),
        ] {
            assert_eq!(
                translated(Some("r"), name, value).as_deref(),
                Some(expected)
            );
        }
    }
}
