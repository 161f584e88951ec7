//! Finding idle cached files through inventories.

use std::time::Duration;

use super::cluster::{Cluster, task};
use crate::file::block_set::BlockSet;
use crate::file::ids::TaskId;
use crate::file::meta::{Meta, SourceHead};
use crate::protocol::message::{Extent, Message};

/// More than a coordinator has tables for.
const FILES: u32 = 5000;

/// Restores the task and many other small files into a node's cache.
fn fill(cluster: &mut Cluster, node: usize) {
    let others = (0..FILES).map(|n| TaskId::from_bytes(*blake3::hash(&n.to_le_bytes()).as_bytes()));
    for id in others.chain([task()]) {
        let meta = Meta::of(&SourceHead::of_file(4096), [1; 32]).expect("a small file");
        let now = cluster.now;
        cluster.nodes[node].restore(now, id, meta, BlockSet::all(1), Vec::new());
    }
}

/// Six nodes of which the last holds many files and is no coordinator of the task; best rank first.
fn one_holds_many() -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::unready(6);
    let ranks = cluster.by_rank();
    fill(&mut cluster, ranks[5]);
    for node in 0..6 {
        cluster.nodes[node].set_ready(cluster.now);
    }
    cluster.pass(Duration::from_secs(6));
    (cluster, ranks)
}

/// Requests the task. Returns whether the node contacts the holder and uses the source only for validation.
fn is_found(cluster: &mut Cluster, wanter: usize, holder: usize) -> bool {
    cluster.want(wanter);
    cluster.pass(Duration::from_secs(2));
    let greets = |(_, from, to, message): &(_, usize, usize, Message)| {
        (*from, *to) == (wanter, holder) && matches!(message, Message::Hello(_))
    };
    let reads = cluster.reads();
    let validates = |extent: &Extent| matches!(extent, Extent::Validate { .. });
    cluster.sent.iter().any(greets) && reads.iter().all(|(.., lease)| validates(&lease.extent))
}

fn sent(cluster: &Cluster, is_it: impl Fn(&Message) -> bool) -> usize {
    let sent = cluster.sent.iter();
    sent.filter(|(.., message)| is_it(message)).count()
}

#[test]
fn listed_files_are_fetched_from_their_holder() {
    let (mut cluster, ranks) = one_holds_many();
    let lists = sent(&cluster, |message| matches!(message, Message::Inventory(_)));
    let registers = sent(&cluster, |message| matches!(message, Message::Register(_)));
    assert!(lists < 150, "many files in each message: {lists}");
    assert_eq!(registers, 0);
    assert!(is_found(&mut cluster, ranks[4], ranks[5]));
}

#[test]
fn a_restarted_coordinator_gets_the_inventory_again() {
    let (mut cluster, ranks) = one_holds_many();
    for coordinator in &ranks[..3] {
        cluster.restart(*coordinator);
    }
    cluster.pass(Duration::from_secs(1));
    assert!(is_found(&mut cluster, ranks[4], ranks[5]));
}

#[test]
fn rank_two_also_knows_the_holder() {
    let (mut cluster, ranks) = one_holds_many();
    cluster.dead.insert(ranks[0]);
    assert!(is_found(&mut cluster, ranks[4], ranks[5]));
}

#[test]
fn an_older_coordinator_gets_individual_registrations() {
    let mut cluster = Cluster::unready(6);
    let ranks = cluster.by_rank();
    cluster.older.extend(&ranks[..3]);
    fill(&mut cluster, ranks[5]);
    for node in 0..6 {
        cluster.nodes[node].set_ready(cluster.now);
    }
    cluster.pass(Duration::from_secs(5));
    assert!(sent(&cluster, |message| matches!(message, Message::Register(_))) > 0);
    assert!(is_found(&mut cluster, ranks[4], ranks[5]));
}

#[test]
fn a_dropped_file_is_read_from_the_source() {
    let (mut cluster, ranks) = one_holds_many();
    cluster.nodes[ranks[5]].forget(cluster.now, &task());
    cluster.settle();
    cluster.want(ranks[4]);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn idle_files_cost_only_periodic_inventories() {
    let (mut cluster, ranks) = one_holds_many();
    cluster.sent.clear();
    cluster.pass(Duration::from_mins(4));
    let about = |message: &Message| matches!(message, Message::Inventory(_) | Message::Register(_));
    assert_eq!(sent(&cluster, about), 0);
    cluster.pass(Duration::from_mins(26));
    assert!(sent(&cluster, about) > 0);
    assert!(is_found(&mut cluster, ranks[4], ranks[5]));
}

#[test]
fn a_new_coordinator_hears_of_holders_at_once() {
    let (mut cluster, ranks) = one_holds_many();
    cluster.restart(ranks[0]);
    cluster.sent.clear();
    // No time passes, so no inventory is sent.
    cluster.want(ranks[0]);
    assert!(cluster.sent.iter().any(|(_, from, to, message)| {
        (*from, *to) == (ranks[5], ranks[0]) && matches!(message, Message::Register(_))
    }));
}

#[test]
fn a_new_coordinator_knows_what_it_offered_before_it_was_ready() {
    let mut cluster = Cluster::unready(4);
    let (ranks, now) = (cluster.by_rank(), cluster.now);
    let meta = Meta::of(&SourceHead::of_file(4096), [1; 32]).expect("a small file");
    cluster.nodes[ranks[0]].restore(now, task(), meta, BlockSet::all(1), Vec::new());
    cluster.nodes[ranks[0]].register_held(now, &task());
    cluster.pass(Duration::from_millis(10));
    for node in 0..4 {
        cluster.nodes[node].set_ready(cluster.now);
    }
    cluster.pass(Duration::from_millis(10));
    assert!(is_found(&mut cluster, ranks[3], ranks[0]));
}
