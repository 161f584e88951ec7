//! The transport between nodes. One port carries QUIC links and sealed packets over UDP, and blocks over TCP.
//!
//! A connection becomes a usable [`Link`] only after both ends have proved that they hold the cluster key. All events
//! arrive through one queue, [`Incoming`].
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

mod blocks;
pub mod cluster_key;
pub mod compression;
mod connection;
mod crypto;
pub mod discovery;
mod event_queue;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
pub mod identity;
mod lane;
mod link;
mod links;
mod net;
mod probe;
pub mod requests;
mod streams;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dfnode_base::ambient;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockIndex, TaskId};
use quinn::{Endpoint, Runtime, TokioRuntime};
use tokio_util::sync::CancellationToken;

pub use self::blocks::header::BlockHeader;
pub use self::blocks::stream::SendBlockError;
pub use self::blocks::throttle::Throttle;
pub use self::connection::close::Close;
use self::connection::denylist::RefusedPeers;
pub use self::connection::dial::ConnectError;
pub use self::connection::duplicate_identity::DuplicateDetector;
use self::connection::handshakes::HandshakeLimiter;
use self::connection::key_proof::{LocalPeer, StartId};
use self::crypto::seal::Seal;
pub use self::crypto::seal::{MAX_PACKET_BODY_BYTES, PacketKind, SEAL_BYTES};
use self::crypto::tls::TlsConfigs;
pub use self::crypto::tls::TlsError;
use self::event_queue::EventSender;
pub use self::event_queue::{Arrival, BlockPermit, Incoming};
pub use self::lane::{LaneBudget, MAX_LANES};
pub use self::link::Link;
use self::links::Links;
pub use self::net::addresses::in_own_subnets;
use self::net::demux::{Demux, PacketSink};
pub use self::net::private_ranges::is_private;
pub use self::net::socket::{SOCKET_BUFFER_BYTES, is_lost};
pub use self::probe::{MAX_TARGETS, Prober, Target};
pub use self::probe::{PathProbe, Reach, Visit};
pub use self::streams::control::SendMessageError;
pub use self::streams::push_pull::{SyncAnswer, SyncError, SyncReply};
use crate::cluster_key::ClusterKeys;
use crate::identity::Identity;

/// The port that nodes use unless told otherwise.
pub const DEFAULT_PORT: u16 = 65_000;

/// The configuration of a [`Transport`].
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// The listen address. Port 0 picks a free port, and `[::]` includes IPv4.
    pub listen: SocketAddr,
    /// This node's identity.
    pub identity: Identity,
    /// The keys that prove cluster membership.
    pub keys: ClusterKeys,
    /// If given, links exist only with these peers.
    pub allow: Option<BTreeSet<PeerId>>,
    /// If not empty, these are advertised instead of the interfaces' addresses.
    pub advertise: Vec<SocketAddr>,
}

/// Why the transport does not start.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The port is taken or the address is not this host's.
    #[error("cannot listen on UDP {addr}")]
    Listen {
        /// The listen address.
        addr: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// An open cluster must not be reachable from the internet.
    #[error(
        "an open cluster does not listen on or advertise the public address {0}: use a cluster key"
    )]
    PublicAddress(SocketAddr),
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A cheaply cloneable handle to the transport, which stops on [`Transport::shutdown`] or when its [`Incoming`] is
/// dropped.
#[derive(Clone, Debug)]
pub struct Transport(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    me: PeerId,
    start: StartId,
    keys: ClusterKeys,
    local: SocketAddr,
    udp_buffer_bytes: usize,
    advertise: Vec<SocketAddr>,
    endpoint: Endpoint,
    lanes: lane::LaneHandshaker,
    demux: Arc<Demux>,
    packet_receiver: Arc<PacketReceiver>,
    links: Arc<Links>,
    handshakes: Arc<HandshakeLimiter>,
    refused: RefusedPeers,
    visitors: probe::IncomingProbes,
    requests: requests::Requests,
    twins: DuplicateDetector,
    arrivals: EventSender,
    stop: CancellationToken,
    /// Fires after `stop`, once the peers have been told or the time for telling them has run out.
    ended: CancellationToken,
}

/// Opens and queues incoming sealed packets.
#[derive(Debug)]
struct PacketReceiver {
    seal: Seal,
    /// Weak to avoid a cycle: links own the socket, which owns this receiver.
    links: Weak<Links>,
    arrivals: EventSender,
}

impl PacketSink for PacketReceiver {
    fn receive(&self, packet: &mut [u8], addr: SocketAddr) {
        match self.seal.open(packet, addr) {
            Ok(opened) => {
                // Trust the address only if the replay filter does, because the packet may be a replay.
                if self.seal.addr_of(&opened.from) == Some(addr)
                    && let Some(links) = self.links.upgrade()
                {
                    links.heard(&opened.from, addr);
                }
                self.arrivals.offer_packet(Arrival::Packet {
                    kind: opened.kind,
                    from: opened.from,
                    addr,
                    bytes: Bytes::copy_from_slice(opened.body),
                });
            }
            Err(error) => tracing::trace!(%addr, %error, "a packet was dropped"),
        }
    }
}

impl Transport {
    /// Binds the socket and starts to listen.
    ///
    /// # Errors
    ///
    /// If the address cannot be bound, or is public in an open cluster.
    #[expect(
        clippy::unused_async,
        reason = "it needs a runtime, which asynchronous code is sure to have"
    )]
    pub async fn bind(config: TransportConfig) -> Result<(Self, Incoming), BindError> {
        Self::bind_with(config, false)
    }

    /// Like [`Self::bind`]. With `standard_tls`, lanes stay inside TLS whatever a peer offers.
    #[doc(hidden)]
    pub fn bind_with(
        config: TransportConfig,
        standard_tls: bool,
    ) -> Result<(Self, Incoming), BindError> {
        let protocols = if standard_tls {
            crypto::tls::STANDARD_TLS
        } else if lane::has_fast_aegis() {
            crypto::tls::SUPPORTED
        } else {
            crypto::tls::WITHOUT_AEGIS
        };
        Self::speaking(&protocols, lane::LaneScaler::of_host(), config)
    }

    fn speaking(
        protocols: &crypto::tls::Protocols,
        spread: lane::LaneScaler,
        config: TransportConfig,
    ) -> Result<(Self, Incoming), BindError> {
        let TransportConfig {
            listen,
            identity,
            keys,
            allow,
            advertise,
        } = config;
        let is_open = keys.is_open();
        if is_open {
            check_private(listen, &advertise)?;
        }
        let listen_error = |source| BindError::Listen {
            addr: listen,
            source,
        };
        let stop = CancellationToken::new();
        let (arrivals, incoming) = event_queue::queue(stop.clone().drop_guard());
        let links = Arc::<Links>::default();
        let packet_receiver = Arc::new(PacketReceiver {
            seal: Seal::new(identity.peer(), &keys),
            links: Arc::downgrade(&links),
            arrivals: arrivals.clone(),
        });
        let (socket, listener) = net::socket::bind_both(listen).map_err(listen_error)?;
        let udp_buffer_bytes = net::socket::granted_buffer_bytes(&socket).map_err(listen_error)?;
        let packets = socket.try_clone().map_err(listen_error)?;
        let socket = TokioRuntime.wrap_udp_socket(socket).map_err(listen_error)?;
        let local = socket.local_addr().map_err(listen_error)?;
        let demux = Demux::new(socket, packets, Arc::clone(&packet_receiver) as _, is_open);
        let demux = Arc::new(demux.map_err(listen_error)?);
        let tls = TlsConfigs::speaking(protocols, &identity, allow.map(Arc::new))?;
        let lanes = lane::LaneHandshaker::new(tls.lanes.clone(), spread);
        let twins = DuplicateDetector::new(tls.certificate.clone());
        let requests = requests::Requests::new(connection::endpoint::client_config(&tls.requests));
        let ended = CancellationToken::new();
        let endpoint =
            connection::endpoint::start(Arc::clone(&demux), tls, &identity, ended.clone());
        let endpoint = endpoint.map_err(listen_error)?;
        let shared = Arc::new(Shared {
            me: identity.peer(),
            start: ambient::random_bytes(),
            keys,
            local,
            udp_buffer_bytes,
            advertise,
            endpoint,
            lanes,
            demux,
            packet_receiver,
            links,
            handshakes: Arc::default(),
            refused: RefusedPeers::default(),
            visitors: probe::IncomingProbes::new(),
            requests,
            twins,
            arrivals,
            stop,
            ended,
        });
        if is_open {
            tracing::warn!(
                "open cluster: anyone on this network may join it; packets from public addresses are dropped"
            );
        }
        tokio::spawn(Arc::clone(&shared).serve());
        lane::listen(&shared, listener);
        Ok((Self(shared), incoming))
    }

    /// This node's id.
    pub fn me(&self) -> PeerId {
        self.0.me
    }

    #[doc(hidden)]
    pub fn twins(&self) -> &DuplicateDetector {
        &self.0.twins
    }

    #[doc(hidden)]
    pub fn lane_budget(&self) -> Arc<LaneBudget> {
        Arc::clone(&self.0.lanes.budget)
    }

    /// The size of the UDP socket's smaller buffer.
    #[doc(hidden)]
    pub fn udp_buffer_bytes(&self) -> usize {
        self.0.udp_buffer_bytes
    }

    /// Where the socket is bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local
    }

    /// This node's reachable addresses, best first. Each call queries the interfaces unless addresses are configured.
    pub fn advertised(&self) -> Vec<SocketAddr> {
        if self.0.advertise.is_empty() {
            net::addresses::advertised(self.0.local, self.0.keys.is_open())
        } else {
            let with_port = |addr: &SocketAddr| match addr.port() {
                0 => SocketAddr::new(addr.ip(), self.0.local.port()),
                _ => *addr,
            };
            self.0.advertise.iter().map(with_port).collect()
        }
    }

    /// Seals a packet and sends it to all addresses of one peer, which accepts it at most once. A body longer than
    /// [`MAX_PACKET_BODY_BYTES`] is dropped.
    ///
    /// Returns whether this host has a route to any of the addresses.
    pub fn send_packet(
        &self,
        kind: PacketKind,
        to: impl IntoIterator<Item = SocketAddr>,
        body: &[u8],
    ) -> bool {
        if body.len() > MAX_PACKET_BODY_BYTES {
            tracing::error!(bytes = body.len(), "a packet is too long to be sent");
            return true;
        }
        let packet = self.0.packet_receiver.seal.seal(kind, body);
        let mut has_way = false;
        for addr in to {
            match self.0.demux.send_packet(&packet, addr) {
                Ok(()) => has_way = true,
                Err(error) => tracing::trace!(to = %addr, %error, "a packet was not sent"),
            }
        }
        has_way
    }

    /// Returns a link to the peer at one of `addrs`, dialling if necessary. If `expect` is given, the peer must match.
    ///
    /// A new link is also reported as [`Arrival::LinkUp`].
    ///
    /// # Errors
    ///
    /// If no address leads to an admitted peer. The most informative error is returned.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives up the dials that have not become a link.
    pub async fn connect(
        &self,
        addrs: &[SocketAddr],
        expect: Option<PeerId>,
    ) -> Result<Link, ConnectError> {
        connection::dial::connect(&self.0, addrs, expect).await
    }

    /// The open link to `peer`.
    pub fn link(&self, peer: &PeerId) -> Option<Link> {
        self.0.links.get(peer)
    }

    /// Returns all links.
    pub fn links(&self) -> Vec<Link> {
        self.0.links.all()
    }

    /// Ends the link to `peer`, if there is one; `LinkDown` follows.
    pub fn close(&self, peer: &PeerId, why: Close) {
        if let Some(link) = self.0.links.get(peer) {
            link.close(why);
        }
    }

    /// Closes the link to `peer` and refuses new ones until `until`.
    pub fn refuse(&self, peer: PeerId, until: Now) {
        self.0.refused.insert(peer, until);
        self.close(&peer, Close::Refused);
    }

    /// Stops receiving a block. Events that are already queued are still delivered.
    pub fn stop_receive(&self, peer: &PeerId, task: &TaskId, block: BlockIndex) {
        if let Some(link) = self.0.links.get(peer) {
            link.receiving().stop(task, block);
        }
    }

    /// The likely addresses of `peer`: that of its link and [`Self::elsewhere`] or, without a link, the source of its
    /// newest packet.
    pub fn places_of(&self, peer: &PeerId) -> [Option<SocketAddr>; 2] {
        match self.link(peer) {
            Some(link) => [Some(link.remote()), self.elsewhere(peer)],
            None => [self.0.packet_receiver.seal.addr_of(peer), None],
        }
    }

    /// The other address that `peer` has sent from since its link last received data, a hint that the link is dead. A
    /// replayed packet can fake this, so keep using the link's address too.
    pub fn elsewhere(&self, peer: &PeerId) -> Option<SocketAddr> {
        self.0.links.elsewhere(peer)
    }

    /// Whether this host has a route to `to`, an address of another host.
    pub fn has_way(&self, to: SocketAddr) -> bool {
        let local = self.0.local;
        let speaks = to.is_ipv4() == local.is_ipv4() || local.ip() == Ipv6Addr::UNSPECIFIED;
        // Container bridges have the same address on every host, so such a route leads back here.
        let is_other = |from: IpAddr| from != to.ip() || from.is_loopback();
        speaks
            && !self.0.demux.is_blocked(to)
            && net::socket::route_source(None, to).is_ok_and(is_other)
    }

    /// Records a peer's advertised addresses. If the peer restarts at one of them, responses go there at once.
    pub fn set_told_addrs(&self, peer: &PeerId, addrs: &[SocketAddr]) {
        self.0.packet_receiver.seal.set_advertised(peer, addrs);
    }

    /// Closes all links and the socket; resolves when the other ends know, or after half a second.
    pub async fn shutdown(&self) {
        self.0.stop.cancel();
        self.0.ended.cancelled().await;
    }
}

fn check_private(listen: SocketAddr, advertise: &[SocketAddr]) -> Result<(), BindError> {
    let listen = (!listen.ip().is_unspecified()).then_some(&listen);
    match advertise
        .iter()
        .chain(listen)
        .find(|addr| !is_private(addr.ip()))
    {
        Some(public) => Err(BindError::PublicAddress(*public)),
        None => Ok(()),
    }
}

impl Shared {
    fn admission(&self) -> LocalPeer<'_> {
        LocalPeer {
            peer: self.me,
            start: self.start,
            keys: &self.keys,
        }
    }
}
