//! Routes a request with a known origin to its handler.

use std::sync::Arc;

use dfnode_node::outbound::ConnectionLogins;
use hyper::header::HOST;
use hyper::{Method, Request, Response};
use tracing::debug;

use crate::body::{self, Body};
use crate::error_response;
use crate::origin::Origin;
use crate::registry::path;
use crate::serve::{blob, file, relay, test_image, token};
use crate::shared::ProxyContext;

/// Marks a request that the client sends to the registry itself if the proxy refuses it.
#[derive(Clone, Copy)]
pub(crate) struct HasFallback;

/// Serves a request for `origin`, unless a [drain](crate::drain) refuses it.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<Body>,
) -> Response<Body> {
    let path = request.uri().path();
    let is_token = shared.tokens.is_realm(origin, path);
    let has_fallback = request.extensions().get::<HasFallback>().is_some();
    let depends_on_proxy = !has_fallback && (is_token || path.starts_with("/v2/"));
    // A push ends with the PUT of its manifest.
    let continues = is_token || path::is_image_content(path) || request.method() == Method::PUT;
    if shared.drain.has_begun() && !(depends_on_proxy && continues) {
        return error_response::stopping();
    }
    let pull = depends_on_proxy.then(|| shared.drain.pulls.guard());
    let answer = route(shared, origin, request).await;
    answer.map(|content| body::holding(content, pull))
}

async fn route(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    mut request: Request<Body>,
) -> Response<Body> {
    shared.stats.requests.add(1);
    if let Some(response) = test_image::serve(shared, origin, &request) {
        return response;
    }
    // The headers of such a request do not say who asks, so its response is for this client alone. The other handlers
    // share responses, and never get the client's connections.
    if let Some(logins) = request.extensions_mut().remove::<ConnectionLogins>()
        && logins.apply_to(origin, request.headers())
    {
        debug!(host = %origin.authority, "the client's login counts for its connection; relaying the request");
        shared.stats.connection_logins.add(1);
        request.extensions_mut().insert(logins);
        return relay::relay(shared, origin, request).await;
    }
    let is_get = request.method() == Method::GET;
    let is_theirs = is_for(origin, &request);
    let digest = path::blob(request.uri().path()).filter(|_| is_get && is_theirs);
    match digest {
        Some(digest) => blob::serve(shared, origin, request, digest).await,
        None if is_theirs && shared.tokens.is_realm(origin, request.uri().path()) => {
            token::serve(shared, origin, request).await
        }
        None if is_get && is_theirs && file::is_shared(shared, origin, &request) => {
            file::serve(shared, origin, request).await
        }
        None => relay::relay(shared, origin, request).await,
    }
}

/// Whether the URI and `Host` name only `origin`. Otherwise another virtual host could respond, and its authorization
/// is not valid for `origin`.
pub(crate) fn is_for(origin: &Origin, request: &Request<Body>) -> bool {
    let named = request
        .uri()
        .authority()
        .map(hyper::http::uri::Authority::as_str);
    let header = request.headers().get(HOST).map(|host| host.to_str());
    let is_same = |text: &str| origin.is_named(text.rsplit('@').next().unwrap_or_default());
    let header_fits = header.is_none_or(|host| host.is_ok_and(is_same));
    named.is_none_or(is_same) && header_fits && request.headers().get_all(HOST).iter().count() <= 1
}
