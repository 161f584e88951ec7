//! How long a version is used without revalidation.

use std::time::Duration;

use dfnode_gossip::Now;

use super::cluster::{Cluster, task};
use crate::file::block_set::BlockSet;
use crate::file::ids::VersionId;
use crate::file::meta::{Freshness, SourceFailure};
use crate::file::version_rule::{Need, Ruling};
use crate::protocol::message::Extent;
use crate::task::DownloadRequest;
use crate::tracker::Tracker;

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
    read_file(&mut cluster, last);
    cluster.pass(SECOND);
    assert_eq!(cluster.completions(last), 1);
    (cluster, ranks)
}

/// Answers a node's probe with the whole file.
fn read_file(cluster: &mut Cluster, node: usize) {
    cluster.head(node);
    for block in 0..cluster.blocks(node) {
        cluster.read_block(node, crate::file::ids::BlockIndex(block));
    }
    cluster.end_read(node);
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
        cluster.pass(SECOND);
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
fn callers_that_may_not_read_keep_the_copy() {
    let (mut cluster, ranks) = with_file(3, Some(Duration::ZERO));
    let (node, need) = (ranks[2], Need::new(cluster.now, Duration::ZERO));
    cluster.want(node);
    assert_eq!(validations(&cluster), 1);
    cluster.nodes[node].stop_reading(cluster.now, &task());
    cluster.pass(SECOND);
    let (ruling, _) = cluster.nodes[node].ruling(&task(), need);
    assert_eq!((ruling, cluster.failure(node)), (Ruling::Unconfirmed, None));
    cluster.want(node);
    assert_eq!(validations(&cluster), 2);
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

#[test]
fn a_second_caller_does_not_revive_the_old_version() {
    let (mut cluster, ranks) = with_file(3, Some(Duration::ZERO));
    let holder = ranks[2];
    let old = cluster.version(holder);
    cluster.want(holder);
    cluster.fail_read(holder, SourceFailure::Changed);
    // The holder probes, and still has the old version when it registers for the second caller.
    cluster.want(holder);
    assert_eq!(cluster.completions(holder), 1);
    cluster.etag = Some("\"2\"".to_owned());
    cluster.head(holder);
    cluster.want(ranks[1]);
    assert_ne!(cluster.version(ranks[1]), old);
}

#[test]
fn a_file_may_be_republished_any_number_of_times() {
    let (mut cluster, ranks) = with_file(3, Some(Duration::ZERO));
    let holder = ranks[2];
    for version in 2..10 {
        cluster.want(holder);
        cluster.fail_read(holder, SourceFailure::Changed);
        assert_eq!(cluster.failure(holder), None, "version {version}");
        cluster.etag = Some(format!("\"{version}\""));
        read_file(&mut cluster, holder);
        assert_eq!(cluster.completions(holder), version);
        cluster.nodes[holder].service_down(cluster.now, &task());
        cluster.pass(SECOND);
    }
}

#[test]
fn an_empty_file_is_confirmed_without_delay() {
    let mut cluster = Cluster::unready(3);
    cluster.file_bytes = 0;
    let ranks = cluster.by_rank();
    // Rank 2 cannot respond yet, so the coordinator answers both with `NotYet` and sends the version unsolicited.
    for node in [ranks[0], ranks[2]] {
        cluster.nodes[node].set_ready(cluster.now);
        cluster.want(node);
    }
    while cluster.reads().is_empty() {
        cluster.pass(SECOND / 200);
    }
    let reader = cluster.reads()[0].1;
    read_file(&mut cluster, reader);
    cluster.pass(SECOND / 50);
    assert_eq!([0, 2].map(|rank| cluster.completions(ranks[rank])), [1, 1]);
}

fn ruling(cluster: &Cluster, node: usize, came: Now) -> Ruling {
    let need = Need::new(came, Duration::from_mins(1));
    cluster.nodes[node].ruling(&task(), need).0
}

fn outage() -> SourceFailure {
    let what = "down".to_owned();
    SourceFailure::Transient { what }
}

#[test]
fn a_validation_serves_only_callers_before_it() {
    let (mut cluster, ranks) = with_file(4, Some(Duration::ZERO));
    let early = cluster.now;
    cluster.want(ranks[1]);
    cluster.pass(SECOND / 10);
    let late = cluster.now;
    cluster.want(ranks[2]);
    cluster.want(ranks[0]);
    cluster.confirm(ranks[1]);
    assert_eq!(ruling(&cluster, ranks[1], early), Ruling::Confirmed);
    assert_eq!(ruling(&cluster, ranks[2], late), Ruling::Wait);
    let asked = cluster.reads().pop().expect("a validation").1;
    cluster.confirm(asked);
    for rank in [0, 2] {
        assert_eq!(ruling(&cluster, ranks[rank], late), Ruling::Confirmed);
    }
    assert_eq!(validations(&cluster), 2);
}

#[test]
fn an_older_coordinators_word_confirms_nothing() {
    let (mut cluster, ranks) = with_file(3, None);
    cluster.older.insert(ranks[0]);
    let came = cluster.now;
    cluster.want(ranks[1]);
    assert_eq!(ruling(&cluster, ranks[1], came), Ruling::Wait);
    cluster.confirm(ranks[1]);
    assert_eq!(ruling(&cluster, ranks[1], came), Ruling::Confirmed);
}

#[test]
fn one_hosts_outage_is_not_anothers() {
    let (mut cluster, ranks) = with_file(3, Some(Duration::ZERO));
    let came = cluster.now;
    cluster.want(ranks[2]);
    cluster.want(ranks[1]);
    cluster.fail_read(ranks[2], outage());
    cluster.pass(SECOND / 10);
    assert_eq!(ruling(&cluster, ranks[2], came), Ruling::Unconfirmed);
    assert_eq!(ruling(&cluster, ranks[1], came), Ruling::Wait);
    cluster.confirm(ranks[1]);
    assert_eq!(ruling(&cluster, ranks[1], came), Ruling::Confirmed);
}

#[test]
fn a_returning_coordinator_brings_no_old_version_back() {
    let (mut cluster, ranks) = with_file(4, Some(Duration::ZERO));
    let (holder, newcomer) = (ranks[3], ranks[2]);
    cluster.nodes[holder].service_down(cluster.now, &task());
    cluster.dead.insert(ranks[0]);
    cluster.want(holder);
    cluster.pass(SECOND * 3);
    cluster.fail_read(holder, SourceFailure::Changed);
    cluster.etag = Some("\"2\"".to_owned());
    read_file(&mut cluster, holder);
    let new = cluster.version(holder);
    cluster.nodes[holder].service_down(cluster.now, &task());
    cluster.dead.clear();
    cluster.pass(SECOND * 3);
    for node in [newcomer, holder] {
        let came = cluster.now;
        cluster.want(node);
        cluster.fail_read(node, outage());
        // The survey finds two versions, and asks again.
        cluster.pass(SECOND / 3);
        assert_eq!(ruling(&cluster, node, came), Ruling::Unconfirmed);
        assert_eq!(cluster.version(node), new);
        cluster.pass(SECOND);
    }
}

#[test]
fn a_survey_repeats_a_lost_question() {
    let (mut cluster, ranks) = with_file(3, Some(Duration::ZERO));
    let (caller, holder, came) = (ranks[1], ranks[2], cluster.now);
    cluster.nodes[holder].service_down(cluster.now, &task());
    cluster.want(caller);
    cluster.dead.insert(holder);
    cluster.fail_read(caller, outage());
    cluster.pass(SECOND / 10);
    assert_eq!(ruling(&cluster, caller, came), Ruling::Wait);
    cluster.dead.clear();
    cluster.pass(SECOND / 4);
    assert_eq!(ruling(&cluster, caller, came), Ruling::Unconfirmed);
}

/// Two restarted nodes. The one of rank `stale` has a caller that may not read the source. The other has paused, and
/// its version is ten seconds old and 50 ms newer. Returns them in this order.
fn with_two_versions(stale: usize) -> (Cluster, [usize; 2]) {
    let (first, _) = with_file(1, None);
    let mut cluster = Cluster::new(2);
    let (ranks, now) = (cluster.by_rank(), cluster.now);
    let nodes = [ranks[stale], ranks[1 - stale]];
    for (node, id, age_ms) in [(nodes[0], 1, 10_050), (nodes[1], 2, 10_000)] {
        let version = VersionId::from_bytes([id; 32]);
        let mut meta = first.nodes[0].task(&task()).unwrap().meta.unwrap();
        meta.version = version;
        let (tracker, have) = (&mut cluster.nodes[node], BlockSet::all(first.blocks(0)));
        tracker.restore(now, task(), meta, have, Vec::new());
        tracker.restore_confirmation(now, task(), version, Duration::from_millis(age_ms));
    }
    let wish = DownloadRequest {
        can_read: false,
        credentialed: false,
        named: None,
        seen: None,
        max_age: Duration::from_mins(1),
        part: None,
    };
    cluster.paused.insert(nodes[1]);
    cluster.nodes[nodes[0]].register(now, task(), wish);
    cluster.settle();
    (cluster, nodes)
}

#[test]
fn a_slow_registration_ages_no_surveyed_version() {
    let (mut cluster, [caller, _]) = with_two_versions(1);
    cluster.pass(Duration::from_millis(80));
    cluster.paused.clear();
    cluster.settle();
    cluster.pass(Duration::from_millis(520));
    let age = cluster.nodes[caller].confirmation_age(cluster.now, &task());
    assert_eq!(age, Some(Duration::from_millis(10_600)));
}

#[test]
fn a_survey_waits_for_a_paused_holder() {
    let (mut cluster, [caller, holder]) = with_two_versions(0);
    let (came, newer) = (cluster.now, cluster.version(holder));
    cluster.pass(SECOND * 2);
    cluster.paused.clear();
    cluster.settle();
    // The late answer does not decide by itself.
    assert_eq!(ruling(&cluster, caller, came), Ruling::Wait);
    cluster.pass(SECOND / 3);
    assert_eq!(ruling(&cluster, caller, came), Ruling::Unconfirmed);
    assert_eq!(cluster.version(caller), newer);
    assert_eq!(cluster.failure(caller), None);
}
