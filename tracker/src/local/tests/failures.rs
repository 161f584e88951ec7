//! Source failures.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::file::ids::BlockIndex;
use crate::file::meta::{SourceFailure, SourceHead};
use crate::output::TaskFailure;
use crate::tracker::Tracker as _;

fn transient() -> SourceFailure {
    SourceFailure::Transient {
        what: "reset".to_owned(),
    }
}

#[test]
fn not_found_fails_every_registrant() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.want(ranks[5]);
    cluster.fail_read(ranks[4], SourceFailure::NotFound);
    for node in [ranks[4], ranks[5]] {
        assert_eq!(
            cluster.failure(node),
            Some(TaskFailure::Source(SourceFailure::NotFound))
        );
    }
}

#[test]
fn a_refusal_affects_only_that_reader() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.want(ranks[5]);
    cluster.fail_read(ranks[4], SourceFailure::Refused { status: 403 });
    assert_eq!(
        cluster.failure(ranks[4]),
        Some(TaskFailure::Source(SourceFailure::Refused { status: 403 }))
    );
    assert_eq!(cluster.failure(ranks[5]), None);
    cluster.pass(Duration::from_secs(1));
    let (_, reader, _) = cluster.reads().pop().expect("a further read");
    assert_eq!(reader, ranks[5]);
}

#[test]
fn retry_after_is_honoured() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.want(ranks[5]);
    let told = cluster.now;
    cluster.fail_read(
        ranks[4],
        SourceFailure::Busy {
            status: 429,
            retry_after_ms: 3000,
        },
    );
    cluster.pass(Duration::from_secs(5));
    let (at, ..) = cluster.reads().pop().expect("a further read");
    assert_eq!(cluster.reads().len(), 2);
    assert!(at.saturating_since(told) >= Duration::from_secs(3));
}

#[test]
fn five_consecutive_failures_fail_the_task() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    for _ in 0..4 {
        cluster.fail_read(ranks[4], transient());
        assert_eq!(cluster.failure(ranks[4]), None);
        cluster.pass(Duration::from_secs(5));
    }
    cluster.fail_read(ranks[4], transient());
    assert_eq!(
        cluster.failure(ranks[4]),
        Some(TaskFailure::Source(transient()))
    );
    assert_eq!(cluster.reads().len(), 5);
}

#[test]
fn an_interrupted_stream_is_read_again() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    let (reader, other) = (ranks[4], ranks[5]);
    cluster.want(reader);
    cluster.want(other);
    let (.., lease) = cluster.reads().remove(0);
    // Without a length or a validator, the response cannot be resumed.
    let head = SourceHead {
        public: true,
        ..SourceHead::default()
    };
    cluster.nodes[reader].handle_source_head(cluster.now, &task(), lease.id, &head);
    cluster.settle();
    for block in 0..3 {
        cluster.read_block(reader, BlockIndex(block));
    }
    cluster.pass(Duration::from_millis(500));
    for _ in 0..3 {
        cluster.carry_a_block(reader, other);
    }
    cluster.fail_read(reader, transient());
    cluster.pass(Duration::from_secs(5));
    assert!(cluster.reads().len() > 1, "nobody asks the source again");
}

#[test]
fn a_known_source_is_retried_for_fifteen_seconds() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.file_bytes = 200_000_000;
    cluster.want(ranks[4]);
    cluster.head(ranks[4]);
    let began = cluster.now;
    let mut reads = 0;
    while cluster.failure(ranks[4]).is_none() {
        cluster.fail_read(ranks[4], transient());
        cluster.pass(Duration::from_millis(2100));
        reads += 1;
        assert!(reads < 20, "nobody is told");
    }
    let lasted = cluster.now.saturating_since(began);
    assert!(lasted >= Duration::from_secs(15), "{lasted:?}");
    assert!(lasted < Duration::from_secs(20), "{lasted:?}");
    assert!(reads > 5, "{reads} reads");
}

#[test]
fn concurrent_failures_count_once() {
    let mut cluster = Cluster::new(8);
    let ranks = cluster.by_rank();
    cluster.file_bytes = 200_000_000;
    let readers = [ranks[3], ranks[4], ranks[5], ranks[6], ranks[7]];
    for reader in readers {
        cluster.want(reader);
    }
    cluster.pass(Duration::from_secs(1));
    let prober = cluster.reads()[0].1;
    cluster.head(prober);
    cluster.pass(Duration::from_secs(1));
    let reading: Vec<usize> = readers
        .into_iter()
        .filter(|reader| cluster.reads().iter().any(|(_, node, _)| node == reader))
        .collect();
    assert!(reading.len() >= 4, "{reading:?} read");
    for reader in &reading {
        cluster.fail_read(*reader, transient());
    }
    cluster.pass(Duration::from_millis(300));
    for reader in readers {
        assert_eq!(cluster.failure(reader), None);
    }
}

fn untrusted() -> SourceFailure {
    SourceFailure::Final {
        what: "the certificate is not trusted".to_owned(),
    }
}

#[test]
fn a_permanent_failure_does_not_validate_a_version() {
    let mut cluster = Cluster::new(1);
    cluster.want(0);
    read_whole(&mut cluster, 0);
    cluster.nodes[0].service_down(cluster.now, &task());
    cluster.pass(Duration::from_mins(2));
    cluster.want(0);
    cluster.pass(Duration::from_millis(100));
    cluster.fail_read(0, untrusted());
    cluster.pass(Duration::from_secs(1));
    assert_eq!(
        cluster.completions(0),
        1,
        "it was not shown to be current again"
    );
    assert_eq!(cluster.failure(0), Some(TaskFailure::Source(untrusted())));
}

#[test]
fn an_old_outage_does_not_affect_new_requests() {
    let mut cluster = Cluster::new(1);
    cluster.want(0);
    for _ in 0..5 {
        cluster.pass(Duration::from_secs(5));
        cluster.fail_read(0, transient());
    }
    assert_eq!(cluster.failure(0), Some(TaskFailure::Source(transient())));
    for _ in 0..2 {
        cluster.done.clear();
        cluster.pass(Duration::from_secs(5));
        cluster.want(0);
        cluster.pass(Duration::from_secs(1));
        assert_eq!(cluster.reads().len(), 1, "it is asked again");
        cluster.fail_read(0, untrusted());
        cluster.pass(Duration::from_secs(1));
        assert_eq!(cluster.failure(0), Some(TaskFailure::Source(untrusted())));
    }
}

#[test]
fn a_begun_download_outlasts_a_gap() {
    let gap = SourceFailure::gap("no route to host");
    for (has_begun, failure, lasts) in [
        (true, gap.clone(), 290..330),
        (false, gap, 0..30),
        (true, transient(), 0..30),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.want(0);
        cluster.head(0);
        cluster.pass(Duration::from_millis(100));
        if has_begun {
            cluster.read_block(0, BlockIndex(0));
        }
        let (mut seconds, mut failed) = (0, 0);
        while cluster.failure(0).is_none() && seconds < 400 {
            if cluster.reads().len() > failed {
                failed = cluster.reads().len();
                cluster.fail_read(0, failure.clone());
            }
            cluster.pass(Duration::from_secs(1));
            seconds += 1;
        }
        assert!(lasts.contains(&seconds), "{seconds} s for {failure}");
        assert!(failed > seconds / 5, "{failed} attempts in {seconds} s");
    }
}
