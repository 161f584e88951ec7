//! Handles CONNECT by either intercepting TLS or tunnelling.

use std::sync::Arc;

use dfnode_content::registry::outage;
use dfnode_content::registry::patience::DOCKER_PING_TIMEOUT;
use dfnode_content::upstream::hosts::Verdict;
use dfnode_content::upstream::{UpstreamError, body};
use dfnode_http::{Body, Lapse, Wait};
use dfnode_node::outbound::{HttpError, Stream, Via};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response, StatusCode};
use tokio::select;
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::accept::blocks;
use crate::accept::intercepted::Interception;
use crate::bypass::Bypass;
use crate::error_response;
use crate::incidents::record_tunnel;
use crate::intercept::client::ClientSocket;
use crate::intercept::leaf::LeafCache;
use crate::intercept::probe;
use crate::origin::{Authority, Origin, Scheme};
use crate::serve::test_image::TEST_REGISTRY;
use crate::serve::tunnel;
use crate::shared::ProxyContext;
use crate::tools::packages;
use crate::usage::Account;

/// How to handle a connection.
enum Route {
    /// Intercept it with a certificate from this cache.
    Intercept(Arc<LeafCache>),
    /// Tunnel it to this stream.
    Tunnel(Stream, Bypass),
}

/// Answers a CONNECT.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    socket: Option<ClientSocket>,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let opened = Instant::now();
    let Some(target) = target(&request) else {
        return error_response::error(StatusCode::BAD_REQUEST, "CONNECT needs a host and a port");
    };
    let origin = Origin {
        scheme: Scheme::Https,
        authority: target.clone(),
    };
    if let Err(why) = shared.client.connections.check(&origin).await {
        return error_response::forbidden(&why);
    }
    if let Err(blocked) = blocks::check(shared, &origin.to_string(), request.uri()) {
        return error_response::forbidden(&blocked);
    }
    let Some(permit) = shared.try_permit() else {
        return error_response::too_many_connections();
    };
    let route = match choose(shared, &target, request.headers()).await {
        Ok(route) => route,
        Err(error) => {
            shared.stats.failures.add(1);
            record_tunnel(&shared.client, &target, Some(&error));
            return error_response::unreachable(&error.to_string());
        }
    };
    let client = hyper::upgrade::on(&mut request);
    let account: Account = request.extensions_mut().remove().unwrap_or_default();
    match route {
        Route::Intercept(leaves) => {
            let interception = Interception {
                shared: Arc::clone(shared),
                target,
                leaves,
                socket,
                account,
                opened,
                headers: std::mem::take(request.headers_mut()),
            };
            shared.spawn(async move {
                interception.run(client).await;
                drop(permit);
            });
        }
        Route::Tunnel(stream, why) => {
            shared
                .bypasses
                .add(&shared.client.hosts.public_name(&target), why);
            shared.stats.tunnels.add(1);
            record_tunnel(&shared.client, &target, None);
            debug!(host = %target, "tunnel");
            let drain = Arc::clone(&shared.drain);
            let stream = account.count_tunnel(&target, why, stream);
            shared.spawn(async move {
                tunnel::join(client, stream, drain).await;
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
    shared: &Arc<ProxyContext>,
    target: &Authority,
    headers: &HeaderMap,
) -> Result<Route, UpstreamError> {
    if target.host() == TEST_REGISTRY
        && let Some(leaves) = shared.leaves()
    {
        return Ok(Route::Intercept(leaves));
    }
    let why = match shared.leaves() {
        // Nodes do not trust each other's certificate authorities.
        _ if Via::has_any_node(headers) => Bypass::FromNode,
        None if shared.client.hosts.is_listed(target) => Bypass::NoAuthority,
        None => Bypass::NoRegistry,
        Some(leaves) => match obstacle(shared, target).await? {
            Some(why) => why,
            None => return Ok(Route::Intercept(leaves)),
        },
    };
    let lacks_flag =
        why == Bypass::NoRegistry && !shared.servers().packages && packages::is_server(target);
    let why = if lacks_flag {
        Bypass::PackageServer
    } else {
        why
    };
    let stream = shared.client.connections.tunnel(target, headers).await?;
    Ok(Route::Tunnel(stream, why))
}

/// Why connections to `target` are not intercepted, if so. It must serve TLS with a trusted certificate. Otherwise
/// clients would see the proxy's errors instead of the target's, and would not fall back to plain HTTP.
async fn obstacle(
    shared: &Arc<ProxyContext>,
    target: &Authority,
) -> Result<Option<Bypass>, UpstreamError> {
    let hosts = &shared.client.hosts;
    let unless_registry = |verdict| (verdict != Verdict::Registry).then_some(Bypass::NoRegistry);
    let verdict = hosts.verdict(target);
    if let Some(why) = verdict.and_then(unless_registry) {
        return Ok(Some(why));
    }
    if hosts.wants_certificate(target) {
        return Ok(Some(Bypass::ClientCertificate));
    }
    if verdict.is_some() && hosts.has_recent_handshake(target) {
        return Ok(None);
    }
    let origin = Origin {
        scheme: Scheme::Https,
        authority: target.clone(),
    };
    let connections = &shared.client.connections;
    // Intercepting settles nothing yet: each request then gets its own time.
    let is_silent = async {
        let is_hub = shared.servers().hubs_at(&origin).next().is_some();
        let path = if is_hub { "/" } else { "/v2/" };
        connections.lapse(&origin, path, Wait::BRIEF).await;
        if can_stand_in(shared, &origin).await {
            return true;
        }
        let wait = Wait::PATIENT.before(DOCKER_PING_TIMEOUT);
        if connections.lapse(&origin, path, wait).await == Lapse::Down {
            let silence = UpstreamError::Silent(target.to_string());
            shared.client.observe(target, false, Err(&silence));
        }
        false
    };
    let shaken = select! {
        biased;
        shaken = connections.handshake(target) => shaken,
        true = Box::pin(is_silent) => return Ok(None),
    };
    match shaken {
        Ok(()) => hosts.record_handshake(target.clone()),
        Err(error) if error.is_outage() && can_stand_in(shared, &origin).await => return Ok(None),
        Err(error) if error.is_tls() => {
            debug!(host = %target, %error, "cannot intercept");
            if verdict.is_some() {
                return Ok(Some(Bypass::UntrustedHost));
            }
            hosts.set_verdict(target.clone(), Verdict::Unclear);
            return Ok(Some(Bypass::NoRegistry));
        }
        Err(UpstreamError::Http(HttpError::WantsCertificate(_))) => {
            hosts.record_certificate_request(target.clone());
            return Ok(Some(Bypass::ClientCertificate));
        }
        Err(error) => return Err(error),
    }
    if verdict.is_some() {
        return Ok(None);
    }
    Ok(unless_registry(classify(shared, &origin).await))
}

/// Finds out whether `origin` is a registry, once for all clients.
async fn classify(shared: &Arc<ProxyContext>, origin: &Origin) -> Verdict {
    let (hosts, target) = (&shared.client.hosts, origin.authority.clone());
    let _guard = shared.probing.enter(target.clone()).await;
    if let Some(verdict) = hosts.verdict(&target) {
        return verdict;
    }
    let connections = shared.client.connections.clone();
    let mut probing = Box::pin(probe::classify(connections, origin.clone()));
    let in_time = timeout(probe::CLIENT_WAIT, &mut probing).await.ok();
    let mut verdict = in_time.unwrap_or(Verdict::Unclear);
    if verdict == Verdict::Unclear && Box::pin(outage::has_notes(&shared.registries, origin)).await
    {
        verdict = Verdict::Registry;
    }
    debug!(host = %target, ?verdict, "asked whether it is a registry");
    hosts.set_verdict(target.clone(), verdict);
    if in_time.is_none()
        && verdict == Verdict::Unclear
        && let Some(permit) = shared.try_permit()
    {
        let context = Arc::clone(shared);
        shared.spawn(async move {
            let late = probing.await;
            let hosts = &context.client.hosts;
            if late != Verdict::Unclear && hosts.verdict(&target) != Some(Verdict::Registry) {
                hosts.set_verdict(target, late);
            }
            drop(permit);
        });
    }
    verdict
}

/// Whether the cluster may be able to stand in for `origin`. For a hub that depends on the model.
async fn can_stand_in(shared: &ProxyContext, origin: &Origin) -> bool {
    let is_hub = shared.servers().hubs_at(origin).next().is_some();
    is_hub || Box::pin(outage::has_notes(&shared.registries, origin)).await
}
