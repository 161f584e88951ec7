//! mDNS over IPv6, on each interface that has an advertised address.
//!
//! libp2p's IPv6 mode does not suit container hosts. It uses whichever interface the kernel picks, and answers every
//! query once for each local address, including the link-local one of every container's interface.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient;
use dfnode_base::backoff::Backoff;
use dfnode_gossip::MAX_ADDRS;
use hickory_proto::ProtoError;
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::rdata::{PTR, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::Advertised;

const GROUP: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);
const PORT: u16 = 5353;
const SERVICE: &str = "_dfnode._udp.local.";
/// The start of each string in a node's TXT record.
const ADDR_KEY: &str = "addr=";
const TTL_SECONDS: u32 = 360;
const MAX_PACKET_BYTES: usize = 1500;
/// The minimum interval between responses (RFC 6762), and the first between queries, which then doubles.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_BACKOFF: Backoff = Backoff::new(MIN_INTERVAL, Duration::from_mins(5));
/// How often the interfaces are listed. A router may assign the first address after the node has started.
const REFRESH: Duration = Duration::from_secs(15);

/// Announces this node and finds others, until `found` is closed.
pub(super) async fn run(advertised: Arc<Advertised>, found: mpsc::Sender<SocketAddr>) {
    let (mut served, mut tasks) = (BTreeMap::new(), JoinSet::new());
    loop {
        let current = by_interface(&advertised());
        if current != served {
            tasks.shutdown().await;
            for (index, addrs) in current.clone() {
                let found = found.clone();
                tasks.spawn(async move {
                    if let Err(error) = serve(index, &addrs, &found).await {
                        tracing::debug!(?addrs, %error, "mDNS is not available");
                    }
                });
            }
            served = current;
        }
        if timeout(REFRESH, found.closed()).await.is_ok() {
            return;
        }
    }
}

/// Groups the IPv6 addresses among `advertised` by the index of their interface.
fn by_interface(advertised: &[SocketAddr]) -> BTreeMap<u32, Vec<SocketAddr>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    for addr in advertised.iter().filter(|addr| is_usable(addr)) {
        let owner = interfaces.iter().find(|owner| owner.ip() == addr.ip());
        if let Some(index) = owner.and_then(|owner| owner.index) {
            groups.entry(index).or_default().push(*addr);
        }
    }
    groups
}

fn is_usable(addr: &SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    ip.is_ipv6() && !ip.is_loopback() && !ip.is_multicast() && !ip.is_unspecified()
}

/// Queries and responds on one interface. The node hears its own queries too, and so announces itself.
async fn serve(index: u32, own: &[SocketAddr], found: &mpsc::Sender<SocketAddr>) -> io::Result<()> {
    let group = SocketAddrV6::new(GROUP, PORT, 0, index);
    let socket = join(group)?;
    let packets = Packets::new(own).map_err(io::Error::other)?;
    let mut buffer = vec![0; MAX_PACKET_BYTES];
    let (mut query_at, mut respond_at) = (Instant::now(), Instant::now());
    let (mut queries, mut interval, mut is_asked) = (0, MIN_INTERVAL / 2, false);
    loop {
        let packet = tokio::select! {
            () = sleep_until(query_at) => {
                interval = QUERY_BACKOFF.delay(queries);
                (queries, query_at) = (queries + 1, Instant::now() + interval);
                &packets.query
            }
            () = sleep_until(respond_at), if is_asked => {
                (respond_at, is_asked) = (Instant::now() + MIN_INTERVAL, false);
                &packets.response
            }
            length = socket.recv(&mut buffer) => {
                let Ok(message) = Message::from_vec(&buffer[..length?]) else { continue };
                if packets.is_query(&message) {
                    // Everybody hears the responses, so one node's query serves all.
                    (query_at, is_asked) = (Instant::now() + interval, true);
                }
                for addr in packets.announced(&message).filter(|addr| !own.contains(addr)) {
                    // If the queue is full, the next query finds the address again.
                    let _ = found.try_send(addr);
                }
                continue;
            }
        };
        if let Err(error) = socket.send_to(packet, group).await {
            tracing::debug!(%group, %error, "an mDNS packet was not sent");
        }
    }
}

/// Binds to the group's address, so that only packets from the interface's own network arrive.
fn join(group: SocketAddrV6) -> io::Result<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET6, SocketType::DGRAM, flags, None)?;
    // Other nodes and the host's own responder use the same port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    bind(&socket, &group)?;
    let socket = UdpSocket::from_std(socket.into())?;
    socket.join_multicast_v6(group.ip(), group.scope_id())?;
    Ok(socket)
}

/// The two packets that a node sends, and the reading of those of others.
struct Packets {
    service: Name,
    query: Vec<u8>,
    response: Vec<u8>,
}

impl Packets {
    fn new(own: &[SocketAddr]) -> Result<Self, ProtoError> {
        let service = Name::from_ascii(SERVICE)?;
        let instance = Name::from_ascii(format!("{:016x}.{SERVICE}", ambient::seed()))?;
        let mut query = Message::new(0, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(service.clone(), RecordType::PTR));
        let texts = own.iter().map(|addr| format!("{ADDR_KEY}{addr}"));
        let texts = RData::TXT(
            TXT::try_new(texts.take(MAX_ADDRS).map(String::into_bytes))
                .map_err(|error| error.to_string())?,
        );
        let pointer = RData::PTR(PTR(instance.clone()));
        let mut response = Message::response(0, OpCode::Query);
        response.metadata.authoritative = true;
        response.add_answer(Record::from_rdata(service.clone(), TTL_SECONDS, pointer));
        response.add_additional(Record::from_rdata(instance, TTL_SECONDS, texts));
        Ok(Self {
            service,
            query: query.to_vec()?,
            response: response.to_vec()?,
        })
    }

    fn is_query(&self, message: &Message) -> bool {
        message.metadata.message_type == MessageType::Query
            && message
                .queries
                .iter()
                .any(|query| query.name == self.service)
    }

    fn announced(&self, message: &Message) -> impl Iterator<Item = SocketAddr> {
        let records = message.answers.iter().chain(&message.additionals);
        records
            .filter(|record| self.service.zone_of(&record.name))
            .flat_map(|record| {
                if let RData::TXT(texts) = &record.data {
                    &*texts.txt_data
                } else {
                    &[]
                }
            })
            .filter_map(|text| {
                str::from_utf8(text)
                    .ok()?
                    .strip_prefix(ADDR_KEY)?
                    .parse()
                    .ok()
            })
            .filter(is_usable)
            .take(MAX_ADDRS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_yield_only_usable_addresses() {
        let own = [
            "[fd00::1]:7",
            "[::1]:7",
            "[ff02::1]:7",
            "[::ffff:127.0.0.1]:7",
        ];
        let own = own.map(|addr| addr.parse().unwrap());
        let packets = Packets::new(&own).unwrap();
        let response = Message::from_vec(&packets.response).unwrap();
        assert_eq!(packets.announced(&response).collect::<Vec<_>>(), own[..1]);
        assert!(!packets.is_query(&response));
        assert!(packets.is_query(&Message::from_vec(&packets.query).unwrap()));
    }
}
