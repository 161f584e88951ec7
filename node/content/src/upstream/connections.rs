//! The connections to upstreams, and how they fail.

use std::time::Duration;

use dfnode_http::origin::{Authority, Origin, Scheme};
use dfnode_http::{Body, FallbackTimeout, Http2Link, StopWaitingReason, classify};
use dfnode_node::outbound::{DialError, HttpClient, HttpError, Stream};
use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};

/// How long a pod's request waits for the addresses of its upstream. The cache may serve it without them.
const CHECK_LIMIT: Duration = Duration::from_secs(1);

/// Why an upstream request failed.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    /// No connection came about.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// TLS or HTTP failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The request is unusable.
    #[error("{0}")]
    Broken(String),
    /// This host timed out.
    #[error("{0} does not answer in time")]
    Silent(String),
    /// This host is down or busy.
    #[error("{0} is down or busy")]
    Down(String),
    /// This host limits its rate.
    #[error("{0} limits its rate")]
    Busy(String),
}

impl UpstreamError {
    /// The [cause](Self::outage_cause) if a lookup fails.
    pub const UNRESOLVED: &str = "its name does not resolve";

    /// Whether the upstream was reached but TLS failed.
    pub const fn is_tls(&self) -> bool {
        matches!(self, Self::Http(HttpError::Tls(_)))
    }

    /// Whether no connection came about, so that another request would fail too.
    pub fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Self::Dial(_) | Self::Http(HttpError::Dial(_)) | Self::Down(_)
        ) && !self.is_forbidden()
    }

    /// Whether pods may not reach the upstream. That is no outage.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Dial(error) | Self::Http(HttpError::Dial(error)) if error.is_forbidden())
    }

    /// Whether the node rejects the upstream's certificate.
    pub fn is_untrusted(&self) -> bool {
        matches!(self, Self::Http(HttpError::Tls(error)) if error.is_untrusted())
    }

    /// Whether the upstream is down, and not merely unusable for this node.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Dial(error) | Self::Http(HttpError::Dial(error)) => {
                !error.is_final() && !matches!(error, DialError::Loop(_))
            }
            Self::Http(HttpError::Tls(error)) => !error.is_final(),
            Self::Http(HttpError::Broken { .. })
            | Self::Silent(_)
            | Self::Down(_)
            | Self::Busy(_) => true,
            Self::Http(HttpError::NoHost | HttpError::WantsCertificate(_)) | Self::Broken(_) => {
                false
            }
        }
    }

    /// The cause of an [outage](Self::is_outage), in words that name nothing.
    pub fn outage_cause(&self) -> Option<&'static str> {
        self.is_outage().then_some(match self {
            Self::Dial(DialError::Unknown(..))
            | Self::Http(HttpError::Dial(DialError::Unknown(..))) => Self::UNRESOLVED,
            Self::Dial(DialError::Proxy(_)) | Self::Http(HttpError::Dial(DialError::Proxy(_))) => {
                "the upstream proxy cannot be reached"
            }
            Self::Dial(_) | Self::Http(HttpError::Dial(_)) => "it cannot be reached",
            Self::Busy(_) => "it limits its rate",
            Self::Http(_) | Self::Broken(_) | Self::Silent(_) | Self::Down(_) => {
                "it does not answer"
            }
        })
    }

    /// Whether the network seems to be interrupted.
    pub fn is_gap(&self) -> bool {
        matches!(self, Self::Http(error) if error.is_gap())
    }
}

/// Whether a status says that the upstream is down or busy.
pub fn is_unavailable(status: StatusCode) -> bool {
    classify(status, &HeaderMap::new()).is_outage()
}

/// The HTTP client for all upstreams. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Connections {
    client: HttpClient,
}

impl Connections {
    pub(crate) const fn new(client: HttpClient) -> Self {
        Self { client }
    }

    /// Checks that its callers may reach `origin`. Every connection is checked again.
    #[dfnode_base::compiled_once]
    pub async fn check(&self, origin: &Origin) -> Result<(), DialError> {
        self.client.dialer().check(origin, CHECK_LIMIT).await
    }

    /// See [`HttpClient::outage_reason`].
    pub async fn outage_reason(
        &self,
        origin: &Origin,
        path: &str,
        wait: FallbackTimeout,
    ) -> StopWaitingReason {
        self.client.outage_reason(origin, path, wait).await
    }

    /// Opens a raw byte stream to `authority` for a CONNECT with these headers.
    #[dfnode_base::compiled_once]
    pub async fn tunnel(
        &self,
        authority: &Authority,
        client: &HeaderMap,
    ) -> Result<Stream, UpstreamError> {
        Ok(Box::pin(self.client.tunnel(authority, client)).await?)
    }

    /// Checks that `authority` serves TLS with a trusted certificate, and pools the connection.
    #[dfnode_base::compiled_once]
    pub async fn handshake(&self, authority: &Authority) -> Result<(), UpstreamError> {
        let origin = Origin {
            scheme: Scheme::Https,
            authority: authority.clone(),
        };
        Ok(Box::pin(self.client.open(&origin)).await?)
    }

    /// Sends a request whose URI is absolute, over its [`Http2Link`] if it has one.
    #[dfnode_base::compiled_once]
    pub async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let uri = request.uri().clone();
        let sent = match request.extensions_mut().remove::<Http2Link>() {
            Some(link) => link.send(&self.client, request).await,
            None => self.client.send(request).await,
        };
        let response = sent?;
        if response.status() == StatusCode::UNAUTHORIZED {
            self.look_up_ahead(&uri);
        }
        Ok(response)
    }

    /// Starts to look up a server whose client will come back with a token. A pooled connection may be too old by then, and
    /// a slow look-up would add to the time for that response, whereas a plain client has it behind it.
    fn look_up_ahead(&self, uri: &Uri) {
        let dialer = self.client.dialer();
        let origin = Origin::of_uri(uri);
        // The look-up goes on without its caller, and a slow result is kept.
        origin.and_then(|it| dialer.addresses(&it, Duration::ZERO).now_or_never());
    }
}
