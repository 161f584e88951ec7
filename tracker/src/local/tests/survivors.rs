//! When most members vanish at once, a survivor's copy is found before the source is read.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::peers::failure_detector::CHECK_TIME;
use crate::protocol::message::{Extent, Message, Outcome};
use crate::tracker::Tracker as _;

/// How the members vanish.
#[derive(Debug, Clone, Copy)]
enum Loss {
    Stopped,
    Killed,
    /// Killed, and declared down by gossip.
    Noticed,
}

/// A cluster in which `holder` has read the file, and all other nodes but `asker` have vanished.
fn after_loss(nodes: u8, [holder, asker]: [usize; 2], loss: Loss) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.file_bytes = 100_000;
    cluster.want(holder);
    read_whole(&mut cluster, holder);
    cluster.nodes[holder].service_down(cluster.now, &task());
    cluster.pass(Duration::from_secs(1));
    let gone = (0..usize::from(nodes)).filter(|node| ![holder, asker].contains(node));
    match loss {
        Loss::Stopped => cluster.paused.extend(gone),
        Loss::Killed | Loss::Noticed => cluster.dead.extend(gone),
    }
    if matches!(loss, Loss::Noticed) {
        cluster
            .dead
            .clone()
            .into_iter()
            .for_each(|node| cluster.down(node));
    }
    cluster
}

/// Whether `asker` gets a block from `holder` within `seconds`, and no block is read from the source.
fn is_found(cluster: &mut Cluster, [holder, asker]: [usize; 2], seconds: u32) -> bool {
    let before = cluster.reads().len();
    cluster.want(asker);
    let has_block = (0..10 * seconds).any(|_| {
        cluster.pass(Duration::from_millis(100));
        for (at, node, _) in cluster.reads().split_off(before) {
            if cluster.now.saturating_since(at) <= Duration::from_millis(100) {
                cluster.confirm(node);
            }
        }
        cluster.carry_a_block(holder, asker)
    });
    let reads = cluster.reads().split_off(before);
    let validates = |extent: &Extent| matches!(extent, Extent::Validate { .. });
    has_block && reads.iter().all(|(.., lease)| validates(&lease.extent))
}

fn searches(cluster: &Cluster) -> usize {
    let is_search = |message: &Message| matches!(message, Message::Registered(answer) if answer.outcome == Outcome::Report);
    let sent = cluster.sent.iter();
    sent.filter(|(.., message)| is_search(message)).count()
}

#[test]
fn a_survivor_of_any_rank_is_found() {
    let pairs = (0..6).flat_map(|holder| (0..6).map(move |asker| [holder, asker]));
    for pair in pairs.filter(|[holder, asker]| holder != asker) {
        for loss in [Loss::Stopped, Loss::Killed, Loss::Noticed] {
            for is_new in [false, true] {
                let mut cluster = after_loss(6, pair, loss);
                if is_new {
                    cluster.restart(pair[1]);
                }
                // The proxy waits six seconds for its node.
                let is_found = is_found(&mut cluster, pair, 5);
                assert!(is_found, "{pair:?}, {loss:?}, new: {is_new}");
            }
        }
    }
}

#[test]
fn the_search_widens_while_members_are_silent() {
    for holder in 1..5 {
        let mut cluster = after_loss(100, [holder, 0], Loss::Killed);
        assert!(is_found(&mut cluster, [holder, 0], 15), "{holder}");
    }
}

#[test]
fn files_are_listed_to_a_departed_ranks_successor() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[5]);
    read_whole(&mut cluster, ranks[5]);
    cluster.nodes[ranks[5]].service_down(cluster.now, &task());
    for gone in &ranks[..2] {
        cluster.dead.insert(*gone);
        cluster.down(*gone);
    }
    // No search runs this long after the departures.
    cluster.pass(Duration::from_secs(20));
    assert!(is_found(&mut cluster, [ranks[5], ranks[4]], 1));
}

#[test]
fn a_first_download_searches_little_or_nothing() {
    for (dead, most) in [(0, 0), (1, 32)] {
        let mut cluster = Cluster::new(100);
        let ranks = cluster.by_rank();
        cluster.dead.extend(&ranks[1..][..dead]);
        cluster.want(ranks[50]);
        cluster.pass((Duration::from_millis(150) + CHECK_TIME) * u32::from(dead > 0));
        assert_eq!(cluster.reads().len(), 1, "{dead} dead");
        assert!(searches(&cluster) <= most, "{dead} dead");
    }
}

#[test]
fn a_stale_copy_does_not_hide_the_holder() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[5]);
    read_whole(&mut cluster, ranks[5]);
    cluster.nodes[ranks[5]].service_down(cluster.now, &task());
    // Rank 2's copy still shows the probe.
    cluster.dead.insert(ranks[0]);
    assert!(is_found(&mut cluster, [ranks[5], ranks[4]], 5));
}
