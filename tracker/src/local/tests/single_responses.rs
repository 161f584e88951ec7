//! Responses without a validator, which can be shared but never confirmed.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::file::ids::BlockIndex;
use crate::file::meta::SourceFailure;
use crate::file::version_rule::{Need, Ruling};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Extent, Hello, Message};
use crate::tracker::Tracker;

const MOMENT: Duration = Duration::from_millis(20);

/// Five nodes, of which the last by rank has just read a small response with the given lifetime.
fn with_response(lifetime: Option<Duration>, also_waiting: &[usize]) -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::new(5);
    (cluster.etag, cluster.file_bytes) = (None, 1000);
    cluster.freshness.lifetime = lifetime;
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    for rank in also_waiting {
        cluster.want(ranks[*rank]);
    }
    read_whole(&mut cluster, ranks[4]);
    cluster.nodes[ranks[4]].service_down(cluster.now, &task());
    cluster.pass(MOMENT);
    (cluster, ranks)
}

/// Registers a caller, and returns whether the source is read for it.
fn is_read_for(cluster: &mut Cluster, node: usize) -> bool {
    let before = cluster.reads().len();
    cluster.want(node);
    let reads = cluster.reads().split_off(before);
    assert!(reads.iter().all(|read| read.2.extent == Extent::Probe));
    !reads.is_empty()
}

#[test]
fn a_response_is_shared_until_it_expires() {
    for rank in [0, 3, 4] {
        for (seconds, is_read) in [(50, false), (70, true)] {
            let (mut cluster, ranks) = with_response(None, &[]);
            cluster.pass(Duration::from_secs(seconds));
            let got = is_read_for(&mut cluster, ranks[rank]);
            assert_eq!(got, is_read, "rank {rank} after {seconds} s");
        }
    }
}

#[test]
fn an_uncacheable_response_is_read_for_each_caller() {
    for rank in [0, 3, 4] {
        let (mut cluster, ranks) = with_response(Some(Duration::ZERO), &[]);
        assert!(is_read_for(&mut cluster, ranks[rank]), "rank {rank}");
    }
}

#[test]
fn a_lost_lifetime_admits_no_later_caller() {
    let mut cluster = Cluster::new(5);
    (cluster.etag, cluster.file_bytes) = (None, 1000);
    cluster.freshness.lifetime = Some(Duration::ZERO);
    cluster.loses = |message| matches!(message, Message::ReadDetail(_));
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    read_whole(&mut cluster, ranks[4]);
    cluster.nodes[ranks[4]].service_down(cluster.now, &task());
    cluster.pass(MOMENT);
    assert!(is_read_for(&mut cluster, ranks[3]));
}

#[test]
fn an_outage_yields_the_newest_response_of_any_host() {
    for (old, new) in [(4, 0), (4, 3), (0, 4)] {
        let mut cluster = Cluster::new(5);
        (cluster.etag, cluster.file_bytes) = (None, 1000);
        cluster.freshness.lifetime = Some(Duration::ZERO);
        let [old, new] = [old, new].map(|rank| cluster.by_rank()[rank]);
        for node in [old, new] {
            cluster.want(node);
            read_whole(&mut cluster, node);
            cluster.nodes[node].service_down(cluster.now, &task());
            cluster.pass(Duration::from_secs(2));
        }
        let (need, mut failed) = (
            Need::new(cluster.now, Duration::ZERO),
            cluster.reads().len(),
        );
        cluster.want(old);
        for _ in 0..500 {
            if cluster.reads().len() > failed {
                let what = "the source is down".to_owned();
                cluster.fail_read(old, SourceFailure::Transient { what });
                failed += 1;
            }
            cluster.pass(MOMENT);
        }
        let newest = cluster.nodes[new].task(&task()).and_then(|view| view.meta);
        let expected = (Ruling::Unconfirmed, newest.map(|meta| meta.version));
        assert_eq!(cluster.nodes[old].ruling(&task(), need), expected);
    }
}

#[test]
fn a_held_up_answer_makes_no_version_newer() {
    let mut cluster = Cluster::new(5);
    (cluster.etag, cluster.file_bytes) = (None, 1000);
    cluster.freshness.lifetime = Some(Duration::ZERO);
    let ranks = cluster.by_rank();
    let (coordinator, old, new) = (ranks[0], ranks[3], ranks[4]);
    for node in [old, new] {
        cluster.want(node);
        read_whole(&mut cluster, node);
        cluster.nodes[node].service_down(cluster.now, &task());
        cluster.pass(Duration::from_secs(2));
    }
    let mut sent = cluster
        .sent
        .iter()
        .rev()
        .filter(|(_, from, ..)| *from == old);
    let held_up = sent.find(|(.., message)| matches!(message, Message::Register(_)));
    let held_up = held_up.expect("a registration").3.clone();
    let version = |cluster: &Cluster| cluster.nodes[new].task(&task()).and_then(|view| view.meta);
    let (newest, need) = (version(&cluster), Need::new(cluster.now, Duration::ZERO));
    cluster.paused.insert(old);
    let wish = crate::DownloadRequest {
        can_read: false,
        credentialed: false,
        named: None,
        seen: None,
        max_age: Duration::ZERO,
        part: None,
    };
    cluster.nodes[new].register(cluster.now, task(), wish);
    cluster.settle();
    let from = cluster.peer(old);
    cluster.nodes[coordinator]
        .handle_message(cluster.now, from, held_up)
        .expect("a sound message");
    cluster.paused.clear();
    cluster.pass(Duration::from_secs(1));
    assert_eq!(version(&cluster), newest);
    assert_eq!(
        cluster.nodes[new].ruling(&task(), need).0,
        Ruling::Unconfirmed
    );
}

#[test]
fn late_callers_neither_join_nor_restart_running_downloads() {
    for rank in [2, 3] {
        let (mut cluster, ranks) = with_response(Some(Duration::ZERO), &[3]);
        assert!(!is_read_for(&mut cluster, ranks[rank]), "rank {rank}");
        let need = Need::new(cluster.now, Duration::from_mins(1));
        let (ruling, _) = cluster.nodes[ranks[rank]].ruling(&task(), need);
        assert_eq!(ruling, Ruling::Unshared, "rank {rank}");
    }
}

#[test]
fn a_neighbour_that_starts_over_gets_digests_again() {
    let (mut cluster, ranks) = with_response(None, &[3]);
    let (reader, taker) = (ranks[4], ranks[3]);
    assert!(cluster.carry_a_block(reader, taker));
    cluster.pass(MOMENT);
    // This is all that a node of the first release sends after it discarded the response and got it assigned again.
    let hello = Hello {
        task: task(),
        meta: cluster.nodes[taker].task(&task()).expect("a task").meta,
        holds: Holds::Nothing,
        wants: true,
        age_ms: 0,
    };
    let from = cluster.peer(taker);
    cluster.sent.clear();
    cluster.nodes[reader]
        .handle_message(cluster.now, from, Message::Hello(hello))
        .expect("a sound message");
    cluster.settle();
    assert!(cluster.sent.iter().any(|(_, _, to, message)| {
        *to == taker && matches!(message, Message::Batches(sent) if !sent.batches.is_empty())
    }));
}

#[test]
fn a_caller_that_saw_another_version_gets_no_response() {
    for is_older in [false, true] {
        let (mut cluster, ranks) = with_response(None, &[]);
        cluster.older.extend(is_older.then_some(ranks[0]));
        let (came, max_age) = (cluster.now, Duration::ZERO);
        let wish = crate::DownloadRequest {
            can_read: true,
            credentialed: false,
            named: None,
            seen: Some(crate::VersionId::from_bytes([9; 32])),
            max_age,
            part: None,
        };
        cluster.nodes[ranks[3]].register(came, task(), wish);
        cluster.settle();
        let (ruling, _) = cluster.nodes[ranks[3]].ruling(&task(), Need::new(came, max_age));
        assert_eq!(ruling, Ruling::Unshared);
    }
}

#[test]
fn the_remnant_of_a_broken_response_does_not_block_retries() {
    for rank in [0, 4] {
        let mut cluster = Cluster::new(5);
        cluster.etag = None;
        let node = cluster.by_rank()[rank];
        cluster.want(node);
        cluster.pass(MOMENT);
        for attempt in 1..=5 {
            assert_eq!(cluster.reads().len(), attempt, "rank {rank}");
            cluster.head(node);
            cluster.read_block(node, BlockIndex(0));
            let what = "the connection broke".to_owned();
            cluster.fail_read(node, SourceFailure::Transient { what });
            let deadline = cluster.now + Duration::from_secs(10);
            while cluster.reads().len() == attempt && cluster.now < deadline {
                cluster.pass(MOMENT);
            }
        }
    }
}
