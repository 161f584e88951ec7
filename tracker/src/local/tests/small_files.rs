//! A small file passes in one exchange, and a session takes over if that fails.

use std::time::Duration;

use bytes::Bytes;

use super::cluster::{Cluster, task};
use crate::small_files::{FileMessage, WHOLE_FILE};
use crate::{BlockDigest, BlockIndex, Extent, LinkState, Message, Output};

const LENGTH: usize = 50_000;
const BLOCK: usize = 32 * 1024;

/// Three linked nodes, of which the first `newer` know the short way. Node 0 has begun to read, and node 1 waits.
fn reading(newer: usize) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.file_bytes = LENGTH as u64;
    for (node, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let (now, peer) = (cluster.now, cluster.peer(other));
        cluster.nodes[node].handle_link(now, peer, LinkState::Up);
        if node < newer && other < newer {
            cluster.nodes[node].handle_file_message(now, peer, FileMessage::Supported);
        }
    }
    cluster.want(0);
    cluster.want(1);
    cluster.head(0);
    deliver(&mut cluster);
    cluster
}

fn deliver(cluster: &mut Cluster) {
    for from in [1, 2, 0] {
        while let Some((to, message)) = cluster.nodes[from].poll_file_message() {
            let to = (0..3).find(|node| cluster.peer(*node) == to).unwrap();
            let (now, peer) = (cluster.now, cluster.peer(from));
            cluster.nodes[to].handle_file_message(now, peer, message);
        }
    }
    cluster.settle();
}

fn finish_read(cluster: &mut Cluster) {
    let lease = cluster.reads()[0].2.id;
    for (block, bytes) in (0..).map(BlockIndex).zip(vec![7; LENGTH].chunks(BLOCK)) {
        let digest = BlockDigest::of(bytes);
        cluster.nodes[0].handle_source_block(cluster.now, &task(), lease, block, digest);
    }
    cluster.settle();
    cluster.end_read(0);
}

fn count(cluster: &Cluster, is_it: impl Fn(&Output) -> bool) -> usize {
    let outputs = cluster.done.iter();
    outputs.filter(|(.., output)| is_it(output)).count()
}

fn files_sent(cluster: &Cluster) -> usize {
    count(cluster, |it| {
        matches!(
            it,
            Output::SendBlock {
                block: WHOLE_FILE,
                ..
            }
        )
    })
}

/// Carries the file from node 0 to node 1. Returns the number of good blocks.
fn carry(cluster: &mut Cluster, change: impl FnOnce(&mut Vec<u8>)) -> usize {
    let (version, from) = (cluster.version(0), cluster.peer(0));
    let (_, trailer) = cluster.nodes[0].file_trailer(&task(), version).unwrap();
    let mut payload = [vec![7; LENGTH], trailer].concat();
    change(&mut payload);
    let payload = Bytes::from(payload);
    let good = cluster.nodes[1].handle_file(cluster.now, from, (task(), version), &payload);
    cluster.settle();
    good.len()
}

fn has_greeted(cluster: &Cluster) -> bool {
    let mut sent = cluster.sent.iter();
    sent.any(|(.., message)| matches!(message, Message::Hello(_)))
}

#[test]
fn a_small_file_needs_no_session() {
    let mut cluster = reading(3);
    assert_eq!(files_sent(&cluster), 0);
    finish_read(&mut cluster);
    assert_eq!(files_sent(&cluster), 1);
    assert_eq!(
        count(&cluster, |it| matches!(it, Output::KeepBatch { .. })),
        1
    );
    assert_eq!(carry(&mut cluster, |_| {}), 2);
    assert_eq!(cluster.completions(1), 1);
    cluster.pass(Duration::from_secs(2));
    cluster.want(2);
    deliver(&mut cluster);
    assert_eq!(files_sent(&cluster), 2);
    assert!(!has_greeted(&cluster));
}

#[test]
fn a_removed_file_is_read_again_with_one_request() {
    let mut cluster = Cluster::new(3);
    cluster.file_bytes = LENGTH as u64;
    cluster.want(0);
    cluster.head(0);
    finish_read(&mut cluster);
    cluster.nodes[0].forget(cluster.now, &task());
    cluster.pass(Duration::from_secs(1));
    cluster.want(1);
    cluster.pass(Duration::from_millis(400));
    let reads = cluster.reads().into_iter();
    let reads: Vec<_> = reads.map(|(_, node, lease)| (node, lease.extent)).collect();
    assert_eq!(reads, [(0, Extent::Probe), (1, Extent::Probe)]);
}

#[test]
fn an_older_peer_gets_a_session() {
    let mut cluster = reading(1);
    finish_read(&mut cluster);
    cluster.pass(Duration::from_millis(10));
    assert_eq!(files_sent(&cluster), 0);
    assert!(count(&cluster, |it| matches!(it, Output::SendBlock { .. })) > 0);
}

#[test]
fn a_silent_holder_is_replaced_by_a_session() {
    let mut cluster = reading(3);
    cluster.dead.insert(0);
    cluster.pass(Duration::from_millis(600));
    assert!(has_greeted(&cluster));
    cluster.dead.clear();
    deliver(&mut cluster);
    finish_read(&mut cluster);
    assert_eq!(files_sent(&cluster), 0);
}

#[test]
fn a_damaged_file_gives_no_wrong_block() {
    type Change = fn(&mut Vec<u8>);
    let changes: [(Change, usize, bool); 4] = [
        (|payload| payload[0] ^= 1, 0, true),
        (|payload| payload[BLOCK] ^= 1, 1, true),
        (|payload| *payload.last_mut().unwrap() ^= 1, 0, false),
        (|payload| payload.truncate(100), 0, false),
    ];
    for (change, good, is_blamed) in changes {
        let mut cluster = reading(3);
        finish_read(&mut cluster);
        assert_eq!(carry(&mut cluster, change), good);
        assert_eq!(!cluster.nodes[1].isolated().is_empty(), is_blamed);
        assert!(cluster.completions(1) == 0 && has_greeted(&cluster));
    }
}
