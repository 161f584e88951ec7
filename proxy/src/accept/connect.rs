//! Handles CONNECT by either intercepting TLS or tunnelling.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::outbound::{HttpError, Stream, Via};
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::AlertDescription;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

use crate::accept::exchange;
use crate::accept::server;
use crate::body::{self, Body};
use crate::error_response;
use crate::intercept::hosts::Verdict;
use crate::intercept::leaf::LeafCache;
use crate::intercept::probe;
use crate::origin::{Authority, Origin, Scheme};
use crate::serve::test_image::TEST_REGISTRY;
use crate::serve::tunnel;
use crate::shared::ProxyContext;
use crate::upstream::UpstreamError;

/// Timeout for a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How to handle a connection.
enum Route {
    /// Intercept it with a certificate from this cache.
    Intercept(Arc<LeafCache>),
    /// Tunnel it to this stream.
    Tunnel(Stream),
}

/// Answers a CONNECT.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let Some(target) = target(&request) else {
        return error_response::error(StatusCode::BAD_REQUEST, "CONNECT needs a host and a port");
    };
    let Some(permit) = shared.try_permit() else {
        return error_response::too_many_connections();
    };
    let route = match choose(shared, &target, request.headers()).await {
        Ok(route) => route,
        Err(error) => {
            shared.stats.failures.add(1);
            return error_response::unreachable(&error.to_string());
        }
    };
    let client = hyper::upgrade::on(&mut request);
    match route {
        Route::Intercept(leaves) => {
            let owned = Arc::clone(shared);
            shared.spawn(async move {
                intercept(&owned, target, &leaves, client).await;
                drop(permit);
            });
        }
        Route::Tunnel(_) if shared.drain.has_begun() => return error_response::stopping(),
        Route::Tunnel(stream) => {
            shared.stats.tunnels.add(1);
            debug!(host = %target, "tunnel");
            let closing = shared.drain.closing.clone();
            shared.spawn(async move {
                tunnel::join(client, stream, closing).await;
                drop(permit);
            });
        }
    }
    Response::new(body::empty())
}

/// Returns the host and port that a CONNECT names.
pub(crate) fn target<B>(request: &Request<B>) -> Option<Authority> {
    Authority::parse(request.uri().authority()?.as_str(), None)
}

async fn choose(
    shared: &ProxyContext,
    target: &Authority,
    headers: &HeaderMap,
) -> Result<Route, UpstreamError> {
    if target.host() == TEST_REGISTRY
        && let Some(leaves) = shared.leaves()
    {
        return Ok(Route::Intercept(leaves));
    }
    // Nodes do not trust each other's certificate authorities.
    if !Via::has_any_node(headers)
        && let Some(leaves) = shared
            .leaves()
            .filter(|_| !shared.hosts.is_rejected(target))
        && should_intercept(shared, target).await?
    {
        return Ok(Route::Intercept(leaves));
    }
    Ok(Route::Tunnel(
        shared.upstream.tunnel(target, headers).await?,
    ))
}

/// Whether to intercept connections to `target`. It must serve TLS with a trusted certificate. Otherwise clients would
/// see the proxy's errors instead of the target's, and would not fall back to plain HTTP.
async fn should_intercept(
    shared: &ProxyContext,
    target: &Authority,
) -> Result<bool, UpstreamError> {
    let hosts = &shared.hosts;
    let verdict = hosts.verdict(target);
    if matches!(verdict, Some(Verdict::Other | Verdict::Unclear)) {
        return Ok(false);
    }
    if verdict.is_some() && hosts.has_recent_handshake(target) {
        return Ok(true);
    }
    match shared.upstream.handshake(target).await {
        Ok(()) => hosts.record_handshake(target.clone()),
        Err(error) if error.is_tls() => {
            if verdict.is_some() {
                warn!(host = %target, %error, "tunnelling without interception; to trust the host, pass its certificate with --cacert");
            } else {
                hosts.set_verdict(target.clone(), Verdict::Unclear);
            }
            return Ok(false);
        }
        Err(error @ UpstreamError::Http(HttpError::WantsCertificate(_))) => {
            info!(host = %target, %error, "tunnelling without interception, so that clients can present certificates");
            hosts.reject(target.clone());
            return Ok(false);
        }
        Err(error) => return Err(error),
    }
    if verdict.is_some() {
        return Ok(true);
    }
    let _guard = shared.probing.enter(target.clone()).await;
    if let Some(verdict) = hosts.verdict(target) {
        return Ok(verdict == Verdict::Registry);
    }
    let origin = Origin {
        scheme: Scheme::Https,
        authority: target.clone(),
    };
    let verdict = probe::classify(&shared.upstream, &origin).await;
    debug!(host = %target, ?verdict, "asked whether it is a registry");
    hosts.set_verdict(target.clone(), verdict);
    Ok(verdict == Verdict::Registry)
}

/// Terminates the client's TLS as `target`, then serves its requests.
async fn intercept(
    shared: &Arc<ProxyContext>,
    target: Authority,
    leaves: &LeafCache,
    client: OnUpgrade,
) {
    let client = match client.await {
        Ok(client) => client,
        Err(error) => return debug!(%error, "a client left before its connection was open"),
    };
    match timeout(HANDSHAKE_TIMEOUT, handshake(&target, leaves, client)).await {
        Ok(Ok(stream)) => {
            shared.stats.opened.add(1);
            let origin = Origin {
                scheme: Scheme::Https,
                authority: target,
            };
            serve_intercepted(shared, origin, TokioIo::new(stream)).await;
        }
        Ok(Err(error)) if is_distrust(&error) => {
            warn!(host = %target, "a client does not trust this proxy's certificate; tunnelling to this host temporarily");
            shared.stats.rejected.add(1);
            shared.hosts.reject(target);
        }
        Ok(Err(error)) => debug!(host = %target, %error, "a client's handshake failed"),
        Err(_) => debug!(host = %target, "a client's handshake took too long"),
    }
}

/// Serves an intercepted connection to `origin` until it closes.
async fn serve_intercepted<T>(shared: &Arc<ProxyContext>, origin: Origin, stream: T)
where
    T: Read + Write + Unpin + Send + 'static,
{
    let origin = Arc::new(origin);
    let service = |request: Request<Incoming>| {
        let (shared, origin) = (Arc::clone(shared), Arc::clone(&origin));
        async move {
            let request = request.map(body::incoming);
            Ok::<_, Infallible>(exchange::serve(&shared, &origin, request).await)
        }
    };
    if let Err(error) = server::serve(shared, stream, service).await {
        debug!(host = %origin.authority, %error, "a client's connection broke");
    }
}

async fn handshake(
    target: &Authority,
    leaves: &LeafCache,
    client: Upgraded,
) -> io::Result<TlsStream<TokioIo<Upgraded>>> {
    let acceptor =
        LazyConfigAcceptor::new(rustls::server::Acceptor::default(), TokioIo::new(client));
    let start = acceptor.await?;
    // Clients that connect to an IP address may send no SNI.
    let asked = start
        .client_hello()
        .server_name()
        .map(str::to_ascii_lowercase);
    let config = leaves.get(asked.as_deref().unwrap_or_else(|| target.host()))?;
    start.into_stream(config).await
}

/// Whether a handshake failed because the client does not trust the proxy's certificate.
fn is_distrust(error: &io::Error) -> bool {
    let alert = error
        .get_ref()
        .and_then(|error| error.downcast_ref::<rustls::Error>());
    matches!(
        alert,
        Some(rustls::Error::AlertReceived(
            AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnsupportedCertificate
        ))
    )
}
