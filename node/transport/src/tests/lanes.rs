//! Block transfer over lanes.

use dfnode_tracker::BlockDigest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::blocks::block;
use super::*;
use crate::blocks::body::BlockAnnouncement;

impl Node {
    async fn next_but_flow(&mut self) -> Arrival {
        loop {
            match self.next().await {
                Arrival::Flow { .. } => {}
                other => return other,
            }
        }
    }
}

impl Pair {
    /// The next block that reaches Bob.
    pub(super) async fn block(&mut self) -> (BlockHeader, Bytes, BlockDigest) {
        loop {
            match self.bob.next().await {
                Arrival::Flow { .. } => {}
                Arrival::Block {
                    header,
                    body,
                    digest,
                    ..
                } => return (header, body, digest),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Waits until `block` starts to reach Bob or, if `whole`, has arrived. Skips blocks that were cancelled too late.
    pub(super) async fn hears_of(&mut self, block: BlockHeader, whole: bool) {
        loop {
            match self.bob.next().await {
                Arrival::Flow { header, .. } if header == block && !whole => return,
                Arrival::Block { header, .. } if header == block => return,
                Arrival::Flow { .. } | Arrival::Block { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Opens a raw TLS connection from Alice to Bob.
    async fn raw_lane(&self) -> lane::Stream {
        let stream = TcpStream::connect(self.bob.addr()).await.unwrap();
        let connector = &self.alice.transport.0.lanes.tls.connector;
        connector
            .connect(tls::server_name(), tokio::io::BufReader::new(stream))
            .await
            .unwrap()
            .into()
    }
}

#[tokio::test]
async fn blocks_of_all_sizes_arrive_whole() {
    send_all_sizes(pair().await).await;
    send_all_sizes(pair_with_second_release().await).await;
    send_all_sizes(pair_with_released().await).await;
}

async fn send_all_sizes(mut pair: Pair) {
    for (number, length) in [1, 65_535, 65_536, 524_289, 256 * 1024, 4 * 1024 * 1024]
        .into_iter()
        .enumerate()
    {
        let (header, body) = block(number as u32, length);
        let link = pair.link.clone();
        let sending = body.clone();
        let sent = tokio::spawn(async move { link.send_block(header, sending).await });
        let digest = BlockDigest::of(&body);
        assert_eq!(pair.block().await, (header, body, digest));
        sent.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn waiting_blocks_all_arrive_and_are_answered() {
    let mut pair = pair().await;
    let link = pair.link.clone();
    // More short blocks than may be unanswered, and then some that cannot share a write.
    let lengths = std::iter::repeat_n(100, 200).chain([32_768, 600_000, 300_000, 300_000, 1]);
    let blocks: Vec<_> = (0..).zip(lengths).map(|(at, it)| block(at, it)).collect();
    let sending = futures::future::join_all(blocks.iter().map(|(header, body)| {
        link.lanes()
            .send(BlockAnnouncement::plain(*header), body, None)
    }));
    let receiving = async {
        for _ in &blocks {
            let (header, body, _) = pair.block().await;
            assert!(blocks[header.block.0 as usize] == (header, body));
        }
    };
    let (sent, ()) = tokio::join!(tokio::time::timeout(TIMEOUT, sending), receiving);
    assert_eq!(sent.unwrap(), vec![Some(Ok(())); blocks.len()]);
}

#[tokio::test]
async fn a_lane_survives_cancelled_blocks() {
    cancel_blocks(pair().await).await;
    cancel_blocks(pair_with_second_release().await).await;
    cancel_blocks(pair_with_released().await).await;
}

async fn cancel_blocks(mut pair: Pair) {
    for number in 0..8 {
        let (header, body) = block(number, 4 * 1024 * 1024);
        let (bob, alice) = (pair.bob.transport.clone(), pair.alice.me());
        let link = pair.link.clone();
        let sending = body.clone();
        let mut sent = tokio::spawn(async move {
            link.lanes()
                .send(BlockAnnouncement::plain(header), &sending, None)
                .await
        });
        pair.hears_of(header, false).await;
        if number % 2 == 0 {
            bob.stop_receive(&alice, &header.task, header.block);
            // On a fast machine the block may have been complete when it was stopped.
            match (&mut sent).await.unwrap().expect("the lane is open") {
                Err(error) => assert_eq!(error, SendBlockError::Stopped),
                Ok(()) => pair.hears_of(header, true).await,
            }
        } else {
            // The sender cancels the block.
            sent.abort();
        }
    }
    let (header, body) = block(9, 1000);
    let link = pair.link.clone();
    let (sent, ()) = tokio::join!(
        link.lanes()
            .send(BlockAnnouncement::plain(header), &body, None),
        pair.hears_of(header, true)
    );
    assert_eq!(sent, Some(Ok(())));
}

#[tokio::test]
async fn a_lane_ends_with_its_link() {
    let mut pair = pair_with_released().await;
    let mut lane = pair.raw_lane().await;
    let (header, _) = block(1, 1000);
    lane.write_all(&header.encode()).await.unwrap();
    lane.write_all(&[1, 2, 3]).await.unwrap();
    lane.flush().await.unwrap();
    assert!(matches!(pair.bob.next().await, Arrival::Flow { .. }));
    pair.link.close(Close::Unwanted);
    pair.bob.link_down().await;
    let end = async { while lane.read_u8().await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, end).await.unwrap();
    let (header, body) = block(2, 1000);
    let sent = pair.link.send_block(header, body).await;
    assert_eq!(sent, Err(SendBlockError::Closed));
}

#[tokio::test]
async fn slow_lane_transfers_keep_the_link_active() {
    let pair = pair().await;
    let before = pair.link.datagrams_received();
    let endless = pair.link.with_keepalives(std::future::pending::<()>());
    let second = Duration::from_secs(1);
    tokio::time::timeout(second, endless).await.unwrap_err();
    assert!(pair.link.datagrams_received() >= before + 2);
}

#[tokio::test]
async fn lane_protocol_violations_close_the_link() {
    let (header, _) = block(1, 1000);
    let mut empty = header.encode();
    empty[69..].fill(0);
    let mut wrong_part = header.encode().to_vec();
    wrong_part.push(77);
    for bytes in [&empty[..], &wrong_part] {
        let mut pair = pair_with_released().await;
        let mut lane = pair.raw_lane().await;
        lane.write_all(bytes).await.unwrap();
        lane.flush().await.unwrap();
        loop {
            match pair.bob.next().await {
                Arrival::Flow { .. } => {}
                Arrival::LinkDown { .. } => break,
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn unknown_block_kinds_close_only_the_lane() {
    let mut pair = pair_with_released().await;
    let mut lane = pair.raw_lane().await;
    lane.write_all(&[77; 200]).await.unwrap();
    lane.flush().await.unwrap();
    assert!(lane.read_u8().await.is_err());
    pair.link.try_send(Bytes::from_static(b"alive")).unwrap();
    assert_eq!(pair.bob.message().await, "alive");
}

#[tokio::test]
async fn a_lane_requires_a_link() {
    let mut pair = pair().await;
    let stranger = Node::released(&keys());
    let stream = TcpStream::connect(pair.bob.addr()).await.unwrap();
    let connector = &stranger.transport.0.lanes.tls.connector;
    let mut lane = connector.connect(tls::server_name(), stream).await.unwrap();
    let (header, body) = block(1, 1000);
    let sent = [&header.encode()[..], &[1], &body].concat();
    lane.write_all(&sent).await.unwrap();
    assert!(lane.read_u8().await.is_err());
    pair.bob.quiet(Duration::from_millis(100)).await;
}

#[tokio::test]
async fn only_new_lanes_carry_compressed_blocks() {
    let (header, body) = block(1, 300_000);
    let shorter = body.slice(..200_000);
    let old = pair_with_released().await;
    assert_eq!(old.back.send_compressed(header, &shorter, None).await, None);
    let mut new = pair().await;
    assert_eq!(
        new.link.send_compressed(header, &shorter, None).await,
        Some(Ok(()))
    );
    assert!(
        matches!(new.bob.next_but_flow().await, Arrival::Compressed { frame, .. } if frame == shorter)
    );
}

#[tokio::test]
async fn nodes_without_aegis_keep_records_and_compression() {
    let keys = keys();
    let slow = Node::speaking(&tls::WITHOUT_AEGIS, &keys);
    let pair = linked(slow, Node::start(&keys).await).await;
    let (header, body) = block(1, 300_000);
    for link in [&pair.link, &pair.back] {
        let sent = link
            .send_compressed(header, &body.slice(..200_000), None)
            .await;
        assert_eq!(sent, Some(Ok(())));
    }
}

#[tokio::test]
async fn a_frame_must_be_shorter_than_its_block() {
    let mut pair = pair().await;
    let (header, body) = block(1, 1000);
    assert_eq!(pair.link.send_compressed(header, &body, None).await, None);
    pair.bob.link_down().await;
}

#[tokio::test]
async fn forged_records_close_only_the_lane() {
    let mut pair = pair().await;
    let lane::Stream::Client(lane) = pair.raw_lane().await else {
        unreachable!("Alice dialled")
    };
    let (mut socket, _) = lane.into_inner();
    socket.read_u8().await.unwrap();
    socket.write_all(&[0; 200]).await.unwrap();
    let end = async { while socket.read_u8().await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, end).await.unwrap();
    pair.link.try_send(Bytes::from_static(b"alive")).unwrap();
    assert_eq!(pair.bob.message().await, "alive");
}

/// A pair in which Alice takes any lane for fast, and Bob speaks `protocols`.
async fn spreading_pair(protocols: &tls::Protocols, slow: Duration) -> Pair {
    let (keys, fast) = (keys(), Duration::from_hours(1));
    let alice = Node::spreading(
        &tls::SUPPORTED,
        lane::LaneScaler {
            most: 4,
            fast,
            slow,
            idle: Duration::from_hours(1),
        },
        &keys,
    );
    linked(alice, Node::speaking(protocols, &keys)).await
}

impl Pair {
    /// Sends 16 MiB in four blocks at once, all of which must arrive over lanes. Returns the number of Bob's lanes.
    async fn send_sample(&mut self, body: &Bytes) -> usize {
        let link = self.link.clone();
        let headers = [0, 1, 2, 3].map(|number| BlockHeader {
            length: body.len() as u32,
            ..block(number, 1).0
        });
        let [a, b, c, d] =
            headers.map(|it| link.lanes().send(BlockAnnouncement::plain(it), body, None));
        let receiving = async {
            for _ in headers {
                assert!(self.block().await.1 == *body);
            }
        };
        let (a, b, c, d, ()) = tokio::join!(a, b, c, d, receiving);
        assert_eq!([a, b, c, d], [const { Some(Ok(())) }; 4]);
        self.bob.transport.0.lanes.count()
    }
}

#[tokio::test]
async fn only_new_peers_get_several_lanes() {
    let body = block(0, 4 * 1024 * 1024).1;
    for (protocols, lanes) in [(&tls::SUPPORTED, 4), (&tls::THIRD_RELEASE, 1)] {
        let mut pair = spreading_pair(protocols, Duration::from_hours(1)).await;
        let mut most = 0;
        for _ in 0..16 {
            most = most.max(pair.send_sample(&body).await);
        }
        assert_eq!(most, lanes);
    }
}

#[tokio::test]
async fn further_lanes_close_when_they_are_slow() {
    let mut pair = spreading_pair(&tls::SUPPORTED, Duration::from_secs(2)).await;
    let body = block(0, 4 * 1024 * 1024).1;
    let growing_and_shrinking = async {
        while pair.send_sample(&body).await == 1 {}
        while pair.bob.transport.0.lanes.count() > 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(3 * TIMEOUT, growing_and_shrinking)
        .await
        .unwrap();
    assert!(pair.send_sample(&body).await > 0);
}

/// Starts a node that closes idle lanes soon.
fn impatient(keys: &ClusterKeys) -> Node {
    let spread = lane::LaneScaler {
        idle: Duration::from_millis(50),
        ..lane::LaneScaler::of_host()
    };
    Node::spreading(&tls::SUPPORTED, spread, keys)
}

fn counters(node: &Node) -> Vec<u64> {
    let rows = node.transport.lane_budget().rows();
    rows.into_iter().map(|(.., value)| value).collect()
}

impl Pair {
    async fn send_one(&mut self, number: u32) {
        let (header, body) = block(number, 1000);
        let link = self.link.clone();
        let (sent, ()) = tokio::join!(link.send_block(header, body), self.hears_of(header, true));
        assert_eq!(sent, Ok(()));
    }
}

#[tokio::test]
async fn an_idle_lane_closes_and_opens_again() {
    let keys = keys();
    for protocols in [&tls::SUPPORTED, &tls::SECOND_RELEASE, &tls::RELEASED] {
        let mut pair = linked(impatient(&keys), Node::speaking(protocols, &keys)).await;
        for number in 0..3 {
            pair.send_one(number).await;
            let ends = [&pair.alice, &pair.bob].map(|node| &node.transport.0.lanes);
            let closing = async {
                while !pair.link.lanes().is_idle() || ends.iter().any(|end| end.count() > 0) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(TIMEOUT, closing).await.unwrap();
        }
        assert_eq!(counters(&pair.alice), [0, 0]);
    }
}

#[tokio::test]
async fn a_block_beyond_the_limit_is_counted() {
    let mut pair = pair().await;
    let budget = pair.alice.transport.lane_budget();
    let _taken: Vec<_> = (0..budget.limit()).map(|_| budget.permit()).collect();
    pair.send_one(0).await;
    assert_eq!(counters(&pair.alice), [1, 1]);
}
