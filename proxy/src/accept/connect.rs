//! Handles CONNECT by either intercepting TLS or tunnelling.

use std::sync::Arc;

use dfnode_content::upstream::known_hosts::IsRegistry;
use dfnode_content::upstream::{UpstreamError, body};
use dfnode_http::Body;
use dfnode_node::outbound::Via;
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response, StatusCode};
use tokio::time::Instant;

use crate::accept::connect_session::{AcceptedConnect, InterceptDecision, record_failure};
use crate::accept::{blocklist, intercept_check};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::intercept::client_identity::ClientSocket;
use crate::origin::Authority;
use crate::serve::shared_image;
use crate::serve::test_image::is_own_registry;

/// On another port, a listed host may have a service without TLS, such as SSH.
const HTTPS_PORT: u16 = 443;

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
    let origin = intercept_check::https(&target);
    if shared_image::is_registry(&target) {
        if shared.leaves().is_none() {
            let what =
                "shared images need a certificate authority; run `sudo dfnode setup --write`";
            return error_response::forbidden(&what);
        }
    } else if let Err(why) = shared.client.connections.check(&origin).await {
        return error_response::forbidden(&why);
    }
    if let Err(blocked) = blocklist::check(shared, &origin.to_string(), request.uri()) {
        return error_response::forbidden(&blocked);
    }
    let Some(permit) = shared.try_permit() else {
        return error_response::too_many_connections();
    };
    let route = match choose(shared, &target, request.headers()).await {
        Ok(route) => route,
        Err(error) => {
            record_failure(shared, &target, &error);
            return error_response::unreachable(&error.to_string());
        }
    };
    let client = hyper::upgrade::on(&mut request);
    let connection = AcceptedConnect {
        shared: Arc::clone(shared),
        target,
        socket,
        account: request.extensions_mut().remove().unwrap_or_default(),
        opened,
        headers: std::mem::take(request.headers_mut()),
    };
    shared.spawn(async move {
        connection.run(client, route).await;
        drop(permit);
    });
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
) -> Result<InterceptDecision, UpstreamError> {
    let hosts = &shared.client.hosts;
    let dial = || shared.client.connections.tunnel(target, headers);
    let may_be_plain = target.port() != HTTPS_PORT && !hosts.has_recent_handshake(target);
    let why = match (shared.leaves(), hosts.verdict(target)) {
        (Some(leaves), _) if is_own_registry(target) => {
            return Ok(InterceptDecision::Intercept(leaves));
        }
        // Nodes do not trust each other's certificate authorities.
        _ if Via::has_any_node(headers) => Bypass::FromNode,
        (_, Some(IsRegistry::Other | IsRegistry::Unclear)) => {
            intercept_check::no_registry(shared, target)
        }
        (None, _) => return Ok(InterceptDecision::Undecided(dial().await?)),
        _ if hosts.wants_certificate(target) => Bypass::ClientCertificate,
        (Some(leaves), verdict) if verdict.is_none() || may_be_plain => {
            let origin = intercept_check::https(target);
            return match intercept_check::unless_served_stale(shared, &origin, dial()).await {
                Some(stream) => stream.map(InterceptDecision::Undecided),
                None => Ok(InterceptDecision::Intercept(leaves)),
            };
        }
        (Some(leaves), _) => match intercept_check::obstacle(shared, target).await? {
            Some(why) => why,
            None => return Ok(InterceptDecision::Intercept(leaves)),
        },
    };
    Ok(InterceptDecision::Tunnel(dial().await?, why))
}
