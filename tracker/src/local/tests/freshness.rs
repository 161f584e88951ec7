//! How long a version is used without revalidation.

use std::time::Duration;

use super::cluster::Cluster;
use crate::message::Extent;
use crate::meta::Freshness;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster in which one node has the file, and the source said how long it may be used.
fn with_file(nodes: u8, lifetime: Option<Duration>) -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::new(nodes);
    cluster.freshness = Freshness {
        age: Duration::ZERO,
        lifetime,
    };
    let ranks = cluster.by_rank();
    let last = ranks[ranks.len() - 1];
    cluster.want(last);
    cluster.head(last);
    for block in 0..cluster.blocks(last) {
        cluster.read_block(last, crate::ids::BlockIndex(block));
    }
    cluster.end_read(last);
    cluster.pass(SECOND);
    assert_eq!(cluster.completions(last), 1);
    (cluster, ranks)
}

/// How often the source was asked whether the version is current.
fn validations(cluster: &Cluster) -> usize {
    let reads = cluster.reads();
    let validates = |extent: &Extent| matches!(extent, Extent::Validate { .. });
    reads
        .iter()
        .filter(|(.., lease)| validates(&lease.extent))
        .count()
}

#[test]
fn frequent_callers_do_not_postpone_revalidation() {
    let (mut cluster, ranks) = with_file(1, None);
    for _ in 0..5 {
        cluster.want(ranks[0]);
        cluster.pass(SECOND * 11);
    }
    assert_eq!(validations(&cluster), 0);
    cluster.pass(SECOND * 5);
    cluster.want(ranks[0]);
    assert_eq!(validations(&cluster), 1);
}

#[test]
fn uncacheable_versions_are_validated_for_each_caller() {
    let (mut cluster, ranks) = with_file(1, Some(Duration::ZERO));
    for asked in 1..4 {
        cluster.want(ranks[0]);
        assert_eq!(validations(&cluster), asked);
        assert_eq!(cluster.completions(ranks[0]), asked);
        cluster.confirm(ranks[0]);
        assert_eq!(cluster.completions(ranks[0]), asked + 1);
    }
}

#[test]
fn the_freshness_lifetime_applies_to_other_hosts() {
    for (lifetime, expected) in [(None, 0), (Some(SECOND * 30), 0), (Some(SECOND / 2), 1)] {
        let (mut cluster, ranks) = with_file(6, lifetime);
        // Rank 1 coordinates and the last rank has read the file. A third node now requests it.
        cluster.want(ranks[4]);
        cluster.pass(SECOND / 10);
        assert_eq!(validations(&cluster), expected, "{lifetime:?}");
    }
}

#[test]
fn one_validation_serves_all_waiting_nodes() {
    let (mut cluster, ranks) = with_file(6, Some(SECOND));
    cluster.pass(SECOND);
    for node in &ranks {
        cluster.want(*node);
    }
    assert_eq!(validations(&cluster), 1);
    let asked = cluster.reads().pop().expect("a validation").1;
    cluster.confirm(asked);
    assert_eq!(validations(&cluster), 1);
}
