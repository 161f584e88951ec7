//! Lets a node in Kubernetes ask its host's name servers while the cluster's DNS does not work.
//!
//! containerd does not need the cluster's DNS, so its mirror must not either. The system resolver cannot do this: musl asks
//! all its servers at once, so the host's "no such name" would hide the cluster's Services.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fs, io};

use dfnode_base::ambient;
use dfnode_base::dns::{LookupError, Names};
use futures::FutureExt as _;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::origin::{Authority, Scheme};

/// Where the chart mounts the host's file. Without it, only the system resolver is asked.
const HOST_SETTINGS: &str = "/etc/dfnode-host/resolv.conf";
/// A name that the DNS of every cluster knows.
const KNOWN_NAME: &str = "kubernetes.default";
/// How long the system resolver is asked alone. It also reads `/etc/hosts`, which has the pod's `hostAliases`.
const HEAD_START: Duration = Duration::from_millis(250);
/// How long a name server may be silent before the next is asked.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long the cluster's DNS counts as down before it is tested again.
const DOWN_TIME: Duration = Duration::from_secs(30);
/// The limit on name servers, as in resolv.conf(5).
const MAX_SERVERS: usize = 3;
const MAX_RESPONSE_BYTES: u16 = 1232;
/// The public registries and hubs whose names have one dot. Any other such name may mean a Service.
const PUBLIC_NAMES: &[&str] = &[
    "cgr.dev",
    "docker.io",
    "gcr.io",
    "ghcr.io",
    "hf.co",
    "huggingface.co",
    "lscr.io",
    "modelscope.cn",
    "nvcr.io",
    "quay.io",
];

static IS_IN_POD: LazyLock<bool> = LazyLock::new(|| Path::new(HOST_SETTINGS).exists());
/// When the cluster's DNS was last found down.
static DOWN_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Like [`Names::find`]. If the host's servers have no address either, the result is the system resolver's.
pub(super) async fn find(
    names: &Names,
    authority: &Authority,
    limit: Duration,
) -> Result<Arc<[SocketAddr]>, LookupError> {
    let lookup = names.find(authority.host(), limit).boxed();
    // A name without a dot means another server on the host than in the pod.
    if !*IS_IN_POD || !authority.host().contains('.') {
        return lookup.await;
    }
    let lookup = lookup.shared();
    let spare = async {
        let is_found = matches!(timeout(HEAD_START, lookup.clone()).await, Ok(Ok(_)));
        if is_found || !is_cluster_dns_down(names).await {
            return None;
        }
        let servers = servers_in(&fs::read_to_string(HOST_SETTINGS).ok()?);
        ask_in_turn(&servers, authority).await
    };
    let spare = timeout(limit, spare).boxed();
    tokio::select! {
        biased;
        Ok(found) = lookup.clone() => Ok(found),
        Ok(Some(found)) = spare => Ok(found.into()),
        else => lookup.clone().await,
    }
}

/// Whether this is a pod of the chart, and the cluster's DNS does not work.
#[dfnode_base::compiled_once]
pub async fn lacks_cluster_dns() -> bool {
    static NAMES: LazyLock<Names> = LazyLock::new(Names::default);
    *IS_IN_POD && is_cluster_dns_down(&NAMES).await
}

async fn is_cluster_dns_down(names: &Names) -> bool {
    let down_at = *DOWN_AT.lock();
    if down_at.is_some_and(|at| at.elapsed() < DOWN_TIME) {
        return true;
    }
    let Err(error) = names.find(KNOWN_NAME, PATIENCE).await else {
        return false;
    };
    let before = DOWN_AT.lock().replace(Instant::now());
    if before == down_at {
        info!(%error, "the cluster's DNS does not work; asking the host's name servers too");
    }
    true
}

fn servers_in(settings: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let address = line.strip_prefix("nameserver")?.split_whitespace().next()?;
        Some(SocketAddr::new(address.parse().ok()?, 53))
    };
    settings
        .lines()
        .filter_map(server)
        .take(MAX_SERVERS)
        .collect()
}

/// Returns the usable addresses of the first server that has any. Each is asked twice, because packets get lost.
async fn ask_in_turn(servers: &[SocketAddr], authority: &Authority) -> Option<Vec<SocketAddr>> {
    let mut name = Name::from_ascii(authority.host()).ok()?;
    name.set_fqdn(true);
    for server in servers.repeat(2) {
        let (v4, v6) = tokio::join!(
            timeout(PATIENCE, ask(server, &name, RecordType::A)),
            timeout(PATIENCE, ask(server, &name, RecordType::AAAA)),
        );
        let answers = [v4, v6].into_iter().filter_map(|answer| answer.ok()?.ok());
        let usable = answers.flatten().filter(|ip| is_usable(authority, *ip));
        let found: Vec<_> = usable.map(|ip| SocketAddr::new(ip, 0)).collect();
        if !found.is_empty() {
            return Some(found);
        }
    }
    None
}

/// `registry.dev` may mean a Service and its namespace, and must not lead to a stranger who owns that domain.
fn is_usable(authority: &Authority, ip: IpAddr) -> bool {
    let is_private = match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    is_private
        || (authority.port() == Scheme::Https.port() && PUBLIC_NAMES.contains(&authority.host()))
        || authority.host().matches('.').count() > 1
}

async fn ask(server: SocketAddr, name: &Name, kind: RecordType) -> io::Result<Vec<IpAddr>> {
    let id = u16::from_be_bytes(ambient::random_bytes());
    let mut query = Message::new(id, MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name.clone(), kind));
    let mut edns = Edns::new();
    edns.set_max_payload(MAX_RESPONSE_BYTES);
    query.set_edns(edns);
    let packet = query.to_vec().map_err(io::Error::other)?;
    let any = match server {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&packet).await?;
    let mut buffer = vec![0; usize::from(MAX_RESPONSE_BYTES)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Ok(response) = Message::from_vec(&buffer[..length])
            && response.metadata.id == id
            && response.queries == query.queries
        {
            let records = response.answers.iter();
            return Ok(records.filter_map(|it| it.data.ip_addr()).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::A;
    use hickory_proto::rr::{RData, Record};

    use super::*;

    /// Starts a name server that gives these addresses for every name.
    async fn serve(addresses: Vec<A>) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let mut reply = Message::from_vec(&buffer[..length])
                    .unwrap()
                    .into_response();
                let query = reply.queries[0].clone();
                if query.query_type == RecordType::A {
                    for address in &addresses {
                        reply.add_answer(Record::from_rdata(
                            query.name.clone(),
                            1,
                            RData::A(*address),
                        ));
                    }
                }
                socket
                    .send_to(&reply.to_vec().unwrap(), from)
                    .await
                    .unwrap();
            }
        });
        server
    }

    #[tokio::test]
    async fn a_services_name_leads_to_no_stranger() {
        let addresses = vec![A::new(10, 0, 0, 1), A::new(192, 0, 2, 1)];
        let servers = [serve(Vec::new()).await, serve(addresses).await];
        let both = ["10.0.0.1:0", "192.0.2.1:0"].map(|it| it.parse::<SocketAddr>().unwrap());
        for (text, count) in [
            ("registry.dev:443", 1),
            ("ghcr.io:443", 2),
            ("ghcr.io:5000", 1),
            ("a.r.test:80", 2),
            ("minio.test:9000", 1),
        ] {
            let authority = Authority::parse(text, None).unwrap();
            let found = ask_in_turn(&servers, &authority).await.unwrap();
            assert_eq!(found, both[..count], "{text}");
        }
    }

    #[test]
    fn only_lines_with_servers_count() {
        let found = servers_in("#nameserver 10.0.0.1\nsearch a\nnameserver\t::1 # b\nnameserver\n");
        assert_eq!(found, ["[::1]:53".parse::<SocketAddr>().unwrap()]);
    }
}
