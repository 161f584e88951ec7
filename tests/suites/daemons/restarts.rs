//! A daemon that stops, or takes a new identity, goes on serving.

use std::thread;
use std::time::Duration;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Cluster, Node};

const RULE: &str = "proxy-rule = ['source.test']";
const LENGTH: usize = 1_000_000;

/// Runs `event` while a download through the proxy of `node` halts. That download and a new one must succeed.
fn during_a_download(cluster: &Cluster, node: &Node, event: impl FnOnce()) {
    let (content, go_on) = (noise(1, LENGTH), CancellationToken::new());
    let halting = Resource {
        halt: Some((LENGTH / 2, go_on.clone())),
        ..Resource::file(&content)
    };
    let large = cluster.source.put("large", &halting);
    let small = cluster.source.publish("small", b"small");
    thread::scope(|scope| {
        let halt = go_on.drop_guard();
        let download = scope.spawn(|| node.fetch(&large, &[]));
        wait_until("the first half", || {
            cluster.source.bytes_to(node) >= LENGTH as u64 / 2
        });
        event();
        assert_eq!(node.fetch(&small, &[]).unwrap(), b"small");
        wait_until("the small file in the cache", || node.has(&small));
        drop(halt);
        assert!(download.join().unwrap().unwrap() == content);
    });
}

#[test]
fn a_stopping_daemon_serves_until_it_is_idle() {
    let cluster = Cluster::start(&[RULE]);
    let [node] = cluster.each();
    thread::scope(|scope| {
        during_a_download(&cluster, node, || {
            scope.spawn(|| node.stop());
            wait_until("the drain", || node.log().contains("stopping;"));
            node.ok(&["jobs"]);
        });
    });
    assert!(!node.log().contains("--drain-timeout"));
}

#[test]
fn a_clone_changes_identity_during_a_download() {
    let cluster = Cluster::prepare(&[RULE; 2]);
    let [original, clone] = cluster.each();
    original.start();
    original.stop();
    clone.restore(&original.back_up());
    original.start();
    clone.cut_off();
    clone.start();
    during_a_download(&cluster, clone, || {
        clone.reconnect();
        wait_until("the restart", || clone.log().contains("node stopped"));
    });
    original.wait_for_hosts(2);
    assert!(!original.log().contains("a new identity"));
}

#[test]
fn the_twin_that_joined_first_keeps_its_identity() {
    let cluster = Cluster::prepare(&[""; 3]);
    let [seed, original, clone] = cluster.each();
    let identity = |node: &Node| node.json(&["status"])["peer"].take();
    cluster.start_first(2);
    let before = identity(original);
    original.stop();
    clone.restore(&original.back_up());
    original.start();
    original.wait_for_hosts(2);
    clone.cut_off();
    clone.start();
    // Both run for longer than seniority counts, so only the time of joining tells them apart.
    thread::sleep(Duration::from_secs(3));
    clone.reconnect();
    seed.wait_for_hosts(3);
    assert_eq!(identity(original), before);
    assert_ne!(identity(clone), before);
}
