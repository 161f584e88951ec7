//! Tells a peer behind NAT where it can be reached.
//!
//! If a link's remote address is not one that the peer advertises, this node tests the advertised addresses and the one
//! that it sees, and reports the result. Peers without NAT between them send nothing.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_gossip::{Member, PeerId};
use dfnode_transport::PacketKind;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::{Context, Mesh};

/// The limit on peers that are tested at once. Each test opens a few sockets.
const MAX_CONCURRENT_CHECKS: usize = 16;
/// The delay before a failed check is repeated, until the link closes.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(5));

/// The checks under way, at most one per link.
pub(super) struct AddressChecks {
    running: BTreeMap<PeerId, AbortHandle>,
    permits: Arc<Semaphore>,
}

impl Default for AddressChecks {
    fn default() -> Self {
        Self {
            running: BTreeMap::new(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CHECKS)),
        }
    }
}

/// Where a peer accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reachability {
    /// At the reported address, which it advertises.
    Advertised = 0,
    /// At the reported address, but at none that it advertises.
    Elsewhere = 1,
    /// Nowhere. The reported address is the source of its packets.
    Nowhere = 2,
}

/// The result of a check. It names the tested record, so that a late or replayed report changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AddressReport {
    pub(super) reach: Reachability,
    pub(super) peer: PeerId,
    pub(super) generation: u64,
    pub(super) addr: SocketAddr,
}

impl AddressReport {
    fn encode(&self) -> Vec<u8> {
        let ip = match self.addr {
            SocketAddr::V4(addr) => addr.ip().to_ipv6_mapped(),
            SocketAddr::V6(addr) => *addr.ip(),
        };
        let mut bytes = vec![self.reach as u8];
        bytes.extend(self.peer.as_bytes());
        bytes.extend(self.generation.to_le_bytes());
        bytes.extend(ip.octets());
        bytes.extend(self.addr.port().to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (reach, bytes) = bytes.split_first()?;
        let (peer, bytes) = bytes.split_first_chunk()?;
        let (generation, bytes) = bytes.split_first_chunk()?;
        let (ip, port) = bytes.split_first_chunk::<16>()?;
        let port = u16::from_le_bytes(port.try_into().ok()?);
        Some(Self {
            reach: *[
                Reachability::Advertised,
                Reachability::Elsewhere,
                Reachability::Nowhere,
            ]
            .get(usize::from(*reach))?,
            peer: PeerId::from_bytes(*peer),
            generation: u64::from_le_bytes(*generation),
            addr: SocketAddr::new(Ipv6Addr::from(*ip).to_canonical(), port),
        })
    }
}

impl Mesh {
    /// Starts, restarts or ends the check of a peer whose link or record has changed.
    pub(super) fn check_address(&mut self, peer: PeerId) {
        if let Some(outdated) = self.address_checks.running.remove(&peer) {
            outdated.abort();
        }
        let (Some(link), Some(member)) = (self.links.get(&peer), self.gossip.member(&peer)) else {
            return;
        };
        let seen = link.remote();
        if seen.ip().is_loopback() || member.addrs.contains(&seen) {
            return;
        }
        let permits = Arc::clone(&self.address_checks.permits);
        let check = report_until_reachable(self.context.clone(), member.clone(), seen, permits);
        let check = self.context.spawn(check);
        self.address_checks.running.insert(peer, check);
    }
}

async fn report_until_reachable(
    context: Context,
    member: Member,
    seen: SocketAddr,
    permits: Arc<Semaphore>,
) {
    for pause in BACKOFF.delays() {
        let permit = permits.acquire().await;
        let (reach, addr) = locate(&context, &member, seen).await;
        drop(permit);
        let report = AddressReport {
            reach,
            peer: member.peer,
            generation: member.generation,
            addr,
        };
        let transport = &context.transport;
        transport.send_packet(PacketKind::Address, [seen], &report.encode());
        if reach == Reachability::Advertised {
            return;
        }
        sleep(pause).await;
    }
}

async fn locate(
    context: &Context,
    member: &Member,
    seen: SocketAddr,
) -> (Reachability, SocketAddr) {
    if let Some(addr) = first_reached(context, member.peer, &member.addrs).await {
        return (Reachability::Advertised, addr);
    }
    // NAT may change the source port although the node's own port is forwarded.
    let ports = member.addrs.iter().chain([&seen]).map(SocketAddr::port);
    let mut guesses: Vec<_> = ports.map(|port| SocketAddr::new(seen.ip(), port)).collect();
    guesses.dedup();
    match first_reached(context, member.peer, &guesses).await {
        Some(addr) if member.addrs.contains(&addr) => (Reachability::Advertised, addr),
        Some(addr) => (Reachability::Elsewhere, addr),
        None => (Reachability::Nowhere, seen),
    }
}

async fn first_reached(
    context: &Context,
    peer: PeerId,
    addrs: &[SocketAddr],
) -> Option<SocketAddr> {
    let mut tests = FuturesUnordered::new();
    for &addr in addrs {
        let reaches = context.transport.reaches(&context.identity, peer, addr);
        tests.push(async move { reaches.await.then_some(addr) });
    }
    loop {
        if let Some(addr) = tests.next().await? {
            return Some(addr);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_fixed_bytes() {
        let report = AddressReport {
            reach: Reachability::Elsewhere,
            peer: PeerId::from_bytes([0xaa; 32]),
            generation: 7,
            addr: "10.0.0.1:65000".parse().unwrap(),
        };
        let bytes = report.encode();
        let tail = "070000000000000000000000000000000000ffff0a000001e8fd";
        assert_eq!(hex::encode(&bytes), format!("01{}{tail}", "aa".repeat(32)));
        assert_eq!(AddressReport::decode(&bytes), Some(report));
        for length in 0..bytes.len() {
            assert_eq!(AddressReport::decode(&bytes[..length]), None);
        }
    }
}
