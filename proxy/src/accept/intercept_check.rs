//! Examines whether connections to a server can be intercepted.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::registry::stale_if_error;
use dfnode_content::registry::timeouts::DOCKER_PING_TIMEOUT;
use dfnode_content::upstream::UpstreamError;
use dfnode_content::upstream::known_hosts::IsRegistry;
use dfnode_http::{FallbackTimeout, StopWaitingReason};
use dfnode_node::outbound::HttpError;
use tokio::select;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::intercept::{host_trust, registry_probe};
use crate::origin::{Authority, Origin, Scheme};
use crate::tools::packages;

/// How long a client in its handshake waits to hear whether the cluster can stand in for a late server.
const STALE_WAIT: Duration = Duration::from_secs(3);

pub(super) fn https(target: &Authority) -> Origin {
    Origin {
        scheme: Scheme::Https,
        authority: target.clone(),
    }
}

/// The reason for a tunnel to a server that is no registry.
pub(super) fn no_registry(shared: &ProxyContext, target: &Authority) -> Bypass {
    if !shared.servers().packages && packages::is_server(target) {
        Bypass::PackageServer
    } else {
        Bypass::NoRegistry
    }
}

/// Why connections to `target` are not intercepted, if so. It must serve TLS with a trusted certificate. Otherwise
/// clients would see the proxy's errors instead of the target's, and would not fall back to plain HTTP.
pub(super) async fn obstacle(
    shared: &Arc<ProxyContext>,
    target: &Authority,
) -> Result<Option<Bypass>, UpstreamError> {
    let hosts = &shared.client.hosts;
    let unless_registry =
        |verdict| (verdict != IsRegistry::Registry).then(|| no_registry(shared, target));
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
    let origin = https(target);
    let handshake = shared.client.connections.handshake(target);
    let Some(shaken) = unless_served_stale(shared, &origin, handshake).await else {
        return Ok(None);
    };
    match shaken {
        Ok(()) => {
            hosts.record_handshake(target.clone());
            let causes = [Bypass::UntrustedHost, Bypass::ClientCertificate];
            shared
                .bypasses
                .end(|host, why| host == target && causes.contains(&why));
        }
        Err(error) if error.is_tls() => {
            debug!(host = %target, %error, "cannot intercept");
            let server = target.clone();
            let is_registry = move || host_trust::is_private_registry(Path::new("/"), &server);
            if verdict.is_some() || spawn_blocking(is_registry).await.unwrap_or(false) {
                return Ok(Some(Bypass::UntrustedHost));
            }
            hosts.set_verdict(target.clone(), IsRegistry::Unclear);
            return Ok(Some(no_registry(shared, target)));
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

/// Like [`obstacle`], for a client that has begun its handshake, to which Go gives ten seconds. A late examination goes on
/// for later clients.
pub(super) async fn obstacle_in_time(
    shared: &Arc<ProxyContext>,
    target: &Authority,
) -> Result<Option<Bypass>, UpstreamError> {
    let (context, server) = (Arc::clone(shared), target.clone());
    let mut examining = Box::pin(async move { obstacle(&context, &server).await });
    if let Ok(outcome) = timeout(registry_probe::CLIENT_WAIT, &mut examining).await {
        return outcome;
    }
    if let Some(permit) = shared.try_permit() {
        shared.spawn(async move {
            let _ = examining.await;
            drop(permit);
        });
    }
    let origin = https(target);
    let is_known = timeout(STALE_WAIT, can_serve_stale(shared, &origin)).await;
    Ok((!is_known.unwrap_or(false)).then_some(Bypass::Unexamined))
}

/// Awaits an `attempt` to reach `origin`. Returns `None` if that is down or silent, and the cluster may stand in for it.
pub(super) async fn unless_served_stale<T>(
    shared: &ProxyContext,
    origin: &Origin,
    attempt: impl Future<Output = Result<T, UpstreamError>>,
) -> Option<Result<T, UpstreamError>> {
    let (connections, target) = (&shared.client.connections, &origin.authority);
    // Intercepting settles nothing yet: each request then gets its own time.
    let is_silent = async {
        let is_hub = shared.servers().hubs_at(origin).next().is_some();
        let path = if is_hub { "/" } else { "/v2/" };
        connections
            .outage_reason(origin, path, FallbackTimeout::BRIEF)
            .await;
        if can_serve_stale(shared, origin).await {
            return true;
        }
        let wait = FallbackTimeout::PATIENT.before(DOCKER_PING_TIMEOUT);
        if connections.outage_reason(origin, path, wait).await == StopWaitingReason::Down {
            let silence = UpstreamError::Silent(target.to_string());
            shared.client.observe(target, false, Err(&silence));
        }
        false
    };
    let outcome = select! {
        biased;
        outcome = attempt => outcome,
        true = Box::pin(is_silent) => return None,
    };
    let is_down = outcome.as_ref().is_err_and(UpstreamError::is_outage);
    (!is_down || !can_serve_stale(shared, origin).await).then_some(outcome)
}

/// Finds out whether `origin` is a registry, once for all clients.
pub(super) async fn classify(shared: &Arc<ProxyContext>, origin: &Origin) -> IsRegistry {
    let (hosts, target) = (&shared.client.hosts, origin.authority.clone());
    let _guard = shared.probing.enter(target.clone()).await;
    if let Some(verdict) = hosts.verdict(&target) {
        return verdict;
    }
    let connections = shared.client.connections.clone();
    let mut probing = Box::pin(registry_probe::classify(connections, origin.clone()));
    let in_time = timeout(registry_probe::CLIENT_WAIT, &mut probing)
        .await
        .ok();
    let mut verdict = in_time.unwrap_or(IsRegistry::Unclear);
    if verdict == IsRegistry::Unclear
        && Box::pin(stale_if_error::has_notes(&shared.registries, origin)).await
    {
        verdict = IsRegistry::Registry;
    }
    debug!(host = %target, ?verdict, "asked whether it is a registry");
    hosts.set_verdict(target.clone(), verdict);
    if in_time.is_none()
        && verdict == IsRegistry::Unclear
        && let Some(permit) = shared.try_permit()
    {
        let context = Arc::clone(shared);
        shared.spawn(async move {
            let late = probing.await;
            let hosts = &context.client.hosts;
            if late != IsRegistry::Unclear && hosts.verdict(&target) != Some(IsRegistry::Registry) {
                hosts.set_verdict(target, late);
            }
            drop(permit);
        });
    }
    verdict
}

/// Whether the cluster may be able to stand in for `origin`. For a hub that depends on the model, and for a store on the
/// object.
pub(super) async fn can_serve_stale(shared: &ProxyContext, origin: &Origin) -> bool {
    let is_hub = shared.servers().hubs_at(origin).next().is_some();
    let is_store = shared.servers().stores.iter().any(|it| it.serves(origin));
    is_hub || is_store || Box::pin(stale_if_error::has_notes(&shared.registries, origin)).await
}
