//! Tests whether a node can be reached by UDP and by TCP, for `dfnode doctor`.
//!
//! A probe is the handshake of a link or lane, so every release answers it and proves its identity. It uses a throwaway
//! identity, which leaves existing links and lanes alone. It also uses a new port, because a stateful firewall passes
//! packets between the peer ports while the other side keeps sending.

mod extended_probe;
mod probe_limits;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::{MAX_ADDRS, Member, PeerId};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quinn::{Connection, Endpoint};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

pub(super) use self::extended_probe::answer;
pub use self::extended_probe::{MAX_TARGETS, Visit};
pub(super) use self::probe_limits::{IncomingProbes, is_visit};
use super::Transport;
use super::identity::Identity;
use crate::connection::{endpoint, key_proof};
use crate::crypto::tls::{self, TlsConfigs};
use crate::net::socket;

/// How long a handshake may take. TCP sends its third SYN after three seconds at the latest.
const PROBE_TIMEOUT: Duration = Duration::from_millis(3500);
/// The delay before the next address of a node is probed in parallel.
const HEAD_START: Duration = Duration::from_millis(150);

/// A node to probe.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Target {
    peer: Option<PeerId>,
    /// Its addresses.
    pub addrs: Vec<SocketAddr>,
}

impl Target {
    /// Any node at one of `addrs`.
    pub fn at(addrs: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            peer: None,
            addrs: addrs.into_iter().collect(),
        }
    }
}

impl From<&Member> for Target {
    fn from(member: &Member) -> Self {
        Self {
            peer: Some(member.peer),
            addrs: member.addrs.clone(),
        }
    }
}

/// The outcome of a probe by one protocol, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// The node completed the handshake.
    Answered,
    /// Another node or program is at the address.
    Other,
    /// The connection was refused.
    Refused,
    /// There was no response, or no route.
    #[serde(other)]
    Silent,
}

/// The outcome of probing a node, at its best address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathProbe {
    /// The expected node or, if none was expected, the one that answered.
    pub peer: Option<PeerId>,
    /// The address.
    pub addr: SocketAddr,
    /// The outcome by UDP.
    pub udp: Reach,
    /// The outcome by TCP.
    pub tcp: Reach,
}

impl PathProbe {
    /// Whether the node answered by both protocols.
    pub fn is_open(&self) -> bool {
        self.udp == Reach::Answered && self.tcp == Reach::Answered
    }
}

/// The socket and identity for one round of probes.
pub struct Prober {
    transport: Transport,
    me: PeerId,
    endpoint: Endpoint,
    connector: TlsConnector,
}

impl Transport {
    /// Opens a socket for probes.
    #[doc(hidden)]
    pub fn prober(&self) -> io::Result<Prober> {
        let identity = Identity::generate();
        let tls = TlsConfigs::for_probes(&identity).map_err(io::Error::other)?;
        let mut anonymous = rustls::ClientConfig::clone(tls.lanes.connector.config());
        anonymous.client_auth_cert_resolver = Arc::new(NoCertificate);
        let socket = socket::bind_udp(SocketAddr::new(self.0.local.ip(), 0))?;
        Ok(Prober {
            transport: self.clone(),
            me: identity.peer(),
            endpoint: endpoint::start_client(socket, endpoint::client_config(&tls.client))?,
            connector: Arc::new(anonymous).into(),
        })
    }
}

impl Prober {
    /// Returns the best path to `target`, with its connection. Returns `None` if there is no address to probe.
    async fn probe(&self, target: &Target) -> Option<(PathProbe, Option<Connection>)> {
        let mut probes = FuturesUnordered::new();
        for (rank, addr) in (0_u32..).zip(self.addrs_of(target)) {
            probes.push(async move {
                sleep(HEAD_START * rank).await;
                (rank, self.probe_addr(addr, target.peer).await)
            });
        }
        let mut failed = Vec::new();
        while let Some((rank, probed)) = probes.next().await {
            if probed.0.is_open() {
                return Some(probed);
            }
            failed.push((rank, probed));
        }
        let best = failed
            .into_iter()
            .min_by_key(|(rank, (path, _))| (path.udp, path.tcp, *rank));
        best.map(|(_, probed)| probed)
    }

    /// If this node already uses one of the target's addresses, only that one counts: packets and lanes go there.
    fn addrs_of(&self, target: &Target) -> Vec<SocketAddr> {
        let used = target
            .peer
            .and_then(|peer| self.transport.places_of(&peer)[0]);
        if let Some(used) = used.filter(|used| target.addrs.contains(used)) {
            return vec![used];
        }
        let is_allowed = |addr: &SocketAddr| !self.transport.0.demux.is_blocked(*addr);
        target
            .addrs
            .iter()
            .copied()
            .filter(is_allowed)
            .take(MAX_ADDRS)
            .collect()
    }

    async fn probe_addr(
        &self,
        addr: SocketAddr,
        expected: Option<PeerId>,
    ) -> (PathProbe, Option<Connection>) {
        let (udp, tcp) = tokio::join!(
            timeout(PROBE_TIMEOUT, self.by_udp(addr)),
            timeout(PROBE_TIMEOUT, Box::pin(self.by_tcp(addr))),
        );
        let connection = udp.unwrap_or(Err(Reach::Silent));
        let udp = connection
            .clone()
            .and_then(|connection| key_proof::peer_at(&connection).map_err(|_| Reach::Other));
        let tcp = tcp.unwrap_or(Err(Reach::Silent));
        let peer = expected.or_else(|| udp.or(tcp).ok());
        let [udp, tcp] = [udp, tcp].map(|found| match found {
            Ok(found) if Some(found) == peer => Reach::Answered,
            Ok(_) => Reach::Other,
            Err(reach) => reach,
        });
        let connection = connection.ok().filter(|_| udp == Reach::Answered);
        (
            PathProbe {
                peer,
                addr,
                udp,
                tcp,
            },
            connection,
        )
    }

    async fn by_udp(&self, addr: SocketAddr) -> Result<Connection, Reach> {
        let connecting = self.endpoint.connect(addr, tls::SERVER_NAME);
        connecting
            .map_err(|_| Reach::Silent)?
            .await
            .map_err(|_| Reach::Refused)
    }

    async fn by_tcp(&self, addr: SocketAddr) -> Result<PeerId, Reach> {
        let stream = match TcpStream::connect(addr).await {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(Reach::Refused);
            }
            Err(_) => return Err(Reach::Silent),
        };
        match self.connector.connect(tls::server_name(), stream).await {
            Ok(stream) => tls::peer_behind(stream.get_ref().1).ok_or(Reach::Other),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Reach::Other),
            Err(_) => Err(Reach::Refused),
        }
    }
}

/// Makes the acceptor of a TCP probe hang up after it has identified itself, instead of waiting for a link.
#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
