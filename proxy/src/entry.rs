//! Dispatches requests by their form: CONNECT, an absolute URL, or a mirror path.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue, VIA};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tracing::debug;

use crate::body::{self, Body};
use crate::connect;
use crate::error_response;
use crate::exchange;
use crate::mirror;
use crate::origin::Origin;
use crate::server;
use crate::shared::Shared;

/// Serves a connection to the proxy's listener until it closes.
pub(crate) async fn serve_connection(shared: &Arc<Shared>, stream: TcpStream) {
    let service = |request: Request<Incoming>| {
        let shared = Arc::clone(shared);
        async move { Ok::<_, Infallible>(answer(&shared, request).await) }
    };
    if let Err(error) = server::serve(shared.timeouts, TokioIo::new(stream), service).await {
        debug!(%error, "a client's connection broke");
    }
}

async fn answer(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Body> {
    if comes_from_here(shared, &request) {
        return error_response::error(
            StatusCode::LOOP_DETECTED,
            "the request came back to this proxy",
        );
    }
    if request.method() == Method::CONNECT {
        return Box::pin(connect::serve(shared, request)).await;
    }
    if request.uri().scheme().is_none() {
        return Box::pin(mirror::serve(shared, request.map(body::incoming))).await;
    }
    let Some(origin) = Origin::of_uri(request.uri()) else {
        return error_response::error(
            StatusCode::BAD_REQUEST,
            "only http and https URLs are forwarded",
        );
    };
    let mut request = request.map(body::incoming);
    let (name, host) = (shared.upstream.name(), request.uri().authority());
    let host = host.map(|host| host.as_str().rsplit('@').next().unwrap_or_default());
    let host = host.and_then(|host| HeaderValue::from_str(host).ok());
    let headers = request.headers_mut();
    // An absolute URL overrides the `Host` header.
    if let Some(host) = host {
        headers.insert(HOST, host);
    }
    if let Ok(via) = HeaderValue::from_str(&format!("1.1 {name}")) {
        headers.append(VIA, via);
    }
    Box::pin(exchange::serve(shared, &origin, request)).await
}

/// Whether this proxy has already forwarded the request.
fn comes_from_here(shared: &Shared, request: &Request<Incoming>) -> bool {
    let name = shared.upstream.name();
    request
        .headers()
        .get_all(VIA)
        .iter()
        .filter_map(|via| via.to_str().ok())
        .flat_map(|via| via.split(','))
        .any(|hop| hop.split_whitespace().nth(1) == Some(name))
}
