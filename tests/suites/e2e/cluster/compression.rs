//! Compression between nodes on slow links, and the lanes that have none.

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{half_noise, noise, sha256};
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::releases::{FIRST, Released, SECOND};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

const LENGTH: usize = 8_000_000;

/// Has the nodes download `content` one after the other. Returns what each link received, in percent of the length.
fn received_by_each(cluster: &Cluster<'_>, origin: &Origin, content: &[u8]) -> Vec<u64> {
    let digest = sha256(content);
    origin.publish(&digest, content);
    let download = |node: &Node<'_>| {
        let before = node.host().counters();
        let done = node.get(&origin.url(&digest), &output(node)).run();
        expect_right(node, &done, &digest);
        node.host().counters().since(before).received_bytes * 100 / LENGTH as u64
    };
    let received = cluster.nodes().iter().map(download).collect();
    assert!(origin.copies(&digest).body_bytes < LENGTH as u64 * 11 / 10);
    received
}

/// The bytes that compression saved, as `dfnode tasks` shows them.
fn saved(node: &Node<'_>) -> u64 {
    let tasks = node.json("tasks").unwrap();
    let tasks = tasks.as_array().unwrap().iter();
    tasks
        .map(|task| task["compression_saved"].as_u64().unwrap())
        .sum()
}

fn slow_lab(hosts: usize) -> Lab {
    Lab::new(hosts, Shape::Mbit(50), Shape::Unshaped)
}

#[test]
fn text_travels_compressed_and_noise_plain() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = slow_lab(2);
    let (origin, cluster) = (Origin::start(lab.source()), Cluster::start(&lab));
    received_by_each(&cluster, &origin, &noise(1, LENGTH));
    assert_eq!(saved(&cluster.nodes()[1]), 0);
    let received = received_by_each(&cluster, &origin, &half_noise(2, LENGTH));
    assert!(received[1] < 75, "{received:?}");
    for node in cluster.nodes() {
        assert!(saved(node) > LENGTH as u64 / 3);
    }
}

#[test]
fn compression_can_be_turned_off() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = slow_lab(2);
    let options = Options {
        run: vec!["--no-compression".to_owned()],
        ..Options::default()
    };
    let (origin, cluster) = (
        Origin::start(lab.source()),
        Cluster::start_with(&lab, &options),
    );
    let received = received_by_each(&cluster, &origin, &half_noise(3, LENGTH));
    assert!(received[1] >= 100, "{received:?}");
}

#[test]
fn one_end_keeps_its_lanes_on_standard_tls() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(0).set_env("DFNODE_STANDARD_TLS", "true");
    cluster.node_mut(1).set_env("DFNODE_LOG_LEVEL", "debug");
    cluster.start_all();
    let nodes = cluster.nodes();
    for (name, order) in [("there", [0, 1]), ("back", [1, 0])] {
        let content = noise(5, 1_000_000);
        origin.publish(name, &content);
        for node in order.map(|place| &nodes[place]) {
            let done = node.get(&origin.url(name), &output(node)).run();
            expect_right(node, &done, &sha256(&content));
        }
    }
    let lanes = || nodes[1].log().matches("a lane is open").count();
    wait_until("a lane in each direction", || lanes() >= 2);
    let log = nodes[1].log();
    assert!(
        log.contains("dfnode-lane/1") && !log.contains("dfnode-lane/5"),
        "{log}"
    );
}

/// Returns what the third node receives if it is of the release `commit`, in percent of the length.
fn received_by_release(commit: &str) -> Option<u64> {
    let (_turn, released) = (share_turn(&["nginx"])?, Released::find(commit)?);
    let lab = slow_lab(3);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(2).set_program(released.program());
    cluster.start_all();
    let received = received_by_each(&cluster, &origin, &half_noise(4, LENGTH));
    assert!(received[1] < 90, "{received:?}");
    Some(received[2])
}

#[test]
fn the_first_release_gets_plain_blocks() {
    if let Some(received) = received_by_release(FIRST) {
        assert!(received >= 100, "{received} %");
    }
}

#[test]
fn the_second_release_gets_compressed_blocks() {
    if let Some(received) = received_by_release(SECOND) {
        assert!(received < 90, "{received} %");
    }
}
