//! No state remains once no node wants or holds a task.

use std::time::Duration;

use dfnode_gossip::EventKind;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use super::sessions::pair;
use crate::local::Footprint;
use crate::output::Output;
use crate::protocol::message::{Extent, Message, Outcome, Registered};
use crate::tracker::Tracker;

/// Longer than the lifetime of an unused table.
const LONG: Duration = Duration::from_mins(16);

fn nothing_is_left(cluster: &Cluster) {
    for node in &cluster.nodes {
        assert_eq!(node.footprint(), Footprint::default());
        assert_eq!(node.poll_timeout(), None, "nothing is waited for");
    }
}

#[test]
fn an_abandoned_empty_task_is_forgotten_everywhere() {
    let mut cluster = Cluster::new(4);
    cluster.want(3);
    let now = cluster.now;
    cluster.nodes[3].service_down(now, &task());
    assert!(cluster.nodes[3].task(&task()).is_none());
    cluster.settle();
    cluster.pass(LONG);
    nothing_is_left(&cluster);
}

#[test]
fn forgetting_a_task_withdraws_its_events() {
    let mut cluster = Cluster::new(1);
    cluster.file_bytes = 16 << 20;
    cluster.want(0);
    read_whole(&mut cluster, 0);
    cluster.pass(Duration::from_millis(10));
    let published = |output: &Output| matches!(output, Output::Publish { .. });
    assert!(cluster.done.iter().any(|(.., output)| published(output)));
    let now = cluster.now;
    cluster.nodes[0].forget(now, &task());
    cluster.settle();
    let withdrawn = |output: &Output| matches!(output, Output::Withdraw { kind, .. } if *kind == EventKind::Progress);
    assert!(cluster.done.iter().any(|(.., output)| withdrawn(output)));
    cluster.pass(LONG);
    nothing_is_left(&cluster);
}

#[test]
fn a_removed_file_is_read_again_without_a_stall() {
    let mut cluster = Cluster::new(1);
    cluster.want(0);
    read_whole(&mut cluster, 0);
    cluster.pass(Duration::from_secs(5));
    cluster.nodes[0].forget(cluster.now, &task());
    cluster.settle();
    cluster.want(0);
    cluster.confirm(0);
    let (_, _, lease) = cluster.reads().pop().expect("a read");
    assert!(matches!(lease.extent, Extent::Blocks { .. }), "{lease:?}");
}

#[test]
fn leave_is_repeated_to_an_unaware_coordinator() {
    let mut cluster = Cluster::new(4);
    let coordinator = cluster.peer(0);
    let welcome = Message::Registered(Registered {
        task: task(),
        request: 0,
        outcome: Outcome::Report,
    });
    let now = cluster.now;
    cluster.nodes[3]
        .handle_message(now, coordinator, welcome)
        .expect("no violation");
    cluster.settle();
    let left = |message: &Message| matches!(message, Message::Leave(left) if *left == task());
    assert!(
        cluster
            .sent
            .iter()
            .any(|(_, from, to, sent)| (*from, *to) == (3, 0) && left(sent))
    );
}

#[test]
fn a_silent_neighbour_also_gets_bye() {
    let (mut cluster, reader, taker) = pair();
    // The reader sends neither the block nor any message.
    cluster.dead.insert(reader);
    cluster.pass(Duration::from_secs(3));
    cluster.dead.clear();
    cluster.sent.clear();
    let now = cluster.now;
    cluster.nodes[taker].service_down(now, &task());
    cluster.settle();
    let bye = |message: &Message| matches!(message, Message::Bye(_));
    let sent = |(_, from, to, sent): &(_, usize, usize, Message)| {
        (*from, *to) == (taker, reader) && bye(sent)
    };
    assert!(cluster.sent.iter().any(sent));
}
