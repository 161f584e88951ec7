//! Recovery of blocks whose only holder is dead or unreachable.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use super::sessions::pair;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::file::meta::{Meta, SourceFailure, SourceHead};
use crate::output::{BlameReason, TaskFailure};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Extent, Hello, Lease, Message, Outcome};
use crate::task::DownloadRequest;
use crate::tracker::Tracker as _;

/// One node has read the whole task. A second one wants it and has no blocks yet.
fn read_by_one() -> (Cluster, usize, usize) {
    let (mut cluster, reader, taker) = pair();
    for block in 1..blocks(&cluster, reader) {
        cluster.read_block(reader, BlockIndex(block));
    }
    cluster.end_read(reader);
    (cluster, reader, taker)
}

fn blocks(cluster: &Cluster, node: usize) -> u32 {
    let view = cluster.nodes[node].task(&task());
    let meta = view.and_then(|view| view.meta).expect("a version");
    meta.layout.blocks().expect("a length")
}

/// Kills `dead`. Returns how long another node takes to start rereading its blocks, and the first such block.
fn read_again(cluster: &mut Cluster, dead: usize, reads: usize) -> Option<(Duration, u32)> {
    cluster.dead.insert(dead);
    let since = cluster.now;
    cluster.pass(Duration::from_secs(6));
    let all = cluster.reads();
    let (at, _, lease) = all
        .iter()
        .find(|(at, reader, _)| *reader == reads && *at > since)?;
    let Extent::Blocks { run, .. } = &lease.extent else {
        return None;
    };
    Some((at.saturating_since(since), run.start))
}

#[test]
fn a_dead_readers_unspread_blocks_are_reread() {
    let (mut cluster, reader, taker) = read_by_one();
    assert!(cluster.carry_a_block(reader, taker));
    cluster.pass(Duration::from_millis(300));
    let (after, from) = read_again(&mut cluster, reader, taker).expect("a second read");
    assert_eq!(from, 1, "the first block had left the reader");
    assert!(after <= Duration::from_millis(1500), "{after:?}");
}

#[test]
fn a_live_readers_finished_lease_needs_no_report() {
    let (mut cluster, reader, _) = read_by_one();
    cluster.loses = |it| matches!(it, Message::LeaseReport(_) | Message::Register(_));
    cluster.paused.insert(reader);
    cluster.pass(Duration::from_millis(900));
    cluster.paused.clear();
    cluster.pass(Duration::from_millis(600));
    let is_revoked = cluster.sent.iter().any(|(.., message)| {
        matches!(message, Message::Registered(it) if matches!(it.outcome, Outcome::LeaseGone { .. }))
    });
    assert!(!is_revoked);
}

#[test]
fn a_responsive_idle_holder_prevents_rereads() {
    let (mut cluster, reader, taker) = read_by_one();
    // The lease ends even though its blocks have not spread.
    cluster.pass(Duration::from_secs(4));
    let before = cluster.reads().len();
    cluster.pass(Duration::from_secs(4));
    assert_eq!(cluster.reads().len(), before);
    let (after, _) = read_again(&mut cluster, reader, taker).expect("a second read");
    assert!(after <= Duration::from_secs(5), "{after:?}");
}

#[test]
fn an_unresponsive_idle_holders_blocks_are_reread() {
    let (mut cluster, reader, taker) = read_by_one();
    cluster.pass(Duration::from_secs(4));
    let holder = cluster.by_rank()[2];
    cluster.dead.insert(holder);
    let hello = Hello {
        task: task(),
        meta: cluster.nodes[reader]
            .task(&task())
            .and_then(|view| view.meta),
        holds: Holds::All,
        wants: false,
        age_ms: 0,
    };
    let from = cluster.peer(holder);
    let told = cluster.nodes[taker].handle_message(cluster.now, from, Message::Hello(hello));
    told.expect("an honest hello");
    cluster.settle();
    let (after, _) = read_again(&mut cluster, reader, taker).expect("a second read");
    assert!(after <= Duration::from_secs(5), "{after:?}");
}

/// One node holds a whole task, and a second one that is not its coordinator.
fn held_by_one() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(5);
    cluster.file_bytes = 100_000_000;
    let ranks = cluster.by_rank();
    let (holder, other) = (ranks[3], ranks[4]);
    cluster.want(holder);
    read_whole(&mut cluster, holder);
    cluster.nodes[holder].service_down(cluster.now, &task());
    cluster.pass(Duration::from_secs(4));
    (cluster, holder, other)
}

/// Registers a caller that cannot read the source. It delivers no messages yet.
pub(super) fn want_from_peers(cluster: &mut Cluster, node: usize) {
    let wish = DownloadRequest {
        can_read: false,
        credentialed: false,
        named: None,
        seen: None,
        max_age: Duration::from_mins(1),
        part: None,
    };
    cluster.nodes[node].register(cluster.now, task(), wish);
}

fn isolate(cluster: &mut Cluster, node: usize, whom: usize) {
    let (now, peer) = (cluster.now, cluster.peer(whom));
    cluster.nodes[node].set_isolated(now, peer, Some(BlameReason::AlteredBytes));
    cluster.settle();
}

#[test]
fn a_node_refused_by_all_holders_reads_unleased() {
    let (mut cluster, holder, refused) = held_by_one();
    isolate(&mut cluster, holder, refused);
    let before = cluster.reads().len();
    cluster.want(refused);
    cluster.pass(Duration::from_secs(4));
    assert_eq!(cluster.reads().len(), before, "its peers may yet come");
    cluster.pass(Duration::from_secs(7));
    let reads = cluster.reads().split_off(before);
    let readers: Vec<usize> = reads.iter().map(|(_, reader, _)| *reader).collect();
    assert_eq!(readers, [refused]);
    cluster.read_all();
    assert_eq!(cluster.completions(refused), 1);
    let all = cluster.reads().split_off(before);
    let bytes: Vec<u32> = all
        .iter()
        .filter_map(|(.., lease)| blocks_in(lease))
        .collect();
    assert_eq!(bytes.iter().sum::<u32>(), blocks(&cluster, refused));
    assert!(bytes.len() > 2, "a piece at a time: {bytes:?}");
    assert!(bytes.is_sorted_by(|few, more| few < more || *more == bytes[bytes.len() - 1]));
}

fn blocks_in(lease: &Lease) -> Option<u32> {
    match &lease.extent {
        Extent::Blocks { run, .. } => Some(run.end - run.start),
        Extent::Probe | Extent::Validate { .. } => None,
    }
}

#[test]
fn isolating_a_peer_does_not_bypass_source_backoff() {
    let (mut cluster, reader, taker) = pair();
    let other = cluster.by_rank()[2];
    cluster.want(other);
    isolate(&mut cluster, taker, reader);
    let before = cluster.reads().len();
    let rest = SourceFailure::Busy {
        status: 503,
        retry_after_ms: 30_000,
    };
    cluster.fail_read(reader, rest);
    cluster.pass(Duration::from_secs(25));
    assert_eq!(cluster.reads().len(), before);
}

#[test]
fn one_cut_off_node_reads_for_both() {
    let (mut cluster, holder, one) = held_by_one();
    let two = cluster.by_rank()[1];
    for node in [one, two] {
        isolate(&mut cluster, node, holder);
    }
    let before = cluster.reads().len();
    for node in [one, two] {
        cluster.want(node);
    }
    let mut answered = before;
    for _ in 0..600 {
        cluster.pass(Duration::from_millis(50));
        let news = cluster.reads().split_off(answered);
        answered += news.len();
        for (_, reader, lease) in news {
            cluster.give(reader, &lease);
        }
        while cluster.carry_a_block(one, two) || cluster.carry_a_block(two, one) {}
    }
    assert_eq!([one, two].map(|node| cluster.completions(node)), [1, 1]);
    let reads = cluster.reads().split_off(before);
    let read: u32 = reads
        .iter()
        .filter_map(|(.., lease)| blocks_in(lease))
        .sum();
    assert_eq!(read, blocks(&cluster, one), "{reads:?}");
}

#[test]
fn failed_unleased_reads_back_off() {
    let (mut cluster, holder, refused) = held_by_one();
    isolate(&mut cluster, holder, refused);
    cluster.want(refused);
    cluster.pass(Duration::from_secs(11));
    let before = cluster.reads().len();
    let what = "no answer".to_owned();
    cluster.fail_read(refused, SourceFailure::Transient { what });
    cluster.pass(Duration::from_secs(4));
    assert_eq!(cluster.reads().len(), before);
    cluster.pass(Duration::from_secs(6));
    assert_eq!(cluster.reads().len(), before + 1);
}

#[test]
fn blocks_reported_but_never_offered_are_read() {
    // The larger swarm has more members than a node has neighbours.
    for nodes in [5, 40] {
        let mut cluster = Cluster::new(nodes);
        let ranks = cluster.by_rank();
        let (holder, takers) = (ranks[3], &ranks[4..]);
        // A node of 1520573 restores blocks whose digests it had not signed when it stopped.
        let meta = Meta::of(&SourceHead::of_file(1000), [0; 32]).expect("a sane length");
        cluster.nodes[holder].restore(cluster.now, task(), meta, BlockSet::all(1), Vec::new());
        cluster.pass(Duration::from_secs(4));
        cluster.want(takers[0]);
        cluster.pass(Duration::from_secs(1));
        cluster.confirm(takers[0]);
        for taker in &takers[1..] {
            cluster.want(*taker);
        }
        let before = cluster.reads().len();
        cluster.pass(Duration::from_secs(18));
        assert_eq!(cluster.reads().len(), before, "the block may yet come");
        cluster.pass(Duration::from_secs(24));
        let reads = cluster.reads().split_off(before);
        assert_eq!(reads.len(), takers.len(), "of {nodes} nodes");
        let (_, reader, lease) = &reads[0];
        cluster.give(*reader, lease);
        assert_eq!(cluster.completions(*reader), 1);
    }
}

#[test]
fn a_caller_without_a_source_gives_up_a_minute_after_its_last_block() {
    let (mut cluster, holder, taker) = held_by_one();
    want_from_peers(&mut cluster, taker);
    cluster.settle();
    cluster.pass(Duration::from_secs(50));
    while !cluster.carry_a_block(holder, taker) {
        assert_eq!(cluster.failure(taker), None);
        cluster.pass(Duration::from_millis(100));
    }
    cluster.pass(Duration::from_secs(55));
    assert_eq!(cluster.failure(taker), None);
    cluster.pass(Duration::from_secs(10));
    assert_eq!(cluster.failure(taker), Some(TaskFailure::NoSource));
}
