//! Finding holders while a coordinator's tables are full.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::succession::{register, too_many};
use crate::coordinator::MAX_TABLE_BYTES;
use crate::file::block_set::BlockSet;
use crate::file::layout::{MAX_BLOCK_BYTES, MAX_BLOCKS};
use crate::file::meta::{Meta, SourceHead};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Extent, Message, Outcome, Registered};
use crate::task::DownloadRequest;
use crate::tracker::Tracker as _;

/// Less than any retry or stall takes.
const MOMENT: Duration = Duration::from_millis(50);

/// A cluster whose first inventories are over, and its nodes with the best rank first.
fn settled(nodes: u8) -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::new(nodes);
    for node in &mut cluster.nodes {
        node.handle_timeout(cluster.now);
    }
    let ranks = cluster.by_rank();
    (cluster, ranks)
}

/// Gives rank 1 a message from rank 3, and discards the response.
fn tell(cluster: &mut Cluster, ranks: &[usize], message: Message) {
    let from = cluster.peer(ranks[2]);
    let first = &mut cluster.nodes[ranks[0]];
    first
        .handle_message(cluster.now, from, message)
        .expect("a sound message");
    while first.poll_output().is_some() {}
}

/// Replaces all tables of rank 1 with those of other downloads, of which the first `running` do not end.
fn fill(cluster: &mut Cluster, ranks: &[usize], running: usize) {
    for (number, id) in too_many().enumerate() {
        cluster.now = cluster.now + Duration::from_micros(1);
        tell(cluster, ranks, Message::Register(register(id, true)));
        if number >= running {
            tell(cluster, ranks, Message::Leave(id));
        }
    }
    let tables = &cluster.nodes[ranks[0]].coordinators;
    assert!(tables.times_full() > 0 && !tables.has_table(&task()));
}

/// Has `node` offer the task without its last `missing` blocks. No rank gets a copy of the table.
fn hold(cluster: &mut Cluster, node: usize, missing: u32) {
    let meta = Meta::of(&SourceHead::of_file(3_000_000), [1; 32]).expect("a small file");
    let have = BlockSet::all(meta.layout.blocks().expect("a length") - missing);
    cluster.nodes[node].restore(cluster.now, task(), meta, have, Vec::new());
    cluster.nodes[node].register_held(cluster.now, &task());
    cluster.pass(Duration::from_millis(10));
}

fn want(cluster: &mut Cluster, node: usize, can_read: bool) {
    let meta = Meta::of(&SourceHead::of_file(3_000_000), [1; 32]).expect("a small file");
    let wish = DownloadRequest {
        can_read,
        credentialed: false,
        named: Some(meta.version),
        seen: None,
        max_age: Duration::MAX,
        part: None,
    };
    cluster.nodes[node].register(cluster.now, task(), wish);
    cluster.settle();
    cluster.pass(MOMENT);
}

fn has_greeted(cluster: &Cluster, wanter: usize, holder: usize) -> bool {
    cluster.sent.iter().any(|(_, from, to, message)| {
        (*from, *to) == (wanter, holder) && matches!(message, Message::Hello(_))
    })
}

#[test]
fn a_full_coordinator_finds_every_holder() {
    for (rank, missing) in [(0, 0), (0, 1), (4, 0), (4, 1)] {
        for is_older_than_tables in [false, true] {
            let (mut cluster, ranks) = settled(5);
            if is_older_than_tables {
                hold(&mut cluster, ranks[rank], missing);
            }
            fill(&mut cluster, &ranks, 0);
            if !is_older_than_tables {
                hold(&mut cluster, ranks[rank], missing);
            }
            want(&mut cluster, ranks[3], false);
            assert!(
                has_greeted(&cluster, ranks[3], ranks[rank]),
                "{rank} {missing} {is_older_than_tables}"
            );
        }
    }
}

#[test]
fn long_downloads_do_not_hide_idle_tables() {
    let (mut cluster, ranks) = settled(5);
    fill(&mut cluster, &ranks, 200);
    cluster.want(ranks[3]);
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn a_resumed_download_finds_an_evicted_holder() {
    let (mut cluster, ranks) = settled(5);
    hold(&mut cluster, ranks[4], 0);
    hold(&mut cluster, ranks[3], 5);
    fill(&mut cluster, &ranks, 0);
    want(&mut cluster, ranks[3], true);
    assert!(has_greeted(&cluster, ranks[3], ranks[4]));
    for (.., lease) in cluster.reads() {
        assert!(matches!(lease.extent, Extent::Validate { .. }), "{lease:?}");
    }
}

#[test]
fn a_rank_without_room_refers_its_holders() {
    let (mut cluster, ranks) = settled(5);
    fill(&mut cluster, &ranks, usize::MAX);
    hold(&mut cluster, ranks[4], 0);
    // Keep the other downloads running, and emulate a cluster that is too large for a search.
    cluster.dead.insert(ranks[2]);
    cluster.loses = |message| {
        matches!(message, Message::Registered(answer) if answer.outcome == Outcome::Report)
            || matches!(message, Message::CoordinatorProbe(probe) if probe.task != task())
    };
    want(&mut cluster, ranks[3], false);
    cluster.pass(Duration::from_secs(2));
    assert!(!cluster.nodes[ranks[0]].coordinators.has_table(&task()));
    assert!(has_greeted(&cluster, ranks[3], ranks[4]));
}

#[test]
fn a_holder_rests_after_an_older_releases_refusal() {
    let (mut cluster, ranks) = settled(5);
    cluster.dead.insert(ranks[0]);
    hold(&mut cluster, ranks[4], 0);
    let refusal = Message::Registered(Registered {
        task: task(),
        request: 0,
        outcome: Outcome::Busy,
    });
    let first = cluster.peer(ranks[0]);
    let holder = &mut cluster.nodes[ranks[4]];
    assert!(!holder.tasks.is_at_rest(&task()));
    holder
        .handle_message(cluster.now, first, refusal)
        .expect("a sound message");
    assert!(holder.tasks.is_at_rest(&task()));
}

#[test]
fn a_holder_beyond_the_index_is_searched_for() {
    let (mut cluster, ranks) = settled(5);
    hold(&mut cluster, ranks[4], 0);
    let first = &mut cluster.nodes[ranks[0]];
    first.coordinators.forget(&task());
    first.index.forget_file(&task());
    first.index.times_full = 1;
    want(&mut cluster, ranks[3], false);
    assert!(has_greeted(&cluster, ranks[3], ranks[4]));
}

#[test]
fn idle_tables_give_up_their_memory() {
    let (mut cluster, ranks) = settled(5);
    let head = SourceHead::of_file(u64::from(MAX_BLOCKS) * u64::from(MAX_BLOCK_BYTES) / 2);
    for (number, id) in too_many().take(400).enumerate() {
        let mut offer = register(id, false);
        // The oldest tables take no memory, so evicting one is not enough.
        if number >= 10 {
            (offer.meta, offer.holds) = (Meta::of(&head, [0; 32]), Holds::All);
        }
        cluster.now = cluster.now + Duration::from_micros(1);
        tell(&mut cluster, &ranks, Message::Register(offer));
    }
    assert!(cluster.nodes[ranks[0]].coordinator_bytes() >= MAX_TABLE_BYTES);
    cluster.want(ranks[3]);
    assert_eq!(cluster.reads().len(), 1);
}
