//! Outgoing TCP connections, direct or through an upstream proxy.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper::header::HeaderValue;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use url::Url;

use super::host_pattern::HostPattern;
use super::http_proxy::{HttpProxy, UnusableProxy};
use super::lookup::{self, LookupError, Names};
use super::origin::{Authority, Origin, Scheme};
use super::socket::keep_alive;

/// Maximum number of addresses tried per name.
const MAX_ADDRESSES: usize = 8;
/// Delay between the starts of two connection attempts.
const STAGGER: Duration = Duration::from_millis(250);

/// Settings for outgoing connections.
#[derive(Debug, Clone)]
pub struct DialConfig {
    /// The upstream HTTP proxy.
    pub proxy: Option<Url>,
    /// Hosts that are reached without that proxy.
    pub direct: Vec<HostPattern>,
    /// The listen address and `Via` name of this process's own proxy, for loop detection.
    pub own: Option<(SocketAddr, String)>,
    /// Upper bound on the DNS timeout, which otherwise follows the resolver's settings.
    pub lookup_limit: Duration,
    /// Connect timeout, excluding the DNS lookup. Default: 5 s.
    pub connect_limit: Duration,
}

impl Default for DialConfig {
    fn default() -> Self {
        Self {
            proxy: None,
            direct: Vec::new(),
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
    /// The upstream proxy did not open a tunnel to the host.
    #[error("the upstream proxy did not connect to {0}: {1}")]
    Proxy(String, String),
}

/// Opens TCP connections.
#[derive(Debug)]
pub struct Dialer {
    config: DialConfig,
    proxy: Option<HttpProxy>,
    names: Names,
}

/// A connection for requests to one origin.
#[derive(Debug)]
pub(super) struct Dialed {
    pub(super) stream: TcpStream,
    pub(super) forwarding: Option<Forwarding>,
}

/// Marks a connection to a forward proxy, which expects absolute URLs in requests.
#[derive(Debug)]
pub(super) struct Forwarding {
    /// The `Proxy-Authorization` value.
    pub(super) login: Option<HeaderValue>,
}

impl Dialer {
    /// Creates a dialer.
    ///
    /// # Errors
    /// If the proxy URL in `config` is unusable.
    pub fn new(config: DialConfig) -> Result<Self, UnusableProxy> {
        Ok(Self {
            proxy: config.proxy.as_ref().map(HttpProxy::new).transpose()?,
            config,
            names: Names::default(),
        })
    }

    /// Returns the `Via` name of this process's proxy.
    pub fn name(&self) -> Option<&str> {
        self.config.own.as_ref().map(|(_, name)| name.as_str())
    }

    pub(super) const fn connect_limit(&self) -> Duration {
        self.config.connect_limit
    }

    /// Opens a raw byte stream to `authority`, through a CONNECT tunnel if an upstream proxy applies.
    ///
    /// # Errors
    /// See [`DialError`].
    pub async fn dial(&self, authority: &Authority) -> Result<TcpStream, DialError> {
        let Some(proxy) = self.proxy_for(authority) else {
            return self.reach(authority).await;
        };
        let stream = self.reach(&proxy.authority).await?;
        let opened = proxy.open_tunnel(stream, authority, self.name());
        match timeout(self.config.connect_limit, opened).await {
            Ok(opened) => opened.map_err(|what| DialError::Proxy(authority.to_string(), what)),
            Err(_) => Err(self.silent(authority)),
        }
    }

    /// Opens a connection for requests to `origin`. An upstream proxy forwards plain HTTP request by request, because
    /// many allow CONNECT only to port 443.
    pub(super) async fn dial_origin(&self, origin: &Origin) -> Result<Dialed, DialError> {
        let proxy = self.proxy_for(&origin.authority);
        let (stream, forwarding) = match proxy.filter(|_| origin.scheme == Scheme::Http) {
            Some(proxy) => (
                self.reach(&proxy.authority).await?,
                Some(Forwarding {
                    login: proxy.login.clone(),
                }),
            ),
            None => (self.dial(&origin.authority).await?, None),
        };
        Ok(Dialed { stream, forwarding })
    }

    /// Resolves `authority`. Returns `None` if it is reached through a proxy, or the lookup fails or exceeds `limit`.
    pub async fn addresses(&self, authority: &Authority, limit: Duration) -> Option<Vec<IpAddr>> {
        if self.proxy_for(authority).is_some() {
            return None;
        }
        let found = self.names.find(authority.host(), limit).await.ok()?;
        Some(found.iter().map(SocketAddr::ip).collect())
    }

    /// Drops the cached DNS result for `authority`.
    pub(super) fn forget(&self, authority: &Authority) {
        self.names.forget(authority.host());
    }

    fn proxy_for(&self, authority: &Authority) -> Option<&HttpProxy> {
        let is_direct = || {
            let mut direct = self.config.direct.iter();
            direct.any(|pattern| pattern.matches(authority))
        };
        self.proxy.as_ref().filter(|_| !is_direct())
    }

    fn silent(&self, authority: &Authority) -> DialError {
        DialError::Silent(authority.to_string(), self.config.connect_limit)
    }

    async fn reach(&self, authority: &Authority) -> Result<TcpStream, DialError> {
        let limit = lookup::time_limit().min(self.config.lookup_limit);
        let found = self.names.find(authority.host(), limit).await;
        let found = found.map_err(|error| DialError::Unknown(authority.to_string(), error))?;
        let connecting = self.connect(authority, &found);
        let connected = timeout(self.config.connect_limit, connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(self.silent(authority)));
        if connected.is_err() {
            self.forget(authority);
        }
        connected
    }

    async fn connect(
        &self,
        authority: &Authority,
        found: &[SocketAddr],
    ) -> Result<TcpStream, DialError> {
        let mut tries: FuturesUnordered<_> = found
            .iter()
            .take(MAX_ADDRESSES)
            .zip(0..)
            .map(|(address, number)| async move {
                let mut address = *address;
                address.set_port(authority.port());
                sleep(STAGGER * number).await;
                TcpStream::connect(address).await
            })
            .collect();
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        while let Some(tried) = tries.next().await {
            match tried {
                Ok(stream) if self.is_own(&stream) => {
                    return Err(DialError::Loop(authority.to_string()));
                }
                Ok(stream) => {
                    keep_alive(&stream);
                    return Ok(stream);
                }
                Err(error) => last = error,
            }
        }
        Err(DialError::Refused(authority.to_string(), last))
    }

    /// Whether `stream` is connected to this process's own proxy.
    fn is_own(&self, stream: &TcpStream) -> bool {
        let Some((own, _)) = &self.config.own else {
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn dialing_skips_a_dead_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let dialer = Dialer::new(DialConfig::default()).unwrap();
        let authority = Authority::parse(&format!("two.example:{port}"), None).unwrap();
        // Nothing listens on the first address.
        let found = ["127.0.0.2:0", "127.0.0.1:0"].map(|address| address.parse().unwrap());
        let stream = dialer.connect(&authority, &found).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), listener.local_addr().unwrap());
        let nowhere = dialer.connect(&authority, &found[..1]).await;
        assert!(matches!(nowhere, Err(DialError::Refused(..))));
    }

    #[tokio::test]
    async fn upstream_proxy_tunnels_https_and_forwards_http() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = listener.local_addr().unwrap();
        let dialer = Dialer::new(DialConfig {
            proxy: Some(format!("http://me:secret@{there}").parse().unwrap()),
            direct: vec!["127.0.0.1".parse().unwrap()],
            ..DialConfig::default()
        });
        let dialer = dialer.unwrap();
        let origin = |text: &str| Origin::of_url(&text.parse().unwrap()).unwrap();

        let plain = dialer.dial_origin(&origin("http://a.invalid/")).await;
        let plain = plain.unwrap();
        let login = plain.forwarding.unwrap().login.unwrap();
        assert_eq!(login, "Basic bWU6c2VjcmV0");
        drop(listener.accept().await.unwrap());

        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = vec![0; 1000];
            let count = stream.read(&mut head).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nX").await.unwrap();
            String::from_utf8(head[..count].to_vec()).unwrap()
        });
        let secure = dialer.dial_origin(&origin("https://a.invalid/")).await;
        let mut secure = secure.unwrap();
        assert!(secure.forwarding.is_none());
        assert_eq!(secure.stream.read_u8().await.unwrap(), b'X');
        let head = served.await.unwrap();
        assert!(
            head.starts_with("CONNECT a.invalid:443 HTTP/1.1\r\n"),
            "{head}"
        );
        assert!(head.contains("Proxy-Authorization: Basic "), "{head}");

        let direct = dialer.dial_origin(&origin("http://127.0.0.1:1/")).await;
        assert!(matches!(direct, Err(DialError::Refused(..))));
    }
}
