//! Hosts keep to their preferred sets, and reach strangers when they need them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::{LinkState, Message};

const HOSTS: u8 = 100;

fn are_close(cluster: &Cluster, one: usize, other: usize) -> bool {
    cluster.nodes[0]
        .view
        .are_close(&cluster.peer(one), &cluster.peer(other))
}

/// Gives a host many links, to peers that take no part.
fn warm_up(cluster: &mut Cluster, node: usize, others: impl Iterator<Item = usize>) {
    for other in others {
        let (now, peer) = (cluster.now, cluster.peer(other));
        cluster.nodes[node].handle_link(now, peer, LinkState::Up);
    }
}

fn greeted_by(cluster: &Cluster, node: usize) -> BTreeSet<usize> {
    let hellos = cluster
        .sent
        .iter()
        .filter(|(_, from, _, it)| *from == node && matches!(it, Message::Hello(_)));
    hellos.map(|(_, _, to, _)| *to).collect()
}

#[test]
fn a_late_host_greets_only_preferred_peers() {
    let mut cluster = Cluster::new(HOSTS);
    cluster.want(0);
    cluster.head(0);
    let late = usize::from(HOSTS) - 1;
    (1..=late).for_each(|node| cluster.want(node));
    let greeted = greeted_by(&cluster, late);
    assert_eq!(greeted.len(), 8);
    assert!(greeted.iter().all(|it| are_close(&cluster, late, *it)));
}

#[test]
fn a_rare_holder_is_dialled_at_once() {
    let mut cluster = Cluster::new(HOSTS);
    cluster.want(0);
    read_whole(&mut cluster, 0);
    let stranger = (1..50).find(|it| !are_close(&cluster, 0, *it)).unwrap();
    warm_up(&mut cluster, stranger, 50..100);
    cluster.want(stranger);
    assert!(cluster.carry_a_block(0, stranger));
}

#[test]
fn a_crowd_of_strangers_meets_within_two_seconds() {
    let mut cluster = Cluster::new(HOSTS);
    let late = 0;
    let crowd: Vec<usize> = (1..50)
        .filter(|it| !are_close(&cluster, late, *it))
        .take(12)
        .collect();
    cluster.want(crowd[0]);
    cluster.head(crowd[0]);
    crowd[1..].iter().for_each(|node| cluster.want(*node));
    warm_up(&mut cluster, late, 50..100);
    cluster.want(late);
    let neighbours = |cluster: &Cluster| cluster.nodes[late].neighbours(&task());
    assert_eq!(neighbours(&cluster), 2);
    cluster.pass(Duration::from_secs(2));
    assert!(neighbours(&cluster) >= 8);
}
