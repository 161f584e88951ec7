//! Tells the node when pulls fail and when they work again, for the list of problems.

use dfnode_content::registry::ContentPath;
use dfnode_content::upstream::hosts::Verdict;
use dfnode_content::upstream::{Client, UpstreamError, is_unavailable};
use dfnode_http::Body;
use dfnode_node::hooks::Incident;
use hyper::{Method, Request, Response, StatusCode};

use crate::error_response::is_left_to_the_client;
use crate::origin::Authority;

/// A request without which a pull fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullStep {
    /// Its success proves nothing, because a registry may answer it without its storage.
    Ping,
    Token,
    Content,
}

impl PullStep {
    pub(crate) fn of<B>(request: &Request<B>, is_token: bool) -> Option<Self> {
        match (request.method(), request.uri().path()) {
            _ if is_token => Some(Self::Token),
            (&Method::GET | &Method::HEAD, "/v2/") => Some(Self::Ping),
            (&Method::GET | &Method::HEAD, path) => ContentPath::of(path).map(|_| Self::Content),
            _ => None,
        }
    }

    /// Records the response that the engine gets. A refusal or a 404 is the engine's own matter.
    pub(crate) fn record(self, client: &Client, host: &Authority, answer: &Response<Body>) {
        let status = answer.status();
        if is_unavailable(status) && !is_left_to_the_client(answer) {
            failed(client, host, status);
        } else if self != Self::Ping && (status.is_success() || status.is_redirection()) {
            succeeded(client, host);
        }
    }
}

/// Records the outcome of a CONNECT, beyond which the proxy sees nothing.
pub(crate) fn record_tunnel(client: &Client, host: &Authority, error: Option<&UpstreamError>) {
    client.observe(host, false, error.map_or(Ok(StatusCode::OK), Err));
    if error.is_none() {
        succeeded(client, host);
    } else if client.hosts.verdict(host) == Some(Verdict::Registry)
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
