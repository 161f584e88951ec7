//! A claim holds the probe for a caller that makes the request itself.

use std::time::Duration;

use super::cluster::{Cluster, task};

/// Claims the task, and returns the lease that the node got.
fn claim(cluster: &mut Cluster, node: usize) -> Option<u64> {
    assert!(cluster.nodes[node].claim(cluster.now, task()));
    cluster.settle();
    let answer = cluster.nodes[node].poll_claim();
    assert!(answer.is_some());
    answer?.1
}

fn end_claim(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].end_claim(cluster.now, &task());
    cluster.settle();
}

fn reads(cluster: &Cluster) -> Vec<(usize, u64)> {
    let reads = cluster.reads().into_iter();
    reads.map(|(_, node, lease)| (node, lease.id)).collect()
}

#[test]
fn only_the_first_claim_gets_the_probe() {
    let mut cluster = Cluster::new(3);
    let lease = claim(&mut cluster, 0).expect("a lease");
    assert!(!cluster.nodes[0].claim(cluster.now, task()));
    assert_eq!(claim(&mut cluster, 1), None);
    end_claim(&mut cluster, 1);
    assert!(cluster.nodes[1].task(&task()).is_none());
    cluster.want(2);
    cluster.pass(Duration::from_secs(3));
    cluster.want(0);
    assert_eq!(reads(&cluster), []);
    end_claim(&mut cluster, 0);
    assert_eq!(reads(&cluster), [(0, lease)]);
    cluster.head(0);
    assert_eq!(cluster.version(2), cluster.version(0));
}

#[test]
fn an_abandoned_probe_goes_to_another_host() {
    let mut cluster = Cluster::new(3);
    claim(&mut cluster, 0).expect("a lease");
    cluster.want(1);
    end_claim(&mut cluster, 0);
    assert!(matches!(reads(&cluster)[..], [(1, _)]));
    assert!(cluster.nodes[0].task(&task()).is_none());
}

#[test]
fn a_claim_adopts_no_version() {
    let mut cluster = Cluster::new(3);
    cluster.want(0);
    cluster.head(0);
    assert_eq!(claim(&mut cluster, 1), None);
    let view = cluster.nodes[1].task(&task()).expect("a task");
    assert!(view.meta.is_none() && view.neighbours == 0);
}

#[test]
fn a_claim_after_an_abandoned_one_is_granted() {
    let mut cluster = Cluster::new(3);
    for node in [0, 0, 1, 1, 2, 2] {
        claim(&mut cluster, node).expect("a lease");
        end_claim(&mut cluster, node);
    }
}

#[test]
fn a_lease_that_crosses_the_end_of_a_claim_is_not_read() {
    let mut cluster = Cluster::new(3);
    cluster.file_bytes = 12_000_000;
    let [_, first, second] = cluster.by_rank()[..] else {
        panic!("three hosts");
    };
    cluster.want(first);
    assert_eq!(claim(&mut cluster, second), None);
    cluster.paused.insert(second);
    cluster.head(first);
    end_claim(&mut cluster, second);
    cluster.want(second);
    cluster.paused.clear();
    cluster.settle();
    let readers: Vec<usize> = reads(&cluster).iter().map(|read| read.0).collect();
    assert_eq!(
        readers,
        [first, second],
        "a further read has the same blocks"
    );
}
