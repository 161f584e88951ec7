//! Dispatches requests by their form: CONNECT, an absolute URL, or a mirror path.

use std::convert::Infallible;
use std::sync::Arc;

use dfnode_content::upstream::body;
use dfnode_http::Body;
use dfnode_node::outbound::{ConnectionLogins, Via};
use hyper::body::{Body as _, Incoming};
use hyper::header::{HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};
use tokio::net::TcpStream;
use tracing::debug;

use crate::accept::hub_endpoint::Endpoint;
use crate::accept::{blocklist, connect, http_server, mirror, routing};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::intercept::client_identity::ClientSocket;
use crate::origin::{Origin, Scheme};
use crate::serve::relay;

/// Serves a connection to the proxy's listener until it closes.
pub(crate) async fn serve_connection(shared: &Arc<ProxyContext>, stream: TcpStream) {
    let socket = ClientSocket::of(&stream);
    let account = shared.accounts.of(socket.and_then(ClientSocket::user));
    let service = |mut request: Request<Incoming>| {
        request.extensions_mut().insert(account.clone());
        let shared = Arc::clone(shared);
        async move {
            let shared = shared.current().await;
            Ok::<_, Infallible>(answer(&shared, socket, request).await)
        }
    };
    if let Err(error) = http_server::serve(shared, stream, service).await {
        debug!(%error, "a client's connection broke");
    }
}

async fn answer(
    shared: &Arc<ProxyContext>,
    socket: Option<ClientSocket>,
    request: Request<Incoming>,
) -> Response<Body> {
    if ends_loop(shared, &request) {
        return error_response::error(
            StatusCode::LOOP_DETECTED,
            "the request came back to this proxy",
        );
    }
    if request.method() == Method::CONNECT {
        return Box::pin(connect::serve(shared, socket, request)).await;
    }
    if request.uri().scheme().is_none() || is_for_own_hub(shared, socket, request.uri()) {
        return Box::pin(mirror::serve(shared, request.map(body::incoming))).await;
    }
    let Some(origin) = Origin::of_uri(request.uri()) else {
        return error_response::error(
            StatusCode::BAD_REQUEST,
            "only http and https URLs are forwarded",
        );
    };
    let mut request = request.map(body::incoming);
    let host = request.uri().authority();
    let host = host.map(|host| host.as_str().rsplit('@').next().unwrap_or_default());
    let host = host.and_then(|host| HeaderValue::from_str(host).ok());
    let headers = request.headers_mut();
    // An absolute URL overrides the `Host` header.
    if let Some(host) = host {
        headers.insert(HOST, host);
    }
    let is_from_node = Via::has_any_node(headers);
    shared.node.routes().via().add_to(headers);
    let mut answer = if is_from_node {
        // That node may be reading the source for the cluster, so a shared download would wait for itself.
        shared.stats.requests.add(1);
        let relay = |request| relay::relay(shared, &origin, request, Bypass::FromNode);
        Box::pin(blocklist::guard(shared, &origin, request, relay)).await
    } else {
        Box::pin(routing::serve(shared, &origin, request)).await
    };
    if ConnectionLogins::are_offered(answer.headers()) {
        // Browsers and Windows clients log in only through a proxy that sends this (RFC 4559, section 6).
        let support = HeaderValue::from_static("Session-Based-Authentication");
        answer.headers_mut().insert("proxy-support", support);
    }
    answer
}

/// Whether a client has this listener both as its hub and as its proxy.
fn is_for_own_hub(shared: &ProxyContext, socket: Option<ClientSocket>, uri: &Uri) -> bool {
    let is_own = |origin: Origin| {
        let (authority, own) = (&origin.authority, socket.map(|socket| socket.proxy));
        own.is_some_and(|own| {
            let is_alias = own.ip().is_loopback() && mirror::is_loopback(authority);
            authority.port() == own.port() && (is_alias || authority.host().parse() == Ok(own.ip()))
        })
    };
    Endpoint::of(shared, uri).is_some() && Origin::of_uri(uri).is_some_and(is_own)
}

/// Records a loop if this node sent the request, and returns whether to respond with 508.
fn ends_loop(shared: &ProxyContext, request: &Request<Incoming>) -> bool {
    let routes = shared.node.routes();
    if !routes.via().is_in(request.headers()) {
        return false;
    }
    let is_tunnel = request.method() == Method::CONNECT;
    let origin = if is_tunnel {
        let scheme = Scheme::Https;
        connect::target(request).map(|authority| Origin { scheme, authority })
    } else {
        Origin::of_uri(request.uri())
    };
    let Some(origin) = origin else {
        return true;
    };
    // A pod could otherwise make the node bypass its upstream proxy.
    if shared.client.allowlist.is_some() {
        return true;
    }
    routes.record_loop(origin);
    // The sender cannot repeat a body, so such a request goes direct from here.
    is_tunnel || request.body().is_end_stream()
}
