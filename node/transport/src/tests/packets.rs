//! Sealed packets on the same port.

use super::*;

#[tokio::test]
async fn only_members_packets_are_delivered() {
    let keys = keys();
    let (alice, mut bob) = (Node::start(&keys).await, Node::start(&keys).await);
    let stranger = Node::start(&ClusterKeys::new(Token::generate())).await;
    for number in 0..50_u8 {
        stranger
            .transport
            .send_packet(PacketKind::Gossip, [bob.addr()], b"let me in");
        alice
            .transport
            .send_packet(PacketKind::Tracker, [bob.addr()], &[number]);
    }
    for number in 0..50_u8 {
        let Arrival::Packet {
            kind,
            from,
            addr,
            bytes,
        } = bob.next().await
        else {
            panic!("no packet");
        };
        assert_eq!((kind, from), (PacketKind::Tracker, alice.me()));
        assert_eq!((addr, &bytes[..]), (alice.addr(), &[number][..]));
    }
    assert_eq!(
        bob.transport.places_of(&alice.me()),
        [Some(alice.addr()), None]
    );
    assert_eq!(bob.transport.places_of(&stranger.me()), [None, None]);
    let long = vec![0; MAX_PACKET_BODY_BYTES + 1];
    alice
        .transport
        .send_packet(PacketKind::Gossip, [bob.addr()], &long);
    bob.quiet(Duration::from_millis(100)).await;
}

#[tokio::test]
async fn dual_stack_sockets_report_plain_ipv4_addresses() {
    let keys = keys();
    let dual = Node::with(TransportConfig {
        listen: "[::]:0".parse().unwrap(),
        identity: Identity::generate(),
        keys: keys.clone(),
        allow: None,
        advertise: Vec::new(),
    })
    .await;
    let mut alice = Node::start(&keys).await;
    dual.transport
        .send_packet(PacketKind::Gossip, [alice.addr()], b"x");
    let Arrival::Packet { addr, .. } = alice.next().await else {
        panic!("no packet");
    };
    assert_eq!(addr.ip(), alice.addr().ip());
    let link = alice
        .transport
        .connect(&[addr], Some(dual.me()))
        .await
        .unwrap();
    assert_eq!(link.remote(), addr);
    let advertised = dual.transport.advertised();
    assert!(!advertised.is_empty());
    assert!(
        advertised
            .iter()
            .all(|addr| addr.port() == dual.addr().port())
    );
}

#[tokio::test]
async fn sending_a_packet_reports_a_missing_route() {
    let keys = keys();
    // The socket is IPv4 only.
    let alice = Node::start(&keys).await;
    let mut bob = Node::start(&keys).await;
    let nowhere = "[fd99::1]:65000".parse().unwrap();
    assert!(
        !alice
            .transport
            .send_packet(PacketKind::Gossip, [nowhere], b"x")
    );
    assert!(alice.transport.send_packet(
        PacketKind::Gossip,
        [nowhere, bob.addr(), bob.addr()],
        b"x"
    ));
    assert!(matches!(bob.next().await, Arrival::Packet { .. }));
    // A packet sent to several addresses is delivered once.
    bob.quiet(Duration::from_millis(50)).await;
}
