//! Requests to upstreams.

use std::sync::Arc;
use std::time::Duration;

use dfnode_http::Http2Link;
use dfnode_node::outbound::{
    DialConfig, DialError, Dialer, HttpClient, HttpError, Stream, TlsTrust,
};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response};
use tokio::time::timeout;

use crate::body::Body;
use crate::origin::{Authority, Origin, Scheme};

pub(crate) use dfnode_node::outbound::copy;

/// DNS timeout for upstreams. Container engines wait 15 s for a registry's first response, which must also cover
/// connecting and the handshake.
const LOOKUP_LIMIT: Duration = Duration::from_secs(9);
/// Combined timeout for lookup, connect and handshake, for the same reason.
const OPEN_LIMIT: Duration = Duration::from_secs(12);
/// How long a pod's request waits for the addresses of its upstream. The cache may serve it without them.
const CHECK_LIMIT: Duration = Duration::from_secs(1);

/// Why an upstream request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{0}")]
    Broken(String),
    #[error("{0} does not answer in time")]
    Silent(String),
}

impl UpstreamError {
    /// Whether the upstream was reached but TLS failed.
    pub(crate) const fn is_tls(&self) -> bool {
        matches!(self, Self::Http(HttpError::Tls(_)))
    }

    /// Whether no connection came about, so that another request would fail too.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Dial(_) | Self::Http(HttpError::Dial(_))) && !self.is_forbidden()
    }

    /// Whether pods may not reach the upstream. That is no outage.
    pub(crate) fn is_forbidden(&self) -> bool {
        matches!(self, Self::Dial(error) | Self::Http(HttpError::Dial(error)) if error.is_forbidden())
    }
}

/// Returns the default dial settings for upstreams.
pub(crate) fn dial_config() -> DialConfig {
    DialConfig {
        lookup_limit: LOOKUP_LIMIT,
        ..DialConfig::default()
    }
}

/// The HTTP client for all upstreams. Clones share their connections.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    client: HttpClient,
}

impl Upstream {
    pub(crate) fn new(dialer: Arc<Dialer>, trust: TlsTrust) -> Self {
        Self {
            client: HttpClient::new(dialer, trust),
        }
    }

    /// Checks that the clients of this proxy may reach `origin`. Every connection is checked again.
    pub(crate) async fn check(&self, origin: &Origin) -> Result<(), DialError> {
        self.client.dialer().check(origin, CHECK_LIMIT).await
    }

    /// Opens a raw byte stream to `authority` for a CONNECT with these headers.
    pub(crate) async fn tunnel(
        &self,
        authority: &Authority,
        client: &HeaderMap,
    ) -> Result<Stream, UpstreamError> {
        Ok(self.client.tunnel(authority, client).await?)
    }

    /// Checks that `authority` serves TLS with a trusted certificate, and pools the connection.
    pub(crate) async fn handshake(&self, authority: &Authority) -> Result<(), UpstreamError> {
        let origin = Origin {
            scheme: Scheme::Https,
            authority: authority.clone(),
        };
        let opened = timeout(OPEN_LIMIT, self.client.open(&origin)).await;
        let opened = opened.map_err(|_| UpstreamError::Silent(authority.to_string()))?;
        Ok(opened?)
    }

    /// Sends a request whose URI is absolute, over its [`Http2Link`] if it has one.
    pub(crate) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        Ok(match request.extensions_mut().remove::<Http2Link>() {
            Some(link) => Box::pin(link.send(&self.client, request)).await?,
            None => self.client.send(request).await?,
        })
    }
}

/// Copies a request's head, for use after its body has been moved.
pub(crate) fn head<B>(request: &Request<B>) -> Request<()> {
    copy(request).map(drop)
}
