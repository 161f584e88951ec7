//! A compact task is small, and behaves as it would have without compaction.

use std::time::Duration;

use proptest::prelude::*;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockIndex, TaskId};
use crate::file::meta::{Meta, SourceHead};
use crate::file::version_rule::Need;
use crate::output::Output;
use crate::protocol::message::{Extent, Message};
use crate::task::DownloadRequest;
use crate::tracker::Tracker;

const HOLDER: usize = 0;
const OTHER: usize = 1;

/// Compacts what can be compacted on the holder. Returns the size of the task, if that is compacted.
fn compact(cluster: &mut Cluster) -> Option<usize> {
    let (now, node) = (cluster.now, &mut cluster.nodes[HOLDER]);
    for _ in 0..2 {
        node.tasks.compact(&mut context!(node, now));
        node.settle(now);
    }
    let bytes = node.tasks.compact_bytes(&task());
    cluster.settle();
    bytes
}

fn leave(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].service_down(cluster.now, &task());
    cluster.pass(Duration::from_secs(3));
}

/// Two nodes, of which one has read a file of one block and has no caller.
fn cached(lifetime: Option<Duration>) -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.file_bytes = 4096;
    cluster.freshness.lifetime = lifetime;
    cluster.want(HOLDER);
    read_whole(&mut cluster, HOLDER);
    leave(&mut cluster, HOLDER);
    cluster
}

/// Serves a caller, and confirms the version if the node asks the source. Returns whether it asked.
fn call(cluster: &mut Cluster, max_age: Duration, credentialed: bool) -> bool {
    let wish = DownloadRequest {
        can_read: true,
        credentialed,
        named: None,
        seen: None,
        max_age,
        part: None,
    };
    let before = cluster.reads().len();
    cluster.nodes[HOLDER].register(cluster.now, task(), wish);
    cluster.settle();
    cluster.pass(Duration::from_millis(600));
    let reads = cluster.reads().split_off(before);
    for (.., lease) in &reads {
        assert!(matches!(lease.extent, Extent::Validate { .. }), "{lease:?}");
        cluster.confirm(HOLDER);
    }
    leave(cluster, HOLDER);
    !reads.is_empty()
}

/// What callers and peers can learn of the task.
fn facts(cluster: &Cluster) -> String {
    let (now, node, id) = (cluster.now, &cluster.nodes[HOLDER], &task());
    let ruling = |seconds| node.ruling(id, Need::new(now, Duration::from_secs(seconds)));
    let block = BlockIndex(0);
    let facts = (
        (node.task(id), cluster.completions(HOLDER)),
        (node.digest(id, block), node.signer(id, block)),
        (node.confirmation_age(now, id), [0, 10, 1000].map(ruling)),
    );
    format!("{facts:?}")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn callers_cannot_tell_that_a_task_was_compacted(
        lifetime in proptest::option::of(0_u64..30),
        callers in proptest::collection::vec((0_u64..20, 0_u64..40, any::<bool>()), 1..5),
    ) {
        let lifetime = lifetime.map(Duration::from_secs);
        let (mut plain, mut compacted) = (cached(lifetime), cached(lifetime));
        for (pause, max_age, credentialed) in callers {
            prop_assert!(compact(&mut compacted).is_some());
            prop_assert_eq!(facts(&plain), facts(&compacted));
            let [one, two] = [&mut plain, &mut compacted].map(|cluster| {
                cluster.pass(Duration::from_secs(pause));
                call(cluster, Duration::from_secs(max_age), credentialed)
            });
            prop_assert_eq!(one, two);
            prop_assert_eq!(facts(&plain), facts(&compacted));
        }
    }
}

#[test]
fn a_compact_small_file_takes_few_bytes() {
    let bytes = compact(&mut cached(None)).expect("compacted");
    assert!(bytes <= 256, "{bytes}");
}

#[test]
fn a_compact_file_is_served_until_nobody_wants_it() {
    let mut cluster = cached(None);
    assert!(compact(&mut cluster).is_some());
    cluster.want(OTHER);
    cluster.pass(Duration::from_millis(100));
    assert_eq!(compact(&mut cluster), None, "a neighbour wants it");
    assert!(cluster.carry_a_block(HOLDER, OTHER));
    assert_eq!(cluster.completions(OTHER), 1);
    leave(&mut cluster, OTHER);
    assert_eq!(cluster.nodes[OTHER].neighbours(&task()), 1);
    assert!(compact(&mut cluster).is_some());
    assert_eq!(cluster.nodes[OTHER].neighbours(&task()), 0, "it got a Bye");
}

#[test]
fn a_task_with_a_caller_stays_open() {
    let mut cluster = cached(None);
    cluster.want(HOLDER);
    cluster.pass(Duration::from_secs(3));
    assert_eq!(compact(&mut cluster), None);
}

#[test]
fn a_compact_file_is_withdrawn_when_it_goes() {
    let mut cluster = Cluster::new(2);
    cluster.file_bytes = 16 << 20;
    cluster.want(HOLDER);
    read_whole(&mut cluster, HOLDER);
    leave(&mut cluster, HOLDER);
    assert!(compact(&mut cluster).is_some());
    (cluster.sent, cluster.done) = Default::default();
    cluster.nodes[HOLDER].forget(cluster.now, &task());
    cluster.settle();
    let (mut sent, mut done) = (cluster.sent.iter(), cluster.done.iter());
    assert!(sent.any(|(.., message)| matches!(message, Message::Leave(_))));
    assert!(done.any(|(.., output)| matches!(output, Output::Withdraw { .. })));
}

#[test]
fn most_of_a_large_cache_is_compacted() {
    let mut cluster = Cluster::new(1);
    let meta = Meta::of(&SourceHead::of_file(4096), [1; 32]).expect("a small file");
    let (now, node) = (cluster.now, &mut cluster.nodes[0]);
    for number in 0..10_000_u32 {
        let id = TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
        node.restore(now, id, meta.clone(), BlockSet::all(1), Vec::new());
    }
    cluster.pass(Duration::from_secs(1));
    let node = &cluster.nodes[0];
    assert_eq!(node.tasks().filter(|view| view.complete).count(), 10_000);
    assert!(node.tasks.open().len() <= 2100);
}
