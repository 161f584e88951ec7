//! Coordinator failover during downloads.

use std::time::Duration;

use dfnode_gossip::{Event, EventKind};

use super::cluster::{Cluster, task};
use crate::file::ids::{BlockIndex, TaskId};
use crate::file::meta::{Meta, SourceFailure, SourceHead, Validators};
use crate::output::Output;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{CoordinatorState, Message, Outcome, Register};
use crate::tracker::Tracker as _;

pub(super) fn register(task: TaskId, wants: bool) -> Register {
    Register {
        task,
        request: 7,
        meta: None,
        holds: Holds::Nothing,
        nearby: Holds::Nothing,
        wants,
        can_read: wants,
        leases: Vec::new(),
        max_age_ms: u64::MAX,
        validated_ms: u64::MAX,
        stalled: false,
        addr: None,
        parts: Vec::new(),
    }
}

/// Six nodes, best rank first, of which the last two have wanted the task for a second.
fn two_want() -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.want(ranks[5]);
    cluster.pass(Duration::from_secs(1));
    (cluster, ranks)
}

/// More tasks than a coordinator has room for.
pub(super) fn too_many() -> impl Iterator<Item = TaskId> {
    let id = |number: u32| TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
    (0..4200).map(id)
}

/// The number of `Welcome` responses from `coordinator` since `sent` was cleared.
fn welcomes(cluster: &Cluster, coordinator: usize) -> usize {
    let by_coordinator = cluster.sent.iter().filter(|(_, from, _, message)| {
        *from == coordinator
            && matches!(message, Message::Registered(answer)
                if matches!(answer.outcome, Outcome::Welcome { .. }))
    });
    by_coordinator.count()
}

#[test]
fn rank_two_takes_over_despite_an_earlier_handover() {
    let (mut cluster, ranks) = two_want();
    // A node briefly lost contact with rank 1 and is redirected back to it.
    let (now, asker) = (cluster.now, cluster.peer(ranks[3]));
    cluster.nodes[ranks[1]]
        .handle_message(now, asker, Message::Register(register(task(), true)))
        .expect("a sound message");
    cluster.settle();
    cluster.pass(Duration::from_secs(2));
    cluster.sent.clear();
    cluster.dead.insert(ranks[0]);
    cluster.pass(Duration::from_secs(4));
    assert!(
        welcomes(&cluster, ranks[1]) > 0,
        "before gossip has noticed that the first died"
    );
    assert_eq!(cluster.reads().len(), 1, "the reader reads on");
}

#[test]
fn a_briefly_silent_coordinator_regains_its_role() {
    let (mut cluster, ranks) = two_want();
    cluster.dead.insert(ranks[0]);
    cluster.pass(Duration::from_secs(4));
    assert_eq!(cluster.nodes[ranks[1]].acting_coordinators(), 1);
    cluster.dead.clear();
    cluster.sent.clear();
    cluster.pass(Duration::from_secs(2));
    assert_eq!(
        cluster.nodes[ranks[1]].acting_coordinators(),
        0,
        "two coordinators would have all read twice"
    );
    assert!(welcomes(&cluster, ranks[0]) > 0);
    assert_eq!(cluster.reads().len(), 1, "the reader reads on");
}

#[test]
fn a_late_response_restores_rank_one() {
    let (mut cluster, ranks) = two_want();
    cluster.sent.clear();
    cluster.dead.insert(ranks[0]);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.nodes[ranks[1]].acting_coordinators(), 1);
    let asked = cluster.sent.iter().find_map(|(_, _, to, message)| {
        let Message::CoordinatorProbe(probe) = message else {
            return None;
        };
        (*to == ranks[0]).then_some(probe.request)
    });
    let answer = CoordinatorState {
        task: task(),
        request: asked.expect("a question"),
        table: None,
    };
    let (now, first) = (cluster.now, cluster.peer(ranks[0]));
    cluster.nodes[ranks[1]]
        .handle_message(now, first, Message::CoordinatorState(answer))
        .expect("a sound message");
    assert_eq!(cluster.nodes[ranks[1]].acting_coordinators(), 0);
}

#[test]
fn a_lost_table_does_not_stop_the_reader() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.pass(Duration::from_secs(1));
    let removal = Event {
        origin: cluster.peer(ranks[3]),
        subject: dfnode_gossip::Subject::from_bytes(*task().as_bytes()),
        kind: EventKind::FileRemove,
        clock: 1,
        body: bytes::Bytes::new(),
    };
    let now = cluster.now;
    cluster.nodes[ranks[0]].handle_event(now, &removal);
    cluster.pass(Duration::from_secs(3));
    let stopped = cluster
        .done
        .iter()
        .any(|(_, _, output)| matches!(output, Output::StopSource { .. }));
    assert!(!stopped, "it says what it reads, and reads on");
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn a_lone_node_returns_to_responsive_ranks() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.dead.extend(&ranks[..3]);
    cluster.want(ranks[4]);
    cluster.pass(Duration::from_secs(6));
    assert_eq!(cluster.reads().len(), 1, "it acts alone");
    cluster.dead.clear();
    cluster.sent.clear();
    cluster.pass(Duration::from_secs(4));
    cluster.want(ranks[5]);
    cluster.pass(Duration::from_secs(1));
    assert!(
        welcomes(&cluster, ranks[0]) > 1,
        "both are known to the first rank"
    );
    assert_eq!(cluster.reads().len(), 1, "which learns what is being read");
    assert_eq!(cluster.nodes[ranks[4]].acting_coordinators(), 0);
}

#[test]
fn one_hosts_source_failure_does_not_fail_others() {
    let (mut cluster, _) = two_want();
    let failure = || SourceFailure::Final {
        what: "the certificate is not trusted".to_owned(),
    };
    let (_, first, _) = cluster.reads().pop().expect("a read");
    cluster.fail_read(first, failure());
    cluster.pass(Duration::from_secs(1));
    let (_, second, _) = cluster.reads().pop().expect("another read");
    assert_ne!(first, second);
    assert_eq!(cluster.failure(first), None);
    cluster.fail_read(second, failure());
    cluster.pass(Duration::from_secs(1));
    assert!(
        cluster.failure(first).is_some() && cluster.failure(second).is_some(),
        "it is everybody's"
    );
}

#[test]
fn a_full_coordinator_evicts_an_idle_table() {
    let mut cluster = Cluster::new(1);
    let head = SourceHead {
        length: Some(1),
        validators: Validators::default(),
        ranges: true,
        digest: None,
        authority: None,
        public: true,
        ..SourceHead::default()
    };
    for id in too_many() {
        let meta = Meta::of(&head, [1; 32]).expect("a small file");
        let have = crate::file::block_set::BlockSet::all(1);
        let now = cluster.now;
        cluster.nodes[0].restore(now, id, meta, have, Vec::new());
    }
    cluster.pass(Duration::from_secs(1));
    cluster.want(0);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn a_rank_without_room_is_passed_over() {
    let mut cluster = Cluster::new(14);
    let ranks = cluster.by_rank();
    for id in too_many() {
        let (now, asker) = (cluster.now, cluster.peer(ranks[3]));
        let wish = register(id, true);
        cluster.nodes[ranks[0]]
            .handle_message(now, asker, Message::Register(wish))
            .expect("a sound message");
        while cluster.nodes[ranks[0]].poll_output().is_some() {}
    }
    for wanter in &ranks[3..] {
        cluster.want(*wanter);
    }
    cluster.pass(Duration::from_secs(8));
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn isolating_rank_one_causes_only_a_short_delay() {
    let mut cluster = Cluster::new(100);
    let ranks = cluster.by_rank();
    let (now, shunned) = (cluster.now, cluster.peer(ranks[0]));
    cluster.nodes[ranks[4]].set_isolated(
        now,
        shunned,
        Some(crate::output::BlameReason::AlteredBytes),
    );
    cluster.want(ranks[4]);
    cluster.pass(Duration::from_secs(15));
    assert_eq!(cluster.reads().len(), 1);
}

#[test]
fn a_finished_download_leaves_evictable_tables() {
    for rank in 0..4 {
        let mut cluster = Cluster::new(4);
        cluster.file_bytes = 4096;
        let (ranks, now) = (cluster.by_rank(), cluster.now);
        cluster.want(ranks[rank]);
        cluster.head(ranks[rank]);
        cluster.read_block(ranks[rank], BlockIndex(0));
        cluster.end_read(ranks[rank]);
        assert_eq!(cluster.completions(ranks[rank]), 1);
        cluster.nodes[ranks[rank]].service_down(now, &task());
        cluster.pass(Duration::from_secs(1));
        let tables = &cluster.nodes[ranks[0]].coordinators;
        let other = TaskId::from_bytes([0; 32]);
        assert_eq!(
            tables.evictable(cluster.now, &other),
            Some(task()),
            "rank {rank}"
        );
    }
}

#[test]
fn a_full_coordinator_evicts_abandoned_tables() {
    let mut cluster = Cluster::new(2);
    let ranks = cluster.by_rank();
    cluster.dead.insert(ranks[1]);
    for id in too_many() {
        let (now, gone) = (cluster.now, cluster.peer(ranks[1]));
        let request = Register {
            can_read: false,
            ..register(id, true)
        };
        cluster.nodes[ranks[0]]
            .handle_message(now, gone, Message::Register(request))
            .expect("a sound message");
    }
    cluster.want(ranks[0]);
    cluster.pass(Duration::from_secs(15));
    assert_eq!(cluster.reads().len(), 1);
}
