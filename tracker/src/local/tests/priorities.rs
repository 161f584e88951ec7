//! Background downloads yield, until a caller waits for them.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::file::ids::TaskId;
use crate::load::priority::{NOBODY_WAITS, PriorityClass};
use crate::protocol::message::Message;
use crate::tracker::Tracker as _;

const OTHER: TaskId = TaskId::from_bytes([9; 32]);
const MOMENT: Duration = Duration::from_millis(10);

impl Cluster {
    fn preheat(&mut self, node: usize) {
        self.nodes[node].set_background(self.now, &task(), true);
        self.want(node);
    }

    /// Gives a node an endless foreground transfer in each direction.
    fn load(&mut self, node: usize) {
        let slots = &mut self.nodes[node].slots;
        slots
            .uploads
            .take(self.now, OTHER, PriorityClass::Foreground);
        slots
            .downloads
            .take(self.now, OTHER, PriorityClass::Foreground);
    }

    fn hops(&self, node: usize) -> u8 {
        let task = self.nodes[node].tasks.get(&task());
        task.expect("a task").session.hops
    }

    fn read_yields(&self, node: usize) -> bool {
        !self.nodes[node].read_limits(self.now).is_empty()
    }
}

/// Node 0 holds the file and has no caller. Node 1 preheats it. Node `busy` has other transfers.
fn beside_a_holder(busy: usize, is_older: bool) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.want(0);
    read_whole(&mut cluster, 0);
    cluster.nodes[0].service_down(cluster.now, &task());
    cluster.load(busy);
    cluster.older.extend(is_older.then_some(1));
    cluster.preheat(1);
    cluster.pass(Duration::from_millis(100));
    cluster
}

fn transfers(cluster: &Cluster) -> usize {
    let pools = [PriorityClass::Foreground, PriorityClass::Background];
    let downloads = &cluster.nodes[1].slots.downloads;
    pools.map(|it| downloads.pool(it).of(&task())).iter().sum()
}

#[test]
fn either_end_holds_the_background_back() {
    for busy in [0, 1] {
        let mut cluster = beside_a_holder(busy, false);
        assert_eq!(transfers(&cluster), 1, "node {busy}");
        cluster.nodes[1].set_background(cluster.now, &task(), false);
        cluster.settle();
        assert!(transfers(&cluster) >= 4, "a caller waits");
        while cluster.carry_oldest(0, 1).is_some() {}
        let taken = cluster.nodes[0].uploads() + cluster.nodes[1].downloads();
        assert_eq!((cluster.completions(1), taken), (1, 1));
    }
    assert!(transfers(&beside_a_holder(2, false)) >= 4, "both are idle");
}

#[test]
fn an_older_node_counts_as_foreground() {
    assert!(transfers(&beside_a_holder(0, true)) >= 4);
}

#[test]
fn a_waiting_caller_speeds_up_its_suppliers() {
    let mut cluster = Cluster::new(4);
    cluster.load(0);
    cluster.preheat(0);
    cluster.head(0);
    cluster.preheat(1);
    cluster.preheat(2);
    cluster.pass(MOMENT);
    assert!(cluster.read_yields(0));
    // Node 2 reaches the reader only through node 1.
    for (one, other) in [(0, 2), (2, 0)] {
        let (now, peer) = (cluster.now, cluster.peer(other));
        let bye = cluster.nodes[one].handle_message(now, peer, Message::Bye(task()));
        assert_eq!(bye, Ok(()));
    }
    cluster.loses = |message| !message.needs_link();
    cluster.nodes[2].set_background(cluster.now, &task(), false);
    cluster.settle();
    assert_eq!([0, 1, 2].map(|node| cluster.hops(node)), [2, 1, 0]);
    assert!(!cluster.read_yields(0));
    cluster.loses = |_| false;
    cluster.nodes[2].service_down(cluster.now, &task());
    cluster.pass(Duration::from_secs(1));
    assert_eq!([0, 1].map(|node| cluster.hops(node)), [NOBODY_WAITS; 2]);
    assert!(cluster.read_yields(0));
}

#[test]
fn a_single_response_does_not_yield() {
    let mut cluster = Cluster::new(1);
    cluster.etag = None;
    cluster.load(0);
    cluster.preheat(0);
    cluster.head(0);
    assert!(!cluster.read_yields(0));
}

#[test]
fn leases_go_to_waiting_callers_first() {
    let mut cluster = Cluster::new(3);
    cluster.file_bytes = 12_000_000;
    cluster.want(0);
    cluster.preheat(1);
    cluster.head(0);
    cluster.pass(MOMENT);
    assert!(cluster.reads().iter().all(|read| read.1 == 0));
    cluster.nodes[0].service_down(cluster.now, &task());
    cluster.pass(Duration::from_secs(2));
    assert!(cluster.reads().iter().any(|read| read.1 == 1));
}
