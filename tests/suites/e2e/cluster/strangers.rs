//! Hosts without the cluster key, and garbage packets.

use std::thread;
use std::time::Duration;

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, write_key};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::garbage::garbage;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

/// The exit code for a key that is missing or not the cluster's.
const KEY_PROBLEM: i32 = 9;
/// The most that a node's memory may grow under garbage traffic.
const GROWTH_BYTES: u64 = 16 * 1024 * 1024;

#[test]
fn a_wrong_key_can_neither_join_nor_read() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Mbit(100), Shape::Mbit(100));
    let mut origin = Origin::start(lab.source());
    let content = noise(90, 3_000_000);
    origin.publish("file", &content);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).start_and_wait();
    cluster.node_mut(1).start_and_wait();
    cluster.wait_for_members(2, Duration::from_secs(20));
    let member = &cluster.nodes()[1];
    expect_right(
        member,
        &member.get(&origin.url("file"), &output(member)).run(),
        &sha256(&content),
    );

    let key = lab.dir().join("other.key");
    write_key(&key);
    let key = key.display().to_string();
    let run = ["--cluster-key", &key, "--join", "peer-a"]
        .map(str::to_owned)
        .to_vec();
    let mut stranger = Node::new(
        &lab.hosts()[2],
        Options {
            run,
            env: Vec::new(),
        },
    );
    stranger.start_and_wait();
    thread::sleep(Duration::from_secs(3));
    assert_eq!(stranger.members(), Some(1), "{}", stranger.log());
    assert_eq!(cluster.nodes()[0].members(), Some(2));

    // Stop the source, so that the stranger could get the file only from the members.
    origin.stop();
    let got = stranger
        .get_with(
            &origin.url("file"),
            &output(&stranger),
            &["--timeout", "10s"],
        )
        .run();
    assert_ne!(got.code, Some(0));
    assert!(!output(&stranger).exists());
}

#[test]
fn joining_without_a_key_fails_with_advice() {
    let Some(_turn) = share_turn(&[]) else { return };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let node = Node::new(&lab.hosts()[0], Options::default());
    let job = Job::new(node.command(&["run", "--no-mdns", "--join", "peer-b"]));
    let done = job.within(Duration::from_secs(10)).run();
    assert_eq!(done.code, Some(KEY_PROBLEM), "{done:#?}");
    assert!(done.took() < Duration::from_secs(5), "{done:#?}");
    assert!(done.stderr.contains("cluster.key"), "{done:#?}");
}

#[test]
fn garbage_on_the_peer_port_is_harmless() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(91, 1_000_000);
    origin.publish("file", &content);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).start_and_wait();
    cluster.node_mut(1).start_and_wait();
    cluster.wait_for_members(2, Duration::from_secs(20));
    let before = cluster.nodes()[0].usage().rss_bytes;

    let command = garbage(&lab.hosts()[2], &lab.hosts()[0]);
    Job::new(command).run().expect_success("the sender");
    thread::sleep(Duration::from_secs(1));

    let grown = cluster.nodes()[0].usage().rss_bytes.saturating_sub(before);
    assert!(grown < GROWTH_BYTES, "grown by {grown} bytes");
    assert_eq!(cluster.nodes()[0].members(), Some(2));
    assert!(
        !cluster.nodes()[0].log().contains("panicked"),
        "{}",
        cluster.nodes()[0].log()
    );
    for node in &cluster.nodes()[..2] {
        expect_right(
            node,
            &node.get(&origin.url("file"), &output(node)).run(),
            &sha256(&content),
        );
    }
}
