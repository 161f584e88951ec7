//! Relays requests and responses unchanged, streaming both ways without caching.

use hyper::body::Body as _;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::body::{self, Body};
use crate::bypass::Bypass;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::{expect, tunnel};
use crate::shared::ProxyContext;
use crate::upstream::UpstreamError;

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

/// Relays a request to `origin` and returns the response, with `why` among its extensions.
pub(crate) async fn relay(
    shared: &ProxyContext,
    origin: &Origin,
    mut request: Request<Body>,
    why: Bypass,
) -> Response<Body> {
    shared.bypasses.add(&origin.authority, why);
    let upgrade = protocol(request.headers());
    let client = match &upgrade {
        None => None,
        Some(_) => match shared.try_permit() {
            Some(permit) => Some((hyper::upgrade::on(&mut request), permit)),
            None => return error_response::too_many_connections(),
        },
    };
    let answered = send(shared, origin, expect::hold_body(request), upgrade).await;
    let mut answer = respond(shared, answered, client);
    answer.extensions_mut().insert(why);
    answer
}

/// Counts a request that its upstream did not answer, and tells the client.
pub(crate) fn failure(shared: &ProxyContext, error: &UpstreamError) -> Response<Body> {
    if error.is_forbidden() {
        return error_response::forbidden(error);
    }
    shared.stats.failures.add(1);
    if error.is_untrusted() {
        return error_response::left_to_the_client(&error.to_string());
    }
    error_response::unreachable(&error.to_string())
}

/// Forwards a request without its hop-by-hop headers and returns the response unchanged.
pub(crate) async fn send(
    shared: &ProxyContext,
    origin: &Origin,
    request: Request<Body>,
    upgrade: Option<HeaderValue>,
) -> Result<Response<Body>, UpstreamError> {
    let (mut parts, request_body) = request.into_parts();
    if parts.version == Version::HTTP_2 {
        as_http1(&mut parts);
    }
    let takes_trailers = has_word(&parts.headers, &TE, "trailers");
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = origin.uri(path);
    parts.uri = uri.ok_or_else(|| UpstreamError::Broken("the path is invalid".to_owned()))?;
    parts.version = Version::HTTP_11;
    strip(&mut parts.headers);
    if !request_body.is_end_stream() && !parts.headers.contains_key(CONTENT_LENGTH) {
        // hyper would drop such a body of a GET.
        let chunked = HeaderValue::from_static("chunked");
        parts.headers.insert(TRANSFER_ENCODING, chunked);
    }
    if takes_trailers {
        let trailers = HeaderValue::from_static("trailers");
        parts.headers.insert(TE, trailers);
    }
    if let Some(protocol) = upgrade {
        parts.headers.insert(UPGRADE, protocol);
        parts
            .headers
            .insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    let request = Request::from_parts(parts, request_body);
    let answer = shared.upstream.send(request).await.inspect_err(|error| {
        if error.is_untrusted() {
            shared
                .bypasses
                .add(&origin.authority, Bypass::UntrustedHost);
        }
    })?;
    shared.tokens.learn(&shared.hosts, origin, answer.headers());
    Ok(answer.map(body::incoming))
}

/// Moves the host of an HTTP/2 request into a header, and joins its cookies (RFC 9113, section 8.2.3).
fn as_http1(head: &mut Parts) {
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

/// Sends a request on a client's behalf, with a timeout because other clients may be waiting for the result.
pub(crate) async fn send_in_time(
    shared: &ProxyContext,
    origin: &Origin,
    mut question: Request<Body>,
) -> Result<Response<Body>, UpstreamError> {
    let routes = shared.node.routes();
    routes.bypass_cache(origin, question.headers_mut());
    let asked = timeout(
        shared.timeouts.response,
        send(shared, origin, question, None),
    );
    asked
        .await
        .unwrap_or_else(|_| Err(UpstreamError::Silent(origin.authority.to_string())))
}

/// Prepares the response for the client. For an upgrade, `client` holds the connection and a permit for the tunnel,
/// because the connection's own permit is released with the request.
pub(crate) fn respond(
    shared: &ProxyContext,
    answered: Result<Response<Body>, UpstreamError>,
    client: Option<(OnUpgrade, OwnedSemaphorePermit)>,
) -> Response<Body> {
    let mut answer = match answered {
        Ok(answer) => answer,
        Err(error) => return failure(shared, &error),
    };
    let protocol = answer.headers().get(UPGRADE).cloned();
    strip(answer.headers_mut());
    if let (StatusCode::SWITCHING_PROTOCOLS, Some((client, permit))) = (answer.status(), client) {
        let there = hyper::upgrade::on(&mut answer);
        let closing = shared.drain.closing.clone();
        shared.spawn(async move {
            if let Ok(there) = there.await {
                tunnel::join(client, TokioIo::new(there), closing).await;
            }
            drop(permit);
        });
        let headers = answer.headers_mut();
        headers.extend(protocol.map(|protocol| (UPGRADE, protocol)));
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    // The client's HTTP version is independent of the upstream's.
    *answer.version_mut() = Version::HTTP_11;
    answer
}

/// Removes hop-by-hop headers.
pub(crate) fn strip(headers: &mut HeaderMap) {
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

/// Returns the protocol that the client wants to upgrade to, if any.
pub(crate) fn protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let asks = has_word(headers, &CONNECTION, "upgrade");
    headers.get(UPGRADE).filter(|_| asks).cloned()
}

/// Whether the list in the header `name` has `word`, in any case.
pub(crate) fn has_word(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter();
    values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|found| found.trim().eq_ignore_ascii_case(word))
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
}
