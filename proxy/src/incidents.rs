//! Tells the node when pulls fail and when they work again, for the list of problems.

use dfnode_content::registry::ContentPath;
use dfnode_content::upstream::known_hosts::IsRegistry;
use dfnode_content::upstream::{Client, UpstreamError, is_unavailable};
use dfnode_http::Body;
use dfnode_node::internal_api::Incident;
use hyper::{Method, Request, Response, StatusCode};

use crate::error_response::is_left_to_the_client;
use crate::origin::Authority;

/// Whether a request reads a manifest or a blob. An engine goes on after an error for `/v2/` itself.
pub(crate) fn reads_image<B>(request: &Request<B>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
        && ContentPath::of(request.uri().path()).is_some()
}

/// Records the response to such a request, or to one for a token. A refusal or a 404 is the engine's own matter.
pub(crate) fn record_pull(client: &Client, host: &Authority, answer: &Response<Body>) {
    let status = answer.status();
    if is_unavailable(status) && !is_left_to_the_client(answer) {
        failed(client, host, status);
    } else if status.is_success() || status.is_redirection() {
        succeeded(client, host);
    }
}

/// Records the outcome of a CONNECT, beyond which the proxy sees nothing.
pub(crate) fn record_tunnel(client: &Client, host: &Authority, error: Option<&UpstreamError>) {
    client.observe(host, false, error.map_or(Ok(StatusCode::OK), Err));
    if error.is_none() {
        succeeded(client, host);
    } else if client.hosts.verdict(host) == Some(IsRegistry::Registry)
        && !client.hosts.is_for_tools(host)
    {
        failed(client, host, StatusCode::BAD_GATEWAY);
    }
}

fn failed(client: &Client, host: &Authority, status: StatusCode) {
    let (incidents, server) = (
        client.node.hooks().incidents(),
        client.hosts.public_name(host).to_string(),
    );
    let known = incidents
        .cause(Incident::Down, &server)
        .filter(|it| !it.is_empty());
    let cause = known.unwrap_or_else(|| format!("requests end with status {}", status.as_u16()));
    let may_be_typo = cause == UpstreamError::UNRESOLVED && !client.hosts.is_known(host);
    let incident = if may_be_typo {
        Incident::UnknownRegistry
    } else {
        Incident::FailedPull
    };
    incidents.add(incident, &server, &cause);
}

/// While the cluster stands in for a registry, the success of one image says nothing about the others.
fn succeeded(client: &Client, host: &Authority) {
    let (incidents, server) = (
        client.node.hooks().incidents(),
        client.hosts.public_name(host).to_string(),
    );
    if incidents.cause(Incident::Down, &server).is_none() {
        incidents.end(Incident::FailedPull, &server);
        incidents.end(Incident::UnknownRegistry, &server);
    }
}
