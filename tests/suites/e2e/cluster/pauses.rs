//! Stopped daemons cost no further copies.

use std::thread;
use std::time::Duration;

use dfnode_tests::checks::{ONE_COPY, expect_copies, expect_right, output, readers};
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Lab, Shape, run_all, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

/// Longer than the timeout of a dead reader's lease.
const PAUSE: Duration = Duration::from_millis(1500);

#[test]
fn a_survivors_copy_is_found_among_stopped_hosts() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(8, Shape::Mbit(1000), Shape::Mbit(1000));
    let origin = Origin::start(lab.source());
    let content = noise(58, 200_000);
    // Each file has other ranks.
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        origin.publish(name, &content);
    }
    let mut cluster = Cluster::start(&lab);
    let get_all = |node: &Node<'_>| {
        let path = |name| node.host().dir().join(name);
        let gets = names.map(|name| node.get(&origin.url(name), &path(name)));
        for (name, done) in names.into_iter().zip(run_all(gets.into())) {
            done.expect_success(name);
            assert_eq!(sha256_of(&path(name)), Some(sha256(&content)), "{name}");
        }
    };

    get_all(&cluster.nodes()[0]);
    for place in 2..8 {
        cluster.node_mut(place).process().signal(Signal::STOP);
    }
    get_all(&cluster.nodes()[1]);
    for name in names {
        expect_copies(origin.copies(name), content.len(), ONE_COPY);
    }
}

#[test]
fn a_paused_reader_costs_no_copy() {
    let Some(_turn) = take_turn(&["nginx", "ss"]) else {
        return;
    };
    let lab = Lab::new(6, Shape::Mbit(1000), Shape::Mbit(1000));
    // A piece takes two seconds, so the pause begins within the first one.
    let origin = Origin::start_limited(lab.source(), Some(2_000_000));
    let content = noise(57, 12_000_000);
    origin.publish("file", &content);
    let mut cluster = Cluster::start(&lab);
    let url = origin.url("file");
    let nodes = cluster.nodes().iter();
    let gets = nodes.map(|node| node.get(&url, &output(node))).collect();

    let all = thread::scope(|scope| {
        let gets = scope.spawn(|| run_all(gets));
        let mut reader = None;
        wait_until("a reader", || {
            let (names, mut hosts) = (readers(&lab), lab.hosts().iter());
            reader = hosts.position(|host| names.contains(host.name()));
            reader.is_some()
        });
        let process = cluster.node_mut(reader.unwrap()).process();
        process.signal(Signal::STOP);
        thread::sleep(PAUSE);
        process.signal(Signal::CONT);
        gets.join().unwrap()
    });

    for (node, done) in cluster.nodes().iter().zip(&all) {
        expect_right(node, done, &sha256(&content));
    }
    expect_copies(origin.copies("file"), content.len(), ONE_COPY);
}
