//! Two or more transports in one process, over loopback.

#![expect(
    clippy::wildcard_enum_match_arm,
    clippy::cast_possible_truncation,
    clippy::similar_names,
    reason = "test code"
)]

mod blocks;
mod lanes;
mod limits;
mod links;
mod packets;
mod requests;
mod strangers;
mod syncs;

use std::time::Duration;

use tokio::net::TcpSocket;

use super::*;
use crate::cluster_key::Token;
use crate::crypto::tls;

const TIMEOUT: Duration = Duration::from_secs(10);

struct Node {
    transport: Transport,
    incoming: Incoming,
    /// Occupies the node's TCP port.
    _taken_port: Option<TcpSocket>,
}

impl Node {
    async fn start(keys: &ClusterKeys) -> Self {
        Self::of(Identity::generate(), keys).await
    }

    async fn of(identity: Identity, keys: &ClusterKeys) -> Self {
        Self::with(TransportConfig {
            identity,
            ..config(keys)
        })
        .await
    }

    /// Starts a node with the protocols of the first release.
    fn released(keys: &ClusterKeys) -> Self {
        Self::speaking(&tls::RELEASED, keys)
    }

    fn speaking(protocols: &tls::Protocols, keys: &ClusterKeys) -> Self {
        Self::spreading(protocols, lane::LaneScaler::of_host(), keys)
    }

    fn spreading(protocols: &tls::Protocols, spread: lane::LaneScaler, keys: &ClusterKeys) -> Self {
        let (transport, incoming) = Transport::speaking(protocols, spread, config(keys)).unwrap();
        Self {
            transport,
            incoming,
            _taken_port: None,
        }
    }

    async fn with(config: TransportConfig) -> Self {
        let (transport, incoming) = Transport::bind(config).await.unwrap();
        Self {
            transport,
            incoming,
            _taken_port: None,
        }
    }

    /// Starts a node whose TCP port is already in use.
    async fn without_tcp(keys: &ClusterKeys) -> Self {
        loop {
            let taken = TcpSocket::new_v4().unwrap();
            taken.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let config = TransportConfig {
                listen: taken.local_addr().unwrap(),
                ..config(keys)
            };
            let (transport, incoming) = match Transport::bind(config).await {
                // Another test has this port for UDP.
                Err(BindError::Listen { source, .. })
                    if source.kind() == io::ErrorKind::AddrInUse =>
                {
                    continue;
                }
                bound => bound.unwrap(),
            };
            return Self {
                transport,
                incoming,
                _taken_port: Some(taken),
            };
        }
    }

    fn me(&self) -> PeerId {
        self.transport.me()
    }

    fn addr(&self) -> SocketAddr {
        self.transport.local_addr()
    }

    async fn connect(&self, to: &Self) -> Result<Link, ConnectError> {
        let addrs = [to.addr()];
        let dial = self.transport.connect(&addrs, Some(to.me()));
        tokio::time::timeout(TIMEOUT, dial).await.unwrap()
    }

    async fn next(&mut self) -> Arrival {
        let next = tokio::time::timeout(TIMEOUT, self.incoming.recv()).await;
        next.expect("nothing came").expect("the transport stopped")
    }

    async fn link_up(&mut self) -> Link {
        match self.next().await {
            Arrival::LinkUp(link) => link,
            other => panic!("no link, but {other:?}"),
        }
    }

    async fn link_down(&mut self) -> PeerId {
        match self.next().await {
            Arrival::LinkDown { peer } => peer,
            other => panic!("no end of a link, but {other:?}"),
        }
    }

    async fn message(&mut self) -> Bytes {
        match self.next().await {
            Arrival::Message { bytes, .. } => bytes,
            other => panic!("no message, but {other:?}"),
        }
    }

    async fn quiet(&mut self, span: Duration) {
        let next = tokio::time::timeout(span, self.incoming.recv()).await;
        assert!(next.is_err(), "{next:?}");
    }
}

fn config(keys: &ClusterKeys) -> TransportConfig {
    TransportConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        identity: Identity::generate(),
        keys: keys.clone(),
        allow: None,
        advertise: Vec::new(),
    }
}

fn keys() -> ClusterKeys {
    ClusterKeys::new(Token::generate())
}

struct Pair {
    alice: Node,
    bob: Node,
    /// Alice's end.
    link: Link,
    /// Bob's end.
    back: Link,
}

async fn pair() -> Pair {
    let keys = keys();
    linked(Node::start(&keys).await, Node::start(&keys).await).await
}

/// A pair whose lanes speak version 1.
async fn pair_with_released() -> Pair {
    let keys = keys();
    linked(Node::released(&keys), Node::start(&keys).await).await
}

/// A pair whose lanes speak version 3.
async fn pair_with_second_release() -> Pair {
    let keys = keys();
    linked(
        Node::speaking(&tls::SECOND_RELEASE, &keys),
        Node::start(&keys).await,
    )
    .await
}

async fn pair_without_tcp() -> Pair {
    let keys = keys();
    linked(
        Node::without_tcp(&keys).await,
        Node::without_tcp(&keys).await,
    )
    .await
}

async fn linked(mut alice: Node, mut bob: Node) -> Pair {
    let link = alice.connect(&bob).await.unwrap();
    alice.link_up().await;
    let back = bob.link_up().await;
    Pair {
        alice,
        bob,
        link,
        back,
    }
}
