//! Block requests, verification and isolation between neighbours.

use std::time::Duration;

use super::cluster::{Cluster, bytes, task};
use super::coordinators::read_whole;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockDigest, BlockIndex};
use crate::file::meta::{Meta, SourceHead, Validators};
use crate::local::{Config, LinkState, LocalTracker};
use crate::output::{BlameReason, Output, Verdict};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Batches, Have, Hello, Message};
use crate::tracker::{PieceReport, Tracker};

/// One node read the first block of a task that a second wants.
pub(super) fn pair() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(5);
    let ranks = cluster.by_rank();
    let (reader, taker) = (ranks[3], ranks[4]);
    cluster.want(reader);
    cluster.want(taker);
    cluster.pass(Duration::from_millis(600));
    cluster.head(reader);
    cluster.read_block(reader, BlockIndex(0));
    cluster.pass(Duration::from_millis(100));
    (cluster, reader, taker)
}

fn report(cluster: &mut Cluster, from: usize, to: usize, digest: BlockDigest) -> Verdict {
    let report = PieceReport {
        from: cluster.peer(from),
        task: task(),
        version: cluster.version(from),
        block: BlockIndex(0),
        digest,
    };
    let verdict = cluster.nodes[to].report_piece(cluster.now, report);
    cluster.settle();
    verdict
}

#[test]
fn a_read_block_is_offered_requested_and_sent() {
    let (cluster, reader, taker) = pair();
    let sent = cluster.done.iter().any(|(_, node, output)| {
        *node == reader
            && matches!(output, Output::SendBlock { to, block, .. }
                if *to == cluster.peer(taker) && *block == BlockIndex(0))
    });
    assert!(sent);
    assert_eq!(cluster.nodes[taker].downloads(), 1);
}

#[test]
fn pull_piece_names_the_next_request() {
    let (mut cluster, reader, taker) = pair();
    let pull = |cluster: &mut Cluster| cluster.nodes[taker].pull_piece(cluster.now, &task());
    assert_eq!(pull(&mut cluster), None, "the only block is on its way");
    cluster.loses = |message| matches!(message, Message::Offer(_));
    cluster.read_block(reader, BlockIndex(1));
    cluster.pass(Duration::from_millis(150));
    let next = pull(&mut cluster).expect("a second block");
    assert_eq!(
        (next.from, next.block),
        (cluster.peer(reader), BlockIndex(1))
    );
    assert_eq!((next.piece.0, next.range), (0, 32 << 10..64 << 10));
    assert_eq!(cluster.nodes[taker].downloads(), 1, "nothing is reserved");
}

#[test]
fn a_block_matching_its_digest_is_kept() {
    let (mut cluster, reader, taker) = pair();
    let verdict = report(&mut cluster, reader, taker, bytes(0));
    assert!(matches!(verdict, Verdict::Good(_)));
    assert_eq!(cluster.nodes[taker].downloads(), 0);
    let view = cluster.nodes[taker].task(&task()).expect("a task");
    assert_eq!(view.blocks_held, 1);
}

#[test]
fn a_damaged_block_is_fetched_again() {
    let (mut cluster, reader, taker) = pair();
    assert!(matches!(
        report(&mut cluster, reader, taker, bytes(0)),
        Verdict::Good(_)
    ));
    let now = cluster.now;
    let to = cluster.peer(taker);
    cluster.nodes[reader].handle_block_sent(now, to, &task(), BlockIndex(0), true);
    cluster.pass(Duration::from_millis(100));
    let sent = |cluster: &Cluster| {
        let sent = cluster.done.iter().filter(|(_, node, output)| {
            *node == reader
                && matches!(output, Output::SendBlock { block, .. } if *block == BlockIndex(0))
        });
        sent.count()
    };
    assert_eq!(sent(&cluster), 1);
    let now = cluster.now;
    cluster.nodes[taker].handle_block_damaged(now, &task(), BlockIndex(0));
    cluster.pass(Duration::from_secs(2));
    assert!(
        sent(&cluster) > 1,
        "its neighbours took it for one that has the block"
    );
}

#[test]
fn a_peer_that_alters_blocks_is_isolated() {
    let (mut cluster, reader, taker) = pair();
    let verdict = report(&mut cluster, reader, taker, bytes(99));
    assert_eq!(verdict, Verdict::Altered);
    let liar = cluster.peer(reader);
    assert_eq!(
        cluster.nodes[taker].isolated().get(&liar),
        Some(&BlameReason::AlteredBytes)
    );
    assert_eq!(
        cluster.nodes[taker].downloads(),
        0,
        "nothing is awaited of it"
    );
}

#[test]
fn a_timed_out_request_frees_its_slot() {
    let (mut cluster, reader, taker) = pair();
    cluster.dead.insert(reader);
    cluster.pass(Duration::from_millis(800));
    assert_eq!(cluster.nodes[taker].downloads(), 0);
}

#[test]
fn bytes_that_trickle_keep_a_wanted_block_alive() {
    let (mut cluster, reader, taker) = pair();
    let from = cluster.peer(reader);
    for _ in 0..20 {
        cluster.nodes[taker].handle_flow(cluster.now, &from, &task(), BlockIndex(0));
        cluster.pass(Duration::from_millis(100));
    }
    assert_eq!(cluster.nodes[taker].downloads(), 1);
}

#[test]
fn an_upload_to_a_dead_node_is_aborted() {
    let (mut cluster, reader, taker) = pair();
    assert_eq!(cluster.nodes[reader].uploads(), 1);
    cluster.dead.insert(taker);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.nodes[reader].uploads(), 0);
}

#[test]
fn acknowledged_data_keeps_an_upload_alive() {
    let (mut cluster, reader, taker) = pair();
    cluster.dead.insert(taker);
    let to = cluster.peer(taker);
    cluster.nodes[reader].handle_link(cluster.now, to, LinkState::Up);
    for _ in 0..20 {
        cluster.nodes[reader].handle_taken(cluster.now, &to);
        cluster.pass(Duration::from_millis(100));
    }
    assert_eq!(cluster.nodes[reader].uploads(), 1);
}

#[test]
fn an_interrupted_block_is_offered_again() {
    let (mut cluster, reader, taker) = pair();
    let to = cluster.peer(taker);
    cluster.nodes[reader].handle_send_broken_off(cluster.now, to, &task(), BlockIndex(0));
    cluster.settle();
    cluster.done.clear();
    cluster.pass(Duration::from_secs(2));
    assert!(cluster.carry_a_block(reader, taker), "it is offered again");
}

/// Delivers the taker's latest `Want` to the reader, with the offer id `grant` if given.
fn answer(cluster: &mut Cluster, [reader, taker]: [usize; 2], grant: Option<u32>) {
    let mut wants = cluster.sent.iter().rev().filter_map(|(.., message)| {
        let Message::Want(want) = message else {
            return None;
        };
        Some(want.clone())
    });
    let mut want = wants.next().expect("a want");
    want.grant = grant.unwrap_or(want.grant);
    let from = cluster.peer(taker);
    let told = cluster.nodes[reader].handle_message(cluster.now, from, Message::Want(want));
    told.expect("a sound message");
}

#[test]
fn accepting_an_expired_offer_keeps_the_block_available() {
    let (mut cluster, reader, taker) = pair();
    let to = cluster.peer(taker);
    // As after a network outage, the response arrives when the offer has already been withdrawn.
    cluster.nodes[reader].handle_send_broken_off(cluster.now, to, &task(), BlockIndex(0));
    cluster.settle();
    answer(&mut cluster, [reader, taker], None);
    cluster.settle();
    cluster.done.clear();
    cluster.pass(Duration::from_secs(2));
    assert!(cluster.carry_a_block(reader, taker), "it is offered again");
}

#[test]
fn a_repeated_request_uses_one_slot() {
    let (mut cluster, reader, taker) = pair();
    // The block is lost in transit, and the taker requests it again on the next offer.
    cluster.dead.insert(taker);
    cluster.read_block(reader, BlockIndex(1));
    cluster.pass(Duration::from_millis(100));
    assert_eq!(cluster.nodes[reader].uploads(), 2);
    let mut offers = cluster.sent.iter().filter_map(|(.., message)| {
        let Message::Offer(offer) = message else {
            return None;
        };
        Some(offer.grant)
    });
    let newest = offers.next_back();
    let before = cluster.sent.len();
    answer(&mut cluster, [reader, taker], newest);
    cluster.settle();
    // The slot of the lost upload may serve another offer at once.
    let is_offer = |(.., message): &&(_, _, _, Message)| matches!(message, Message::Offer(_));
    let new_offers = cluster.sent[before..].iter().filter(is_offer).count();
    assert_eq!(cluster.nodes[reader].uploads(), 1 + new_offers);
}

#[test]
fn a_leaving_caller_cancels_its_requests() {
    let (mut cluster, reader, taker) = pair();
    cluster.nodes[taker].service_down(cluster.now, &task());
    cluster.settle();
    let cancelled = cluster.sent.iter().any(|(_, from, to, message)| {
        (*from, *to) == (taker, reader) && matches!(message, Message::Cancel(_))
    });
    assert!(cancelled);
    assert_eq!(cluster.nodes[taker].downloads(), 0);
    assert_eq!(cluster.nodes[reader].uploads(), 0);
}

#[test]
fn offers_resume_for_a_new_caller() {
    let (mut cluster, reader, taker) = pair();
    report(&mut cluster, reader, taker, bytes(0));
    cluster.nodes[taker].service_down(cluster.now, &task());
    cluster.settle();
    cluster.sent.clear();
    cluster.want(taker);
    let is_told = cluster.sent.iter().any(|(_, from, to, message)| {
        (*from, *to) == (taker, reader) && matches!(message, Message::Have(have) if have.wants)
    });
    assert!(
        is_told,
        "the neighbour still takes it for one that wants nothing"
    );
}

#[test]
fn forged_digests_are_a_violation() {
    let (mut cluster, reader, taker) = pair();
    let forged = forged_by(&cluster);
    let from = cluster.peer(reader);
    let result = cluster.nodes[taker].handle_message(cluster.now, from, Message::Batches(forged));
    assert_eq!(result, Err(crate::local::Violation::BadBatch));
}

/// The reader's first batch, with the block index and the digest altered.
fn forged_by(cluster: &Cluster) -> Batches {
    let mut forged = cluster
        .sent
        .iter()
        .find_map(|(.., message)| {
            let Message::Batches(batches) = message else {
                return None;
            };
            Some(batches.clone())
        })
        .expect("the reader's digests");
    forged.batches[0].digests[0] = bytes(99);
    forged.batches[0].first = BlockIndex(5);
    forged
}

/// Two nodes want a task, one of them reads it, and a third lies about its first block before it is read.
fn lied_to(hearer: usize) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(5);
    let ranks = cluster.by_rank();
    let (reader, taker, liar) = (ranks[3], ranks[4], ranks[2]);
    cluster.want(reader);
    cluster.want(taker);
    cluster.pass(Duration::from_millis(600));
    cluster.head(reader);
    cluster.read_block(reader, BlockIndex(1));
    cluster.pass(Duration::from_millis(100));
    let hearer = [reader, taker][hearer];
    cluster.claim((liar, hearer), BlockIndex(0), bytes(99));
    cluster.read_block(reader, BlockIndex(0));
    cluster.pass(Duration::from_millis(300));
    (cluster, [reader, taker, liar])
}

fn wants_first_block(message: &Message) -> bool {
    matches!(message, Message::Want(want) if want.block == BlockIndex(0))
}

#[test]
fn a_deceived_node_does_not_blame_honest_peers() {
    let (cluster, [reader, taker, _]) = lied_to(1);
    let wants = cluster
        .sent
        .iter()
        .filter(|(.., message)| wants_first_block(message));
    assert_eq!(wants.count(), 1, "it asks for what it believes in");
    let refused = cluster.sent.iter().any(|(_, from, to, message)| {
        (*from, *to) == (reader, taker)
            && matches!(message, Message::Refuse(what) if what.block == BlockIndex(0))
    });
    assert!(refused);
    assert!(cluster.nodes.iter().all(|node| node.isolated().is_empty()));
}

#[test]
fn a_reader_blames_signers_that_contradict_the_source() {
    let (mut cluster, [reader, taker, liar]) = lied_to(0);
    let liar = cluster.peer(liar);
    assert_eq!(
        cluster.nodes[reader].isolated().get(&liar),
        Some(&BlameReason::FalseDigest)
    );
    let verdict = report(&mut cluster, reader, taker, bytes(0));
    assert!(
        matches!(verdict, Verdict::Good(_)),
        "what the source gave is what spreads"
    );
}

#[test]
fn an_impossible_stream_length_is_ignored() {
    let cluster = Cluster::new(2);
    let (me, other, now) = (cluster.peer(0), cluster.peer(1), cluster.now);
    let head = SourceHead {
        length: None,
        validators: Validators::default(),
        ranges: false,
        digest: None,
        authority: None,
        public: true,
        ..SourceHead::default()
    };
    let meta = Meta::of(&head, [1; 32]).unwrap();
    let version = meta.version;
    let mut tracker = LocalTracker::new(&Config::default(), me, 1);
    tracker.restore(now, task(), meta.clone(), BlockSet::all(3), Vec::new());
    let hello = Hello {
        task: task(),
        meta: Some(meta),
        holds: Holds::Nothing,
        wants: true,
        age_ms: 0,
    };
    let _ = tracker.handle_message(now, other, Message::Hello(hello));
    let mut told = |length| {
        let have = Have {
            task: task(),
            version,
            runs: Vec::new(),
            length: Some(length),
            wants: false,
        };
        let _ = tracker.handle_message(now, other, Message::Have(have));
        let meta = tracker.task(&task()).and_then(|view| view.meta);
        meta.and_then(|meta| meta.layout.length())
    };
    assert_eq!(told(u64::MAX), None);
    assert_eq!(told(300_000), None, "three blocks are here");
    assert_eq!(told(5_000_000), Some(5_000_000));
}

#[test]
fn an_overdue_first_missing_block_gets_priority() {
    let mut cluster = Cluster::new(5);
    let ranks = cluster.by_rank();
    let [holder, taker, slow] = [ranks[2], ranks[3], ranks[4]];
    cluster.file_bytes = 50_000_000;
    cluster.want(holder);
    read_whole(&mut cluster, holder);
    // A single holder rotates its suggestions, so half of the blocks go to a node that receives nothing.
    cluster.want(slow);
    cluster.want(taker);
    let mut here = BlockSet::new();
    let (mut front, mut since, mut longest) = (BlockIndex(0), cluster.now, Duration::ZERO);
    let began = cluster.now;
    while cluster.completions(taker) == 0 {
        cluster.pass(Duration::from_millis(100));
        assert!(cluster.now < began + Duration::from_mins(5), "it stands");
        if let Some(block) = cluster.carry_oldest(holder, taker) {
            here.insert(block);
        }
        if here.contains(front) {
            longest = longest.max(cluster.now.saturating_since(since));
            (front, since) = (here.first_absent(front.0), cluster.now);
        }
    }
    assert!(longest <= Duration::from_secs(6), "{longest:?}");
}
