//! A released node skips unknown messages, and stores and relays unknown events.

use std::net::SocketAddr;
use std::time::Duration;
use std::{env, fs};

use dfnode_gossip::{Config, Gossip, Labels, Member, PeerId};
use dfnode_node::ambient::{Clock, unix_millis};
use dfnode_node::identity::Identity;
use dfnode_node::transport::{Arrival, Incoming, Link, PacketKind, Transport, TransportConfig};
use dfnode_tests::cluster::{Node, Options, PEERS_PORT, write_key};
use dfnode_tests::helper_process;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::releases::Released;
use dfnode_tracker::{CoordinatorProbe, Message, TaskId, wire};
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// The environment variable that starts the peer process: the path of the cluster key.
const TALK: &str = "DFNODE_E2E_TALK";
/// The timeout for each response.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A message and event kind that no release knows.
const NEW_KIND: u8 = 0x6a;

#[test]
fn a_released_node_skips_or_relays_unknown_kinds() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    for released in Released::each() {
        let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
        let host = &lab.hosts()[0];
        let key = lab.dir().join("cluster.key");
        write_key(&key);
        let run = vec!["--cluster-key".to_owned(), key.display().to_string()];
        let env = Vec::new();
        let mut node = Node::new(host, Options { run, env });
        node.set_program(released.program());
        node.start_and_wait();
        let talk = helper_process::command(
            host,
            "compat::unknown_kinds::peer_process",
            TALK,
            key.to_str().unwrap(),
        );
        Job::new(talk).run().expect_success(&node.log());
    }
}

#[test]
#[ignore = "helper process that other tests start"]
fn peer_process() {
    if let Some(key) = env::var_os(TALK) {
        let keys = fs::read_to_string(key).unwrap();
        Runtime::new().unwrap().block_on(talk(&keys));
    }
}

async fn talk(keys: &str) {
    let mut neighbour = Peer::new(keys).await;
    neighbour.join(&[]).await;
    let mut newer = Peer::new(keys).await;
    let event = new_event(newer.transport.me());
    let link = newer.join(&event).await;
    neighbour.hear_of(&event).await;
    // A peer that joins later also gets the event, which shows that it is stored.
    let mut late = Peer::new(keys).await;
    late.join(&[]).await;
    assert!(contains(&late.told, &event), "it is not in the push/pull");

    let unknown = [&[1, NEW_KIND, 3, 0, 0, 0], &b"new"[..]].concat();
    link.try_send(unknown.into()).unwrap();
    let probe = CoordinatorProbe {
        task: TaskId::from_bytes([8; 32]),
        request: 77,
    };
    link.try_send(wire::encode(&Message::CoordinatorProbe(probe)).into())
        .unwrap();
    newer.hear_state(77).await;
    assert!(!link.is_closed());
}

/// An event of a kind that released nodes do not know: see docs/internals/protocol-gossip.md.
fn new_event(origin: PeerId) -> Vec<u8> {
    let clock = [&[253][..], &unix_millis().to_le_bytes()].concat();
    let content = [&[1, 4][..], b"news"].concat();
    let body = [&origin.as_bytes()[..], &[9; 32], &clock, &content].concat();
    let length = u16::try_from(body.len()).unwrap().to_be_bytes();
    [&[1, NEW_KIND][..], &length, &body].concat()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// A member that only takes part in gossip.
struct Peer {
    transport: Transport,
    incoming: Incoming,
    gossip: Gossip,
    /// The released node's response in the push/pull.
    told: Vec<u8>,
}

impl Peer {
    async fn new(keys: &str) -> Self {
        let config = TransportConfig {
            listen: ([127, 0, 0, 1], 0).into(),
            identity: Identity::generate(),
            keys: keys.parse().unwrap(),
            allow: None,
            advertise: Vec::new(),
        };
        let (transport, incoming) = Transport::bind(config).await.unwrap();
        let me = Member {
            peer: transport.me(),
            addrs: vec![transport.local_addr()],
            generation: unix_millis(),
            labels: Labels::default(),
        };
        let gossip = Gossip::new(Config::default(), me, 1, Clock::now());
        Self {
            transport,
            incoming,
            gossip,
            told: Vec::new(),
        }
    }

    /// Joins the node on this host with a push/pull that carries `event`, unless that is empty.
    async fn join(&mut self, event: &[u8]) -> Link {
        let port = PEERS_PORT.parse().unwrap();
        let to = SocketAddr::from(([127, 0, 0, 1], port));
        let link = self.transport.connect(&[to], None).await.unwrap();
        let open = self.gossip.sync_open(Clock::now());
        let sync = link.sync(open).await.unwrap();
        self.told = sync.answer.to_vec();
        let last = self
            .gossip
            .sync_finish(Clock::now(), link.peer(), &self.told)
            .unwrap();
        // The acceptor may drop the stream before it acknowledges the end. Later checks show whether the data arrived.
        let _ = sync.finish(with_event(last, event)).await;
        link
    }

    /// Waits until gossip brings `event`.
    async fn hear_of(&mut self, event: &[u8]) {
        let heard = async {
            while let Some(arrival) = self.incoming.recv().await {
                if let Arrival::Packet { kind, bytes, .. } = arrival
                    && matches!(kind, PacketKind::Gossip)
                    && contains(&bytes, event)
                {
                    return;
                }
            }
            panic!("the transport stopped");
        };
        timeout(TIMEOUT, heard).await.expect("it is not relayed");
    }

    /// Waits for the response to a [`CoordinatorProbe`].
    async fn hear_state(&mut self, request: u64) {
        let heard = async {
            while let Some(arrival) = self.incoming.recv().await {
                let (Arrival::Message { bytes, .. } | Arrival::Packet { bytes, .. }) = arrival
                else {
                    continue;
                };
                if let Ok(Some(Message::CoordinatorState(state))) = wire::decode(&bytes)
                    && state.request == request
                {
                    return;
                }
            }
            panic!("the transport stopped");
        };
        timeout(TIMEOUT, heard).await.expect("it does not answer");
    }
}

/// Puts an event into the last message of a push/pull that brings none.
fn with_event(mut last: Vec<u8>, event: &[u8]) -> Vec<u8> {
    if event.is_empty() {
        return last;
    }
    // The message ends with an empty event list and the flag that nothing follows.
    assert!(last.ends_with(&[0, 0]));
    last.truncate(last.len() - 2);
    let age = [0; 4];
    last.push(u8::try_from(age.len() + event.len()).unwrap());
    last.extend(age);
    last.extend(event);
    last.push(0);
    let body = u32::try_from(last.len() - 6).unwrap();
    last[2..6].copy_from_slice(&body.to_be_bytes());
    last
}
