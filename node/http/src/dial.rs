//! Outgoing TCP connections, direct or through an upstream proxy.
//!
//! A source cannot make the node bypass its proxy by sending status 508 (loop detected). The node believes in a loop
//! only if its own proxy has received the request, or if a `CONNECT` got that status. It remembers at most 1024 such
//! origins.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::dns::{LookupError, Names};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::header::{HeaderMap, HeaderValue};
use tokio::net::TcpStream;
use tokio::select;
use tokio::time::{sleep, timeout};

use self::ack_timeout::{AckTimeoutSocket, keep_alive};
use self::http_proxy::HttpProxy;
use self::routes::Routes;
use self::stream::Stream;
use super::allowlist::{Allowlist, Forbidden};
use super::host_dns_fallback;
use super::origin::{Authority, Origin, Scheme};
use super::tls::{TlsError, TlsTrust};

/// Maximum number of addresses tried per name.
const MAX_ADDRESSES: usize = 32;
/// The limit on each step of opening a connection for a download. Linux itself gives up on a silent address after 127 s.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(150);
/// How often a new attempt starts beside the first. The kernel's own retries grow to a minute apart, and keep the address.
const REDIAL_INTERVAL: Duration = Duration::from_secs(5);
/// The next address is tried after this long, or as soon as an attempt fails.
const STAGGER: Duration = Duration::from_millis(250);
/// Timeout for resolving a name that a proxy on another host connects to. Such a host often has no working DNS.
const PROXIED_LOOKUP_LIMIT: Duration = Duration::from_millis(500);

/// Settings for outgoing connections.
#[derive(Debug, Clone)]
pub struct DialConfig {
    /// The upstream proxies.
    pub routes: Arc<Routes>,
    /// The listen address of this process's own proxy, which is never a valid destination.
    pub own: Option<SocketAddr>,
    /// Upper bound on the DNS timeout, which otherwise follows the resolver's settings.
    pub lookup_limit: Duration,
    /// Connect timeout, excluding the DNS lookup and the TLS handshake. Default: 5 s.
    pub connect_limit: Duration,
}

impl Default for DialConfig {
    fn default() -> Self {
        Self {
            routes: Arc::default(),
            own: None,
            lookup_limit: Duration::MAX,
            connect_limit: Duration::from_secs(5),
        }
    }
}

/// Why connecting failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The DNS lookup failed.
    #[error("cannot find {0}: {1}")]
    Unknown(String, #[source] LookupError),
    /// No address accepted the connection.
    #[error("cannot reach {0}: {1}")]
    Refused(String, #[source] io::Error),
    /// The attempt timed out.
    #[error("cannot reach {0}: no answer within {1:?}")]
    Silent(String, Duration),
    /// The address is this process's own proxy.
    #[error("{0} leads back to this proxy")]
    Loop(String),
    /// The upstream proxy itself is unreachable.
    #[error("upstream proxy: {0}")]
    Proxy(Box<Self>),
    /// The upstream proxy did not open a tunnel to the host.
    #[error("the upstream proxy {proxy} did not connect to {host}: {what}")]
    Tunnel {
        /// The proxy's host and port.
        proxy: String,
        /// The destination.
        host: String,
        /// The status of the proxy's response, if it sent one.
        status: Option<u16>,
        /// The reason.
        what: String,
    },
}

impl DialError {
    /// Whether an [`Allowlist`] refused the host, which says nothing about the host's health.
    #[doc(hidden)]
    pub fn is_forbidden(&self) -> bool {
        let Self::Refused(_, error) = self else {
            return false;
        };
        error
            .get_ref()
            .is_some_and(<dyn Error + Send + Sync>::is::<Forbidden>)
    }

    /// See [`HttpError::is_gap`](super::HttpError::is_gap).
    pub(super) fn is_gap(&self) -> bool {
        use io::ErrorKind::{
            AddrNotAvailable, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut,
        };
        match self {
            Self::Unknown(..) | Self::Silent(..) => true,
            Self::Refused(_, error) => matches!(
                error.kind(),
                AddrNotAvailable | HostUnreachable | NetworkDown | NetworkUnreachable | TimedOut
            ),
            Self::Proxy(error) => error.is_gap(),
            Self::Tunnel { status, .. } => matches!(status, Some(502..=504)),
            Self::Loop(_) => false,
        }
    }

    /// Whether the upstream proxy forbids the connection or is not trusted, so that a retry fails too.
    #[doc(hidden)]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Tunnel { status, .. } => matches!(status, Some(401 | 403 | 405 | 407)),
            Self::Proxy(error) => error.is_final(),
            Self::Refused(_, error) => {
                let tls = error.get_ref().and_then(|error| error.downcast_ref());
                self.is_forbidden() || tls.is_some_and(TlsError::is_final)
            }
            Self::Unknown(..) | Self::Silent(..) | Self::Loop(_) => false,
        }
    }
}

/// Opens TCP connections.
#[derive(Debug)]
pub struct Dialer {
    config: DialConfig,
    names: Names,
    allowlist: Option<Arc<Allowlist>>,
}

/// A connection for requests to one origin.
#[derive(Debug)]
pub(super) struct DialedConnection {
    pub(super) stream: Stream,
    pub(super) forwarding: Option<ViaForwardProxy>,
}

/// Marks a connection to a forward proxy, which expects absolute URLs in requests.
#[derive(Debug)]
pub(super) struct ViaForwardProxy {
    /// The `Proxy-Authorization` value.
    pub(super) login: Option<HeaderValue>,
}

impl Dialer {
    /// Creates a dialer.
    pub fn new(config: DialConfig) -> Self {
        Self {
            config,
            names: Names::default(),
            allowlist: None,
        }
    }

    /// Creates a dialer with the same settings that connects only to the hosts that `allowlist` allows.
    #[must_use]
    pub fn confined_to(&self, allowlist: Arc<Allowlist>) -> Self {
        Self {
            allowlist: Some(allowlist),
            ..Self::new(self.config.clone())
        }
    }

    /// Checks `origin` against the allowlist, if there is one, with the addresses that it resolves to within `limit`.
    ///
    /// # Errors
    /// If the origin is not allowed.
    pub async fn check(&self, origin: &Origin, limit: Duration) -> Result<(), DialError> {
        let Some(allowlist) = &self.allowlist else {
            return Ok(());
        };
        // Other names are not even looked up.
        allowlist.check(&origin.authority, [])?;
        let found = self.addresses(origin, limit).await;
        allowlist.check(&origin.authority, found.into_iter().flatten())
    }

    pub(super) const fn allowlist(&self) -> Option<&Arc<Allowlist>> {
        self.allowlist.as_ref()
    }

    /// Returns the upstream proxies.
    pub fn routes(&self) -> &Routes {
        &self.config.routes
    }

    /// Like [`HttpClient::tunnel`](super::HttpClient::tunnel), but returns the TCP connection itself.
    ///
    /// # Errors
    /// See [`DialError`]. It also fails if an `https://` upstream proxy applies.
    pub async fn dial(
        &self,
        authority: &Authority,
        client: &HeaderMap,
    ) -> Result<TcpStream, DialError> {
        let stream = self.open(authority, client, None).await?;
        stream.into_tcp().ok_or_else(|| needs_tls(authority))
    }

    /// Opens a raw byte stream to `authority`. `trust` verifies an `https://` upstream proxy.
    #[dfnode_base::compiled_once]
    pub(super) async fn open(
        &self,
        authority: &Authority,
        client: &HeaderMap,
        trust: Option<&TlsTrust>,
    ) -> Result<Stream, DialError> {
        let origin = Origin {
            scheme: Scheme::Https,
            authority: authority.clone(),
        };
        if let Some((proxy, stream)) = self.reach_proxy(&origin, trust).await? {
            let via = self.routes().via().after(client);
            // The proxy resolves the name before it responds.
            let limit = self.lookup_limit() + self.config.connect_limit;
            match timeout(limit, proxy.open_tunnel(stream, authority, &via)).await {
                Ok(Err(DialError::Tunnel {
                    status: Some(508), ..
                })) => {}
                // A proxy in between may replace the 508 with another status.
                Ok(Err(_)) if self.routes().is_looping(&origin) => {}
                Ok(opened) => return opened,
                Err(_) => {
                    let silent = DialError::Silent(authority.to_string(), limit);
                    return Err(DialError::Proxy(Box::new(silent)));
                }
            }
        }
        self.reach_directly(authority).await
    }

    /// Opens a connection for requests to `origin`. An upstream proxy forwards plain HTTP request by request, because
    /// many allow CONNECT only to port 443.
    #[dfnode_base::compiled_once]
    pub(super) async fn dial_origin(
        &self,
        origin: &Origin,
        trust: &TlsTrust,
    ) -> Result<DialedConnection, DialError> {
        let (stream, forwarding) = if origin.scheme == Scheme::Https {
            let client = HeaderMap::new();
            (
                self.open(&origin.authority, &client, Some(trust)).await?,
                None,
            )
        } else if let Some((proxy, stream)) = self.reach_proxy(origin, Some(trust)).await? {
            let login = proxy.login.clone();
            (stream, Some(ViaForwardProxy { login }))
        } else {
            (self.reach_directly(&origin.authority).await?, None)
        };
        Ok(DialedConnection { stream, forwarding })
    }

    /// Resolves the host of `origin`. Returns `None` if the lookup fails or exceeds `limit`.
    ///
    /// The result matters behind a proxy too, which may run on this host or lead back to this node.
    pub async fn addresses(&self, origin: &Origin, mut limit: Duration) -> Option<Vec<IpAddr>> {
        let authority = &origin.authority;
        let proxy = self.routes().proxy_for(origin);
        if proxy.is_some_and(|proxy| !proxy.is_local()) {
            limit = limit.min(PROXIED_LOOKUP_LIMIT);
        }
        let found = host_dns_fallback::find(&self.names, authority, limit)
            .await
            .ok()?;
        Some(found.iter().map(SocketAddr::ip).collect())
    }

    /// Drops the cached DNS result for `authority`.
    pub(super) fn forget(&self, authority: &Authority) {
        self.names.forget(authority.host());
    }

    /// Connects to the proxy for `origin`. Returns `None` if the origin is reached directly.
    async fn reach_proxy(
        &self,
        origin: &Origin,
        trust: Option<&TlsTrust>,
    ) -> Result<Option<(&HttpProxy, Stream)>, DialError> {
        let Some(proxy) = self.routes().proxy_for(origin) else {
            return Ok(None);
        };
        self.check(origin, self.lookup_limit()).await?;
        let stream = match self.reach(&proxy.authority, None).await {
            // The handshake's state would enlarge the future of every request.
            Ok(stream) if proxy.is_tls => {
                Box::pin(self.secure(&proxy.authority, stream, trust)).await
            }
            Ok(stream) => Ok(Stream::plain(stream)),
            Err(DialError::Refused(..)) if proxy.is_optional => return Ok(None),
            Err(error) => Err(error),
        };
        let stream = stream.map_err(|error| DialError::Proxy(Box::new(error)))?;
        Ok(Some((proxy, stream)))
    }

    /// Performs the TLS handshake with an `https://` upstream proxy.
    async fn secure(
        &self,
        proxy: &Authority,
        stream: TcpStream,
        trust: Option<&TlsTrust>,
    ) -> Result<Stream, DialError> {
        let trust = trust.ok_or_else(|| needs_tls(proxy))?;
        let secured = trust
            .handshake(
                proxy,
                AckTimeoutSocket::new(stream),
                CONNECT_LIMIT,
                |config| config,
            )
            .await;
        let failed = |error| DialError::Refused(proxy.to_string(), io::Error::other(error));
        secured.map(Stream::tls).map_err(failed)
    }

    async fn reach_directly(&self, authority: &Authority) -> Result<Stream, DialError> {
        let stream = self.reach(authority, self.allowlist.as_deref()).await?;
        if self.is_own(&stream) {
            return Err(DialError::Loop(authority.to_string()));
        }
        Ok(Stream::plain(stream))
    }

    fn lookup_limit(&self) -> Duration {
        CONNECT_LIMIT.min(self.config.lookup_limit)
    }

    fn silent(&self, authority: &Authority) -> DialError {
        DialError::Silent(authority.to_string(), self.config.connect_limit)
    }

    #[dfnode_base::compiled_once]
    async fn reach(
        &self,
        authority: &Authority,
        allowlist: Option<&Allowlist>,
    ) -> Result<TcpStream, DialError> {
        let found = self.resolve(authority, allowlist).await?;
        let connecting = async {
            select! {
                first = self.connect(authority, &found) => first,
                later = self.redial(authority, allowlist) => Ok(later),
            }
        };
        let connected = timeout(self.config.connect_limit, connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(self.silent(authority)));
        if connected.is_err() {
            self.forget(authority);
        }
        connected
    }

    #[dfnode_base::compiled_once]
    async fn resolve(
        &self,
        authority: &Authority,
        allowlist: Option<&Allowlist>,
    ) -> Result<Vec<SocketAddr>, DialError> {
        allowlist.map_or(Ok(()), |list| list.check(authority, []))?;
        let found = host_dns_fallback::find(&self.names, authority, self.lookup_limit()).await;
        let found = found.map_err(|error| DialError::Unknown(authority.to_string(), error))?;
        // These are the addresses that are dialled, so a name cannot change after its check.
        let addresses = found.iter().map(SocketAddr::ip);
        allowlist.map_or(Ok(()), |list| list.check(authority, addresses))?;
        Ok(alternating(&found))
    }

    /// Makes further attempts while the first has no answer. Only the first can fail the connection.
    async fn redial(&self, authority: &Authority, allowlist: Option<&Allowlist>) -> TcpStream {
        sleep(REDIAL_INTERVAL).await;
        loop {
            let attempt = async {
                let found = self.resolve(authority, allowlist).await?;
                self.connect(authority, &found).await
            };
            select! {
                Ok(stream) = Box::pin(attempt) => return stream,
                () = sleep(REDIAL_INTERVAL) => {}
            }
        }
    }

    async fn connect(
        &self,
        authority: &Authority,
        found: &[SocketAddr],
    ) -> Result<TcpStream, DialError> {
        let mut untried = found.iter().copied();
        let mut tries = FuturesUnordered::new();
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        loop {
            if let Some(mut address) = untried.next() {
                address.set_port(authority.port());
                tries.push(dfnode_base::simulated::connect(address));
            }
            match timeout(STAGGER, tries.next()).await {
                Ok(Some(Ok(stream))) => {
                    keep_alive(&stream);
                    return Ok(stream);
                }
                // A refusal is the server's own answer, so it says more than a missing route to another address.
                Ok(Some(Err(error))) if last.kind() != io::ErrorKind::ConnectionRefused => {
                    last = error;
                }
                Ok(None) => return Err(DialError::Refused(authority.to_string(), last)),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    /// Whether `stream` is connected to this process's own proxy.
    fn is_own(&self, stream: &TcpStream) -> bool {
        let Some(own) = &self.config.own else {
            return false;
        };
        let (Ok(there), Ok(here)) = (stream.peer_addr(), stream.local_addr()) else {
            return false;
        };
        there.port() == own.port()
            && (there.ip() == here.ip() || there.ip().is_loopback())
            && (own.ip().is_unspecified() || own.ip() == there.ip())
    }
}

/// Lets IPv6 and IPv4 take turns, beginning with the resolver's choice, because one of them may not work (RFC 8305).
fn alternating(found: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_preferred = |address: &SocketAddr| address.is_ipv6() == found[0].is_ipv6();
    let (preferred, others): (Vec<_>, Vec<_>) = found.iter().copied().partition(is_preferred);
    let turns = (0..found.len()).flat_map(|turn| [preferred.get(turn), others.get(turn)]);
    turns.flatten().take(MAX_ADDRESSES).copied().collect()
}

fn needs_tls(authority: &Authority) -> DialError {
    let why = "a bare TCP connection cannot lead through an https:// proxy";
    DialError::Refused(authority.to_string(), io::Error::other(why))
}

pub(crate) mod ack_timeout;
pub(crate) mod half_closed;
pub(crate) mod http_proxy;
pub(crate) mod no_proxy;
pub(crate) mod routes;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
