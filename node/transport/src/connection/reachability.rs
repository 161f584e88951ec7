//! Tests whether a peer accepts new connections at an address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dfnode_gossip::PeerId;
use quinn::Endpoint;
use tokio::time::timeout;

use super::{endpoint, key_proof};
use crate::crypto::tls::{SERVER_NAME, TlsConfigs};
use crate::identity::Identity;
use crate::{Close, Transport};

/// Allows for three attempts at the first packet.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);

impl Transport {
    /// Whether `peer` completes a handshake at `addr`. No link results.
    ///
    /// The handshake comes from a new port, because NAT lets packets from the node's own port in as responses even if
    /// it forwards no others.
    #[doc(hidden)]
    pub async fn reaches(&self, me: &Identity, peer: PeerId, addr: SocketAddr) -> bool {
        !self.0.demux.is_blocked(addr)
            && timeout(REACH_TIMEOUT, peer_at(me, addr)).await == Ok(Some(peer))
    }
}

async fn peer_at(me: &Identity, addr: SocketAddr) -> Option<PeerId> {
    let any: IpAddr = match addr {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let config = endpoint::client_config(&TlsConfigs::new(me, None).ok()?.client);
    let endpoint = Endpoint::client(SocketAddr::new(any, 0)).ok()?;
    let connecting = endpoint.connect_with(config, addr, SERVER_NAME).ok()?;
    let connection = connecting.await.ok()?;
    let peer = key_proof::peer_at(&connection).ok();
    Close::Unwanted.close(&connection);
    peer
}
