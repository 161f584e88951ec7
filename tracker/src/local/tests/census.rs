//! A census must not cost a working reader its lease.

use std::time::Duration;

use super::cluster::task;
use super::sessions::pair;
use crate::ids::BlockIndex;
use crate::message::{Message, Outcome, Registered};

fn is_question(message: &Message) -> bool {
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

#[test]
fn a_reporting_reader_survives_a_lost_question() {
    let (mut cluster, reader, _) = pair();
    cluster.loses = is_question;
    // No block reaches the other node, so it keeps reporting a stall.
    for block in 1..30 {
        cluster.read_block(reader, BlockIndex(block));
        cluster.pass(Duration::from_millis(100));
    }
    let mut sent = cluster.sent.iter();
    assert!(sent.any(|(_, _, to, message)| *to == reader && is_question(message)));
    let reads = cluster.reads();
    let [(_, _, probe)] = reads.as_slice() else {
        panic!("read again: {reads:?}")
    };
    assert!(!cluster.is_stopped(reader, probe.id));
}
