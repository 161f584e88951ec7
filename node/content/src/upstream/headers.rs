//! Reads and changes the heads of requests and responses.

use dfnode_http::copy;
use dfnode_http::origin::Origin;
use hyper::Request;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use url::Url;

/// Hop-by-hop headers.
const HOP_BY_HOP: &[HeaderName] = &[
    CONNECTION,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];
/// Hop-by-hop headers for which hyper has no constant.
const HOP_BY_HOP_NAMES: &[&str] = &["keep-alive", "proxy-connection"];

/// Copies a request's head, for use after its body has been moved.
pub fn head<B>(request: &Request<B>) -> Request<()> {
    copy(request).map(drop)
}

/// Returns the URL for the node to download, or `None` if a `Url` cannot represent the request exactly.
pub fn url_of<B>(origin: &Origin, request: &Request<B>) -> Option<Url> {
    let path = request.uri().path_and_query()?;
    let mut url = origin.url(path.as_str())?;
    // `Url` resolves `..` and re-encodes some characters, which could select another resource upstream.
    if (url.path(), url.query()) != (path.path(), path.query()) {
        return None;
    }
    if url.port() == Some(origin.scheme.port()) {
        // This fails only for URLs that cannot have a port.
        let _ = url.set_port(None);
    }
    Some(url)
}

/// Sets a header to a value that dfnode has formatted.
pub fn set(headers: &mut HeaderMap, name: HeaderName, value: String) {
    if let Ok(value) = HeaderValue::try_from(value) {
        headers.insert(name, value);
    }
}

/// Removes hop-by-hop headers.
pub fn strip(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        // Chunked framing overrides `Content-Length` (RFC 9112, section 6.3).
        headers.remove(CONTENT_LENGTH);
    }
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named.iter().chain(HOP_BY_HOP) {
        headers.remove(name);
    }
    for name in HOP_BY_HOP_NAMES {
        headers.remove(*name);
    }
}

/// Whether the list in the header `name` has `word`, in any case.
pub fn has_word(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter();
    values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|found| found.trim().eq_ignore_ascii_case(word))
}

/// Moves the host of an HTTP/2 request into a header, and joins its cookies (RFC 9113, section 8.2.3).
pub(super) fn as_http1(head: &mut Parts) {
    if let Some(Ok(host)) = head.uri.authority().map(|host| host.as_str().parse()) {
        head.headers.entry(HOST).or_insert(host);
    }
    let cookies = head.headers.get_all(COOKIE).iter();
    let cookies: Vec<&[u8]> = cookies.map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        head.headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, X-Mine"),
            ("x-mine", "1"),
            ("proxy-authorization", "Basic eA=="),
            ("proxy-connection", "keep-alive"),
            ("authorization", "Bearer x"),
            ("content-length", "3"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        strip(&mut headers);
        let mut left: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        left.sort_unstable();
        assert_eq!(left, ["authorization", "content-length"]);
    }

    #[test]
    fn a_length_beside_chunks_does_not_count() {
        let mut headers = HeaderMap::new();
        headers.insert("transfer-encoding", HeaderValue::from_static("chunked"));
        headers.insert("content-length", HeaderValue::from_static("3"));
        strip(&mut headers);
        assert!(headers.is_empty());
    }

    #[test]
    fn paths_changed_by_normalization_are_not_shared() {
        let origin = Url::parse("https://a.example").unwrap();
        let origin = Origin::of_url(&origin).unwrap();
        let of = |path: &str| {
            let mut request = Request::new(());
            *request.uri_mut() = path.parse().unwrap();
            url_of(&origin, &request).map(String::from)
        };
        assert_eq!(
            of("/a%20b/c.bin?x=1&y=%2F").as_deref(),
            Some("https://a.example/a%20b/c.bin?x=1&y=%2F")
        );
        for path in ["/a/../b", "/a/%2e%2E/b", "/a/./b", "/a/..", "/a?x='y'"] {
            assert_eq!(of(path), None, "{path}");
        }
    }
}
