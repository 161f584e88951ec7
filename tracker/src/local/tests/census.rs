//! Liveness checks must not cost a working reader its lease.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::sessions::pair;
use super::succession::register;
use crate::file::ids::BlockIndex;
use crate::protocol::message::{LeaseEnd, LeaseReport, Message, Outcome, Register, Registered};

fn is_report_request(message: &Message) -> bool {
    matches!(message, Message::Registered(registered) if registered.outcome == Outcome::Report)
}

#[test]
fn an_acknowledgement_does_not_cancel_the_answer() {
    let (mut cluster, reader, _) = pair();
    let coordinator = cluster.peer(cluster.by_rank()[0]);
    let acknowledgement = Outcome::Welcome {
        peers: Vec::new(),
        meta: None,
        lease: None,
        announce: false,
        readers: 1,
    };
    // Both arrive before the reader's timer runs.
    for outcome in [Outcome::Report, acknowledgement] {
        let message = Message::Registered(Registered {
            task: task(),
            request: 0,
            outcome,
        });
        let handled = cluster.nodes[reader].handle_message(cluster.now, coordinator, message);
        handled.expect("an honest coordinator");
    }
    cluster.sent.clear();
    cluster.pass(Duration::from_millis(10));
    let answers = cluster
        .sent
        .iter()
        .filter(|(_, from, _, message)| *from == reader && matches!(message, Message::Register(_)));
    assert_eq!(answers.count(), 1);
}

/// Loses every `Report` while one node reads and the others stall, because no block reaches them. Returns the reader.
fn reading_among_stalled(zones: &[&str]) -> (Cluster, usize) {
    let mut cluster = Cluster::in_zones(zones);
    cluster.loses = is_report_request;
    let reader = cluster.by_rank()[3];
    cluster.want(reader);
    cluster.pass(Duration::from_millis(600));
    cluster.head(reader);
    for node in (0..zones.len()).filter(|node| *node != reader) {
        cluster.want(node);
    }
    for block in 0..30 {
        cluster.read_block(reader, BlockIndex(block));
        cluster.pass(Duration::from_millis(100));
    }
    let mut sent = cluster.sent.iter();
    let is_checked = sent.any(|(_, _, to, message)| *to == reader && is_report_request(message));
    // The lease covers every block, so none can be lost, and only a gateway is checked.
    assert_eq!(is_checked, zones.first() != zones.last());
    (cluster, reader)
}

#[test]
fn a_reader_keeps_its_lease_as_long_as_it_reports() {
    for zones in [["a"; 6], ["a", "a", "a", "b", "b", "b"]] {
        let (mut cluster, reader) = reading_among_stalled(&zones);
        let reads = cluster.reads();
        let [(_, _, probe)] = reads.as_slice() else {
            panic!("read again in {zones:?}: {reads:?}")
        };
        assert!(!cluster.is_stopped(reader, probe.id), "{zones:?}");
        cluster.dead.insert(reader);
        cluster.pass(Duration::from_millis(1500));
        assert_eq!(cluster.reads().len(), 2, "{zones:?}");
    }
}

#[test]
fn a_reader_that_returned_a_lease_is_not_failed_with_a_taker() {
    let mut cluster = Cluster::new(5);
    let ranks = cluster.by_rank();
    let [coordinator, reader, taker] = [ranks[0], ranks[3], ranks[4]];
    cluster.want(reader);
    cluster.pass(Duration::from_secs(1));
    let returned = LeaseReport {
        task: task(),
        lease: cluster.reads()[0].2.id,
        read_to: 0,
        bytes: 0,
        meta: None,
        unspread: 0,
        end: Some(LeaseEnd::Returned),
    };
    let only_takes = Message::Register(Register {
        can_read: false,
        stalled: true,
        ..register(task(), true)
    });
    for (from, message, has_failed) in [
        (taker, only_takes.clone(), false),
        (reader, Message::LeaseReport(returned), false),
        (taker, only_takes.clone(), false),
        (reader, only_takes, true),
    ] {
        let (now, from) = (cluster.now, cluster.peer(from));
        cluster.nodes[coordinator]
            .handle_message(now, from, message)
            .expect("a sound message");
        cluster.settle();
        assert_eq!(cluster.failure(reader).is_some(), has_failed);
    }
}
