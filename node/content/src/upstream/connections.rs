//! The connections to upstreams, and how they fail.

use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::{Authority, Origin, Scheme};
use dfnode_http::{Body, Http2Link};
use dfnode_node::outbound::lookup::LookupError;
use dfnode_node::outbound::{
    DialConfig, DialError, Dialer, HttpClient, HttpError, Stream, TlsTrust,
};
use hyper::body::Incoming;
use hyper::{HeaderMap, Request, Response, StatusCode};
use tokio::time::timeout;

use super::Recent;

/// DNS timeout for upstreams. Container engines wait 15 s for a registry's first response, which must also cover
/// connecting and the handshake.
const LOOKUP_LIMIT: Duration = Duration::from_secs(9);
/// Combined timeout for lookup, connect and handshake, for the same reason.
const OPEN_LIMIT: Duration = Duration::from_secs(12);
/// How long a pod's request waits for the addresses of its upstream. The cache may serve it without them.
const CHECK_LIMIT: Duration = Duration::from_secs(1);
/// For this long after a timeout, an upstream gets only [`SHORT_LIMIT`], unless it responds.
const TIMED_OUT_AGE: Duration = Duration::from_mins(1);
const SHORT_LIMIT: Duration = Duration::from_secs(1);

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

    const fn is_timeout(&self) -> bool {
        match self {
            Self::Dial(error) | Self::Http(HttpError::Dial(error)) => matches!(
                error,
                DialError::Silent(..) | DialError::Unknown(_, LookupError::Silent(_))
            ),
            Self::Silent(_) => true,
            Self::Http(_) | Self::Broken(_) | Self::Down(_) | Self::Busy(_) => false,
        }
    }
}

/// Whether a status says that the upstream is down or busy.
pub fn is_unavailable(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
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
pub struct Connections {
    client: HttpClient,
    timed_out: Arc<Recent<Authority>>,
}

impl Connections {
    pub(crate) fn new(dialer: Arc<Dialer>, trust: TlsTrust) -> Self {
        Self {
            client: HttpClient::new(dialer, trust),
            timed_out: Arc::new(Recent::new(TIMED_OUT_AGE)),
        }
    }

    /// Checks that its callers may reach `origin`. Every connection is checked again.
    pub async fn check(&self, origin: &Origin) -> Result<(), DialError> {
        self.client.dialer().check(origin, CHECK_LIMIT).await
    }

    /// How long to wait for `authority`, which is the `usual` time unless it has timed out lately.
    pub fn patience(&self, authority: &Authority, usual: Duration) -> Duration {
        let short = self
            .timed_out
            .get(authority)
            .map(|()| usual.min(SHORT_LIMIT));
        short.unwrap_or(usual)
    }

    /// Records a timeout of `authority`. A further timeout does not renew the record, so a slow upstream eventually gets
    /// the usual limit again.
    pub fn note_timeout(&self, authority: &Authority) {
        if !self.timed_out.has(authority) {
            self.timed_out.insert(authority.clone(), ());
        }
    }

    /// Waits for a connection, only briefly if `authority` has timed out lately.
    async fn connect<T>(
        &self,
        authority: &Authority,
        limit: Duration,
        connecting: impl Future<Output = Result<T, impl Into<UpstreamError>>>,
    ) -> Result<T, UpstreamError> {
        let connected = match timeout(self.patience(authority, limit), connecting).await {
            Ok(connected) => connected.map_err(Into::into),
            Err(_) => Err(UpstreamError::Dial(DialError::Silent(
                authority.to_string(),
                self.patience(authority, limit),
            ))),
        };
        if connected.as_ref().is_err_and(UpstreamError::is_timeout) {
            self.note_timeout(authority);
        }
        connected
    }

    /// Opens a raw byte stream to `authority` for a CONNECT with these headers.
    pub async fn tunnel(
        &self,
        authority: &Authority,
        client: &HeaderMap,
    ) -> Result<Stream, UpstreamError> {
        let opening = Box::pin(self.client.tunnel(authority, client));
        let stream = self.connect(authority, Duration::MAX, opening).await?;
        self.timed_out.remove(authority);
        Ok(stream)
    }

    /// Checks that `authority` serves TLS with a trusted certificate, and pools the connection.
    pub async fn handshake(&self, authority: &Authority) -> Result<(), UpstreamError> {
        let origin = Origin {
            scheme: Scheme::Https,
            authority: authority.clone(),
        };
        let opening = Box::pin(self.client.open(&origin));
        self.connect(authority, OPEN_LIMIT, opening).await
    }

    /// Sends a request whose URI is absolute, over its [`Http2Link`] if it has one.
    pub async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let origin = Origin::of_uri(request.uri()).ok_or(HttpError::NoHost)?;
        let host = &origin.authority;
        if self.timed_out.has(host) {
            let opening = Box::pin(self.client.open(&origin));
            let opened = self.connect(host, SHORT_LIMIT, opening).await;
            if let Some(error) = opened.err().filter(UpstreamError::is_unreachable) {
                return Err(error);
            }
        }
        let sent = match request.extensions_mut().remove::<Http2Link>() {
            Some(link) => Box::pin(link.send(&self.client, request)).await,
            None => self.client.send(request).await,
        };
        let sent = sent.map_err(UpstreamError::from);
        match &sent {
            Ok(_) => self.timed_out.remove(host),
            Err(error) if error.is_timeout() => self.note_timeout(host),
            Err(_) => {}
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_shortens_the_wait_for_a_while() {
        let dialer = Arc::new(Dialer::new(dial_config()));
        let upstream = Connections::new(dialer, TlsTrust::new([]).unwrap());
        let host = Authority::parse("silent.example", Some(443)).unwrap();
        let wait = async || {
            let (began, never) = (
                Instant::now(),
                std::future::pending::<Result<(), DialError>>(),
            );
            let error = upstream
                .connect(&host, OPEN_LIMIT, never)
                .await
                .unwrap_err();
            assert!(error.is_outage());
            began.elapsed()
        };
        assert_eq!([wait().await, wait().await], [OPEN_LIMIT, SHORT_LIMIT]);
        advance(TIMED_OUT_AGE.saturating_sub(SHORT_LIMIT)).await;
        assert_eq!(wait().await, OPEN_LIMIT);
    }
}
