//! Membership: convergence, failure detection, and the cost of an idle cluster.

use std::time::{Duration, Instant};
use std::{fs, thread};

use dfnode_tests::checks::as_float;
use dfnode_tests::cluster::{Cluster, Node, Options, dfnode, write_key};
use dfnode_tests::lab::{Host, Lab, Process, Shape, share_turn, take_turn};
use dfnode_tests::sizes::full;

/// The README's promises.
const ALL_KNOW_ALL: Duration = Duration::from_secs(5);
const DEATH_IS_KNOWN: Duration = Duration::from_secs(15);
const IDLE_BYTES_PER_SEC: f64 = 700.0;
/// Without the program's code, whose size depends on the build. The benchmark `idle` measures both.
const IDLE_MEMORY_BYTES: u64 = 16 * 1024 * 1024;
/// Extends the timeouts of small runs, because the machine may be loaded.
const TIMEOUT_FACTOR: u32 = 4;

#[test]
fn membership_converges_quickly_and_idles_cheaply() {
    let Some(_turn) = take_turn(&[]) else { return };
    let (nodes, seconds) = if full() { (20, 60) } else { (10, 30) };
    let factor = if full() { 1 } else { TIMEOUT_FACTOR };
    let lab = Lab::new(nodes, Shape::Mbit(100), Shape::Mbit(100));
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    for place in 0..nodes {
        cluster.node_mut(place).start();
    }
    cluster.wait_for_members(nodes, ALL_KNOW_ALL * factor);

    // Keep the traffic of joining out of the measurement.
    thread::sleep(Duration::from_secs(5));
    let before: Vec<_> = lab.hosts().iter().map(Host::counters).collect();
    thread::sleep(Duration::from_secs(seconds));
    for (host, before) in lab.hosts().iter().zip(before) {
        let rate = as_float(host.counters().since(before).sent_bytes) / as_float(seconds);
        assert!(
            rate <= IDLE_BYTES_PER_SEC,
            "{} sends {rate:.0} bytes a second at rest",
            host.name()
        );
    }
    for node in cluster.nodes() {
        let memory = node.usage().anonymous_bytes;
        assert!(
            memory <= IDLE_MEMORY_BYTES,
            "{} holds {memory} bytes at rest",
            node.host().name()
        );
    }

    cluster.node_mut(nodes / 2).kill();
    cluster.wait_for_members(nodes - 1, DEATH_IS_KNOWN * factor);
}

#[test]
fn join_finds_one_live_member_among_thousands() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let host = &lab.hosts()[0];
    let key = lab.dir().join("cluster.key");
    write_key(&key);
    let run = ["--listen", "127.0.0.1:2500", "--cluster-key"].map(str::to_owned);
    let mut member = Node::new(
        host,
        Options {
            run: run.into_iter().chain([key.display().to_string()]).collect(),
            ..Options::default()
        },
    );
    member.start_and_wait();
    // Nobody listens at the other ports.
    let list = lab.dir().join("members");
    let members: Vec<_> = (1..=5000)
        .map(|port| format!("127.0.0.1:{port}\n"))
        .collect();
    fs::write(&list, members.concat()).unwrap();
    let mut joins = dfnode(host);
    joins.args(["run", "--no-mdns", "--proxy", "off", "--status", "off"]);
    joins.args(["--listen", "127.0.0.1:6000", "--data"]);
    joins.arg(host.dir().join("joins"));
    joins.arg("--cluster-key").arg(&key);
    joins.arg("--join-file").arg(&list);
    let joins = Process::start(&mut joins, &host.dir().join("joins.log"));
    // Dialling the addresses sequentially would take four minutes.
    let give_up = Instant::now() + Duration::from_mins(1);
    while member.members() != Some(2) {
        assert!(Instant::now() < give_up, "{}", joins.log());
        thread::sleep(Duration::from_millis(100));
    }
}
