//! The lifecycle of a link.

use tokio::task::JoinSet;

use super::*;

#[tokio::test]
async fn two_members_link_and_talk_both_ways() {
    let mut pair = pair().await;
    assert_eq!(pair.link.peer(), pair.bob.me());
    assert_eq!(pair.back.peer(), pair.alice.me());
    assert_eq!(pair.back.remote(), pair.alice.addr());
    for number in 0..100_u8 {
        pair.link.try_send(Bytes::from(vec![number; 3])).unwrap();
        pair.back.try_send(Bytes::from(vec![number; 4])).unwrap();
    }
    for number in 0..100_u8 {
        assert_eq!(pair.bob.message().await, vec![number; 3]);
        assert_eq!(pair.alice.message().await, vec![number; 4]);
    }
    let large = Bytes::from(vec![9; dfnode_tracker::wire::MAX_MESSAGE_BYTES]);
    pair.link.try_send(large.clone()).unwrap();
    assert_eq!(pair.bob.message().await, large);
    // An empty message is a keep-alive and is not delivered.
    pair.link.try_send(Bytes::new()).unwrap();
    pair.bob.quiet(Duration::from_millis(100)).await;
}

#[tokio::test]
async fn a_second_dial_finds_the_first_link() {
    let mut pair = pair().await;
    let again = pair.alice.connect(&pair.bob).await.unwrap();
    assert!(again.is_same(&pair.link));
    let blind = pair.alice.transport.connect(&[pair.bob.addr()], None).await;
    assert!(blind.unwrap().is_same(&pair.link));
    pair.bob.quiet(Duration::from_millis(200)).await;
}

#[tokio::test]
async fn a_dial_tells_why_it_failed() {
    let keys = keys();
    let (alice, bob) = (Node::start(&keys).await, Node::start(&keys).await);
    let mine = alice.transport.connect(&[alice.addr()], None).await;
    assert_eq!(mine.unwrap_err(), ConnectError::Myself(alice.addr()));
    let wrong = alice
        .transport
        .connect(&[bob.addr()], Some(PeerId::from_bytes([1; 32])))
        .await;
    let expected = ConnectError::OtherPeer {
        addr: bob.addr(),
        found: bob.me(),
    };
    assert_eq!(wrong.unwrap_err(), expected);
    let none = alice.transport.connect(&[], None).await;
    assert_eq!(none.unwrap_err(), ConnectError::NoAddress);
    let open = Node::start(&ClusterKeys::open()).await;
    let public: SocketAddr = "192.0.2.1:9".parse().unwrap();
    let refused = open.transport.connect(&[public], None).await;
    assert_eq!(refused.unwrap_err(), ConnectError::PublicAddress(public));
}

#[tokio::test]
async fn a_dead_address_delays_dialling_only_briefly() {
    let keys = keys();
    let (alice, bob) = (Node::start(&keys).await, Node::start(&keys).await);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addrs = [silent.local_addr().unwrap(), bob.addr()];
    let dial = alice.transport.connect(&addrs, Some(bob.me()));
    let link = tokio::time::timeout(Duration::from_secs(1), dial).await;
    assert!(link.unwrap().is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_dials_yield_one_working_link() {
    let keys = keys();
    for _ in 0..20 {
        let (mut alice, mut bob) = (Node::start(&keys).await, Node::start(&keys).await);
        let (there, back) = tokio::join!(alice.connect(&bob), bob.connect(&alice));
        let (there, back) = (there.unwrap(), back.unwrap());
        there.try_send(Bytes::from_static(b"from alice")).unwrap();
        back.try_send(Bytes::from_static(b"from bob")).unwrap();
        assert!(alice.link_up().await.is_same(&there));
        assert!(bob.link_up().await.is_same(&back));
        assert_eq!(alice.message().await, "from bob");
        assert_eq!(bob.message().await, "from alice");
        alice.quiet(Duration::from_millis(50)).await;
        bob.quiet(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_restarted_peer_replaces_its_old_link() {
    let keys = keys();
    let identity = Identity::generate();
    let mut alice = Node::start(&keys).await;
    for _ in 0..3 {
        let bob = Node::of(identity.clone(), &keys).await;
        bob.connect(&alice).await.unwrap();
        assert_eq!(alice.link_up().await.peer(), identity.peer());
        // Its socket stays open and silent: as if the process had been killed.
        std::mem::forget(bob);
        let again = Node::of(identity.clone(), &keys).await;
        let link = again.connect(&alice).await.unwrap();
        assert_eq!(alice.link_down().await, identity.peer());
        assert_eq!(alice.link_up().await.peer(), identity.peer());
        link.try_send(Bytes::from_static(b"me again")).unwrap();
        assert_eq!(alice.message().await, "me again");
        again.transport.shutdown().await;
        assert_eq!(alice.link_down().await, identity.peer());
    }
}

/// A host loses its IPv6 address and redials over IPv4, while its peer still considers the old link open.
#[tokio::test]
async fn a_moved_peer_can_reconnect_immediately() {
    let keys = keys();
    // The deciding peer must be the one that kept the link.
    let mut identities = [Identity::generate(), Identity::generate()];
    identities.sort_by_key(Identity::peer);
    let [lower, higher] = identities;
    let mut bob = Node::of(lower, &keys).await;
    let mut alice = Node::of(higher, &keys).await;
    let lost = alice.connect(&bob).await.unwrap();
    alice.link_up().await;
    let back = bob.link_up().await;
    alice.transport.0.links.leave(&lost);
    let elsewhere: SocketAddr = "[::1]:9".parse().unwrap();
    let links = &bob.transport.0.links;
    let found = loop {
        links.heard(&alice.me(), elsewhere);
        let places = [Some(alice.addr()), Some(elsewhere)];
        assert_eq!(bob.transport.places_of(&alice.me()), places);
        // Stray traffic on the old connection clears the other address, so retry.
        if let Ok(link) = alice.connect(&bob).await {
            break link;
        }
    };
    assert!(!found.is_same(&lost));
    assert_eq!(bob.link_down().await, alice.me());
    assert!(!bob.link_up().await.is_same(&back));
    assert_eq!(bob.transport.elsewhere(&alice.me()), None);
}

#[tokio::test]
async fn link_traffic_clears_the_other_address() {
    let mut pair = pair().await;
    let (bob, alice) = (&pair.bob.transport, pair.alice.me());
    bob.0.links.heard(&alice, "[::1]:9".parse().unwrap());
    pair.link.try_send(Bytes::from_static(b"here")).unwrap();
    assert_eq!(pair.bob.message().await, "here");
    assert_eq!(pair.bob.transport.elsewhere(&alice), None);
}

#[tokio::test]
async fn both_ends_see_a_close_and_reconnect() {
    let mut pair = pair().await;
    pair.link
        .try_send(Bytes::from_static(b"last words"))
        .unwrap();
    assert_eq!(pair.bob.message().await, "last words");
    pair.alice.transport.close(&pair.bob.me(), Close::Unwanted);
    assert_eq!(pair.alice.link_down().await, pair.bob.me());
    assert_eq!(pair.bob.link_down().await, pair.alice.me());
    assert_eq!(
        pair.link.try_send(Bytes::from_static(b"x")),
        Err(SendMessageError::Closed)
    );
    assert!(pair.alice.transport.link(&pair.bob.me()).is_none());
    pair.bob.connect(&pair.alice).await.unwrap();
    pair.alice.link_up().await;
    pair.bob.link_up().await;
}

#[tokio::test]
async fn shutdown_closes_links_and_refuses_dials() {
    let mut pair = pair().await;
    pair.alice.transport.shutdown().await;
    assert_eq!(pair.bob.link_down().await, pair.alice.me());
    let error = pair.alice.connect(&pair.bob).await.unwrap_err();
    assert_eq!(error, ConnectError::Shutdown);
}

/// Passes datagrams on between one client and `to` until it is cut.
async fn relay(to: SocketAddr, cut: CancellationToken) -> SocketAddr {
    let front = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let back = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = front.local_addr().unwrap();
    tokio::spawn(async move {
        let mut client = None;
        let (mut there, mut here) = ([0; 2048], [0; 2048]);
        loop {
            tokio::select! {
                biased;
                () = cut.cancelled() => break std::future::pending::<()>().await,
                got = front.recv_from(&mut there) => {
                    let (length, from) = got.unwrap();
                    client = Some(from);
                    back.send_to(&there[..length], to).await.unwrap();
                }
                got = back.recv_from(&mut here) => {
                    let (length, _) = got.unwrap();
                    front.send_to(&here[..length], client.unwrap()).await.unwrap();
                }
            }
        }
    });
    addr
}

#[tokio::test]
async fn sending_detects_a_silent_peer() {
    let keys = keys();
    let (mut alice, bob) = (Node::start(&keys).await, Node::start(&keys).await);
    let cut = CancellationToken::new();
    let addr = relay(bob.addr(), cut.clone()).await;
    let link = alice.transport.connect(&[addr], Some(bob.me())).await;
    alice.link_up().await;
    cut.cancel();
    link.unwrap()
        .try_send(Bytes::from_static(b"hello?"))
        .unwrap();
    assert_eq!(alice.link_down().await, bob.me());
}

#[tokio::test]
async fn dropping_incoming_stops_the_transport() {
    let mut pair = pair().await;
    drop(pair.alice.incoming);
    assert_eq!(pair.bob.link_down().await, pair.alice.transport.me());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_simultaneous_joins_are_admitted() {
    let keys = keys();
    let mut seed = Node::start(&keys).await;
    let addr = seed.addr();
    let mut joining = JoinSet::new();
    for _ in 0..40 {
        let node = Node::start(&keys).await;
        joining.spawn(async move {
            let linked = node.transport.connect(&[addr], None).await;
            (linked.map(|_| ()), node)
        });
    }
    let mut nodes = Vec::new();
    while let Some(joined) = joining.join_next().await {
        let (linked, node) = joined.unwrap();
        assert_eq!(linked, Ok(()));
        nodes.push(node);
    }
    for _ in 0..40 {
        seed.link_up().await;
    }
    assert_eq!(seed.transport.links().len(), 40);
}

/// Starts a node in its own runtime. Shutting the runtime down simulates a kill.
fn doomed(identity: Identity, keys: ClusterKeys) -> (tokio::runtime::Runtime, Node) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let start = runtime.spawn(async move { Node::of(identity, &keys).await });
    let node = std::thread::spawn(move || (futures::executor::block_on(start).unwrap(), runtime));
    let (node, runtime) = node.join().unwrap();
    (runtime, node)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_resets_its_old_links() {
    let keys = keys();
    let identity = Identity::generate();
    let mut alice = Node::start(&keys).await;
    let (runtime, bob) = doomed(identity.clone(), keys.clone());
    let link = alice.connect(&bob).await.unwrap();
    alice.link_up().await;
    let addr = bob.addr();
    // With its threads gone, the node cannot send a close.
    let end = move || runtime.shutdown_timeout(TIMEOUT);
    tokio::task::spawn_blocking(end).await.unwrap();
    drop(bob);
    let again = tokio::time::timeout(TIMEOUT, async {
        loop {
            let config = TransportConfig {
                listen: addr,
                identity: identity.clone(),
                keys: keys.clone(),
                allow: None,
                advertise: Vec::new(),
            };
            match Transport::bind(config).await {
                Ok(bound) => return bound,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    });
    let _bob = again.await.expect("the address is free again");
    // An acknowledgement may already have triggered the reset.
    let _ = link.try_send(Bytes::from_static(b"are you there?"));
    let down = tokio::time::timeout(crate::links::SILENCE / 2, alice.link_down());
    assert_eq!(down.await.expect("a reset, not silence"), link.peer());
}
