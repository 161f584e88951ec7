//! A host with a low rate limit leaves the reading to faster ones.

use std::time::Duration;

use super::cluster::{Cluster, task};
use crate::DiskLimit;
use crate::tracker::Tracker as _;

const LOW: u64 = 20_000;

/// Node 0 reads at its low limit. Node 1 then wants the file with `limit`. Returns node 0's lease too.
fn beside_a_limited_reader(limit: Option<u64>, is_reached: bool) -> (Cluster, u64) {
    let mut cluster = Cluster::new(3);
    cluster.want(0);
    cluster.head(0);
    cluster.nodes[0].set_limit(cluster.now, &task(), Some(LOW), is_reached);
    cluster.pass(Duration::from_millis(10));
    cluster.want(1);
    cluster.nodes[1].set_limit(cluster.now, &task(), limit, false);
    cluster.settle();
    cluster.pass(Duration::from_secs(2));
    let lease = cluster.reads()[0].2.id;
    (cluster, lease)
}

fn readers(cluster: &Cluster) -> Vec<usize> {
    cluster.reads().iter().map(|read| read.1).collect()
}

#[test]
fn a_faster_host_takes_over_the_lease() {
    for limit in [None, Some(2 * LOW)] {
        let (cluster, lease) = beside_a_limited_reader(limit, true);
        assert_eq!(readers(&cluster), [0, 1]);
        assert!(cluster.is_stopped(0, lease));
    }
}

#[test]
fn similar_or_unreached_limits_move_no_lease() {
    for (limit, is_reached) in [(Some(LOW), true), (None, false)] {
        let (cluster, lease) = beside_a_limited_reader(limit, is_reached);
        assert_eq!(readers(&cluster), [0]);
        assert!(!cluster.is_stopped(0, lease));
    }
}

#[test]
fn a_limited_host_reads_again_when_alone() {
    for dies in [false, true] {
        let (mut cluster, _) = beside_a_limited_reader(None, true);
        if dies {
            cluster.dead.insert(1);
        } else {
            cluster.nodes[1].service_down(cluster.now, &task());
        }
        cluster.pass(Duration::from_secs(4));
        assert_eq!(readers(&cluster), [0, 1, 0], "dies: {dies}");
    }
}

#[test]
fn one_of_many_lone_reads_signs_full_batches() {
    let batches = [false, true].map(|has_many| {
        let mut cluster = Cluster::new(1);
        cluster.nodes[0].set_many_reads(has_many);
        cluster.want(0);
        cluster.head(0);
        for block in 0..24 {
            cluster.read_block(0, crate::BlockIndex(block));
            cluster.pass(Duration::from_millis(100));
        }
        let outputs = cluster.done.iter();
        outputs
            .filter(|(.., output)| matches!(output, crate::Output::KeepBatch { .. }))
            .count()
    });
    assert!(batches[0] == 24 && batches[1] <= 8, "{batches:?}");
}

#[test]
fn a_slow_disk_leaves_the_reading_to_a_faster_one() {
    let behind = |bytes_per_sec, is_reached| DiskLimit {
        bytes_per_sec,
        is_reached,
    };
    for (other, expected) in [
        (None, &[0, 1][..]),
        (Some(behind(2 * LOW, false)), &[0, 1]),
        (Some(behind(LOW * 3 / 2, false)), &[0]),
    ] {
        let mut cluster = Cluster::new(3);
        cluster.want(0);
        cluster.head(0);
        cluster.want(1);
        for (node, limit) in [(1, other), (0, Some(behind(LOW, true)))] {
            cluster.nodes[node].set_disk_limit(cluster.now, &task(), limit);
            cluster.pass(Duration::from_millis(10));
        }
        assert_eq!(readers(&cluster), expected, "{other:?}");
    }
}
