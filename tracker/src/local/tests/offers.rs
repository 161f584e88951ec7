//! The timing of `Offer`, `Have` and `Room` messages, and the answers to offers.

use std::ops::Range;
use std::time::Duration;

use super::cluster::{Cluster, bytes, task};
use super::sessions::pair;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{DeclineReason, Have, Hello, Message, UploadOffer};

/// A pair whose taker waits for the first block, and a third node that offers what it holds.
struct Offered {
    cluster: Cluster,
    taker: usize,
    other: usize,
}

impl Offered {
    fn of(held: [u32; 2]) -> Self {
        let (cluster, reader, taker) = pair();
        let other = (0..5).find(|node| ![reader, taker].contains(node));
        let other = other.expect("five nodes");
        let mut offered = Self {
            cluster,
            taker,
            other,
        };
        offered.greet(held);
        offered.offer(Vec::new());
        offered
    }

    fn greet(&mut self, held: impl IntoIterator<Item = u32>) {
        // The test sends this node's messages. The node itself does not know the task.
        self.cluster.dead.insert(self.other);
        let view = self.cluster.nodes[self.taker].task(&task());
        let meta = view.and_then(|view| view.meta).expect("a version");
        let holds: BlockSet = held.into_iter().map(BlockIndex).collect();
        let holds = Holds::pack(&holds, meta.layout.blocks());
        self.tell(Message::Hello(Hello {
            task: task(),
            meta: Some(meta),
            holds,
            wants: true,
            age_ms: 0,
        }));
    }

    fn offer(&mut self, suggest: Vec<BlockIndex>) {
        self.cluster.sent.clear();
        self.tell(Message::Offer(UploadOffer {
            task: task(),
            version: self.cluster.version(self.taker),
            grant: 77,
            suggest,
        }));
    }

    fn tell(&mut self, message: Message) {
        let (now, from) = (self.cluster.now, self.cluster.peer(self.other));
        let told = self.cluster.nodes[self.taker].handle_message(now, from, message);
        told.expect("a sound message");
        self.cluster.settle();
    }

    fn sent(&self, is_meant: impl Fn(&Message) -> bool) -> bool {
        let mut sent = self.cluster.sent.iter();
        sent.any(|(_, from, to, message)| {
            (*from, *to) == (self.taker, self.other) && is_meant(message)
        })
    }

    fn declines(&self) -> bool {
        self.sent(|message| {
            matches!(message, Message::Decline(decline) if decline.grant == 77 && decline.reason == DeclineReason::Nothing)
        })
    }

    fn calls(&self) -> bool {
        self.sent(|message| matches!(message, Message::Room(_)))
    }
}

#[test]
fn room_follows_a_useful_have() {
    let mut offered = Offered::of([0, 0]);
    assert!(offered.declines(), "that block is on its way");
    let (signer, taker) = (offered.other, offered.taker);
    offered
        .cluster
        .claim((signer, taker), BlockIndex(1), bytes(1));
    assert!(!offered.calls(), "the other does not hold that block");
    let version = offered.cluster.version(taker);
    offered.tell(Message::Have(Have {
        task: task(),
        version,
        runs: std::iter::once(1..2).collect(),
        length: None,
        wants: true,
    }));
    assert!(offered.calls());
}

#[test]
fn room_follows_the_missing_digests() {
    let mut offered = Offered::of([0, 1]);
    assert!(offered.declines(), "nobody has signed the second block");
    assert!(!offered.calls());
    let (signer, taker) = (offered.other, offered.taker);
    offered
        .cluster
        .claim((signer, taker), BlockIndex(1), bytes(1));
    assert!(offered.calls());
}

/// How many neighbours have heard of a block after each of `times`, if it comes `pause` after the others.
fn told_after(pause: u64, times: [u64; 2]) -> [usize; 2] {
    let mut cluster = Cluster::new(16);
    let reader = cluster.by_rank()[3];
    for node in 0..16 {
        cluster.want(node);
    }
    cluster.head(reader);
    for block in 0..20 {
        cluster.read_block(reader, BlockIndex(block));
    }
    cluster.pass(Duration::from_millis(pause));
    cluster.sent.clear();
    cluster.read_block(reader, BlockIndex(20));
    let told = |cluster: &Cluster| {
        let sent = cluster.sent.iter().filter(|(_, from, _, message)| {
            *from == reader
                && matches!(message, Message::Have(have) if have.runs.iter().any(|run| run.contains(&20)))
        });
        sent.count()
    };
    times.map(|time| {
        cluster.pass(Duration::from_millis(time));
        told(&cluster)
    })
}

#[test]
fn only_some_neighbours_get_have_immediately() {
    let [at_once, in_all] = told_after(150, [30, 300]);
    assert!((1..=6).contains(&at_once), "{at_once} at once");
    assert!(in_all > 6, "{in_all} in all");
}

#[test]
fn slow_blocks_are_gathered_for_longer() {
    let [soon, in_all] = told_after(1000, [300, 600]);
    assert!((1..=2).contains(&soon), "{soon} soon");
    assert!(in_all > 6, "{in_all} in all");
}

/// The block that a reader of the first `own` blocks requests from a holder of `theirs`, which suggests its last one.
fn requested(own: u32, theirs: Range<u32>) -> Option<u32> {
    let mut cluster = Cluster::new(5);
    cluster.file_bytes = 100_000_000;
    let (taker, other) = (cluster.by_rank()[3], cluster.by_rank()[4]);
    cluster.want(taker);
    cluster.pass(Duration::from_millis(600));
    cluster.head(taker);
    for block in 0..own {
        cluster.read_block(taker, BlockIndex(block));
    }
    let mut offered = Offered {
        cluster,
        taker,
        other,
    };
    offered.greet(theirs.clone());
    for block in theirs.clone() {
        offered
            .cluster
            .claim((other, taker), BlockIndex(block), bytes(block));
    }
    offered.offer(vec![BlockIndex(theirs.end - 1)]);
    offered.cluster.sent.iter().find_map(|(.., message)| {
        let Message::Want(want) = message else {
            return None;
        };
        Some(want.block.0)
    })
}

#[test]
fn a_mutual_backlog_is_traded_in_order() {
    assert_eq!(requested(100, 200..300), Some(200));
    assert_eq!(requested(100, 200..210), Some(209), "it has little to give");
    assert_eq!(
        requested(100, 0..300),
        Some(299),
        "it may be the only seeder"
    );
}
