//! Relays requests and responses unchanged, streaming both ways without caching.
//!
//! Client and server see the same as they would without the proxy, including trailers, `Expect`, and a refusal that
//! comes before the end of the request's body. These are the exceptions:
//!
//! - Some headers belong to a single connection, and are not passed on. They are `Connection` and the headers that it
//!   names, `Keep-Alive`, `Proxy-Authorization`, `Proxy-Connection`, `TE` and `Transfer-Encoding`.
//! - The proxy may add `Via` and a missing `Date`, and may join several cookie headers into one.
//! - Requests for paths below `/v2/`, and requests for tokens, reach the server as HTTP/1.1.
//! - The proxy drops informational responses other than 100 and 101.
//! - If a response without a length breaks off, a client that speaks HTTP/1.0 sees an ordinary end of the connection,
//!   and cannot tell that bytes are missing.
//! - A client that closes its sending side gets a response only in the cases that `accept::half_close` names.

use std::sync::Arc;

use dfnode_content::upstream::{UpstreamError, has_word, strip};
use dfnode_http::{Body, classify};
use hyper::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::sync::OwnedSemaphorePermit;

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::{expect_continue, tunnel};

/// Relays a request to `origin` and returns the response, with `why` among its extensions.
pub(crate) async fn relay(
    shared: &ProxyContext,
    origin: &Origin,
    mut request: Request<Body>,
    why: Bypass,
) -> Response<Body> {
    shared.bypasses.count(why);
    let upgrade = protocol(request.headers());
    let client = match &upgrade {
        None => None,
        Some(_) => match shared.try_permit() {
            Some(permit) => Some((hyper::upgrade::on(&mut request), permit)),
            None => return error_response::too_many_connections(),
        },
    };
    let answered = shared
        .client
        .send(origin, expect_continue::hold_body(request), upgrade)
        .await;
    let mut answer = respond(shared, answered, client);
    // An error has no content that could have been shared.
    let class = classify(answer.status(), answer.headers());
    if !class.is_outage() && !class.is_refusal() {
        shared
            .bypasses
            .add_loss(&shared.client.hosts.public_name(&origin.authority), why);
    }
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
        let drain = Arc::clone(&shared.drain);
        shared.spawn(async move {
            if let Ok(there) = there.await {
                tunnel::join(client, TokioIo::new(there), drain).await;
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

/// Returns the protocol that the client wants to upgrade to, if any.
pub(crate) fn protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let asks = has_word(headers, &CONNECTION, "upgrade");
    headers.get(UPGRADE).filter(|_| asks).cloned()
}
