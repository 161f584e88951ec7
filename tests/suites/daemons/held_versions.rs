//! Which version of a file a pin holds when the source has moved on, and who can get it.

use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Cluster, Node};

const LENGTH: usize = 1_000_000;
/// Hosts tell each other the ages of their versions, so they can order only those that lie further apart than a message takes.
const BETWEEN_VERSIONS: Duration = Duration::from_secs(1);

fn refresh(node: &Node, url: &str) {
    node.ok(&["get", url, "-o", "out", "--max-age", "0"]);
}

fn without_source(node: &Node, url: &str) -> Vec<u8> {
    node.ok(&["get", url, "-o", "cached", "--no-source"]);
    fs::read(node.path("cached")).unwrap()
}

/// The lengths of the files that a host has, whole or in part.
fn lengths(node: &Node) -> Vec<u64> {
    let tasks = node.json(&["tasks"]);
    let begun = tasks
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["done"] != 0);
    begun.filter_map(|it| it["length"].as_u64()).collect()
}

#[test]
fn a_failed_repin_strands_no_version() {
    let cluster = Cluster::start(&["zone = 'z'", ""]);
    let ([holder, other], old) = (cluster.each(), noise(1, LENGTH));
    let url = cluster.source.publish("file", &old);
    holder.ok(&["pin", &url, "--zone", "z", "--wait"]);
    let halting = Resource {
        halt: Some((LENGTH, CancellationToken::new())),
        ..Resource::file(&noise(2, 2 * LENGTH))
    };
    cluster.source.put("file", &halting);
    holder.ok(&["pin", &url, "--zone", "z"]);
    wait_until("a part of the new version", || {
        lengths(holder).contains(&2_000_000)
    });
    holder.stop();
    cluster.source.stop();
    holder.start();
    other.wait_for_hosts(2);
    assert!(other.get(&url) == old);
}

#[test]
fn a_pin_follows_its_file_for_every_host() {
    let cluster = Cluster::start(&["zone = 'z'", ""]);
    let ([holder, other], second) = (cluster.each(), noise(2, 2 * LENGTH));
    let url = cluster.source.publish("file", &noise(1, LENGTH));
    holder.ok(&["pin", &url, "--zone", "z", "--wait"]);
    cluster.source.publish("file", &second);
    refresh(holder, &url);
    wait_until("the end of the first version", || {
        lengths(holder) == [2_000_000]
    });
    holder.stop();
    holder.start();
    other.wait_for_hosts(2);
    // The holder does not hear of the third version, of which the cluster gets only a part.
    cluster.source.publish("file", &noise(3, 20 * LENGTH));
    other.ok(&["get", &url, "-o", "out", "--range", "0-9", "--max-age", "0"]);
    assert!(without_source(other, &url) == second);
    holder.run(&["rm", "--all"]);
    assert_eq!(lengths(holder), [2_000_000]);
    holder.wait_for_line(&["jobs"], &["ready", "1/1"]);
}

#[test]
fn a_pinned_folder_keeps_its_versions() {
    let cluster = Cluster::prepare(&["zone = 'z'", "", "zone = 'z'"]);
    cluster.start_first(2);
    let [holder, other, late] = cluster.each();
    let (store, url) = (&cluster.source.store, "s3://bucket/data/file");
    store.put("bucket/data/file", &noise(1, LENGTH));
    holder.ok(&["pin", "s3://bucket/data/", "--zone", "z", "--wait"]);
    thread::sleep(BETWEEN_VERSIONS);
    store.put("bucket/data/file", &noise(2, 2 * LENGTH));
    refresh(other, url);
    store.switch_off();
    late.start();
    holder.wait_for_line(&["jobs"], &["ready", "2/2"]);
    holder.stop();
    other.ok(&["get", "s3://bucket/data/", "-o", "all"]);
    assert!(fs::read(other.path("all/file")).unwrap() == noise(1, LENGTH));
    assert!(without_source(other, url) == noise(2, 2 * LENGTH));
}

#[test]
fn no_wrong_clock_brings_a_version_back() {
    // The clocks while the hosts read the old and the new version, and after their restarts.
    for clocks in [[3600, 0, 0, 0], [0, -3600, 0, 0], [0, 0, -3600, 3600]] {
        let cluster = Cluster::start(&["", ""]);
        let hosts = cluster.each::<2>();
        let mut url = String::new();
        for (index, content) in ["old", "newer"].into_iter().enumerate() {
            if index > 0 {
                thread::sleep(BETWEEN_VERSIONS);
            }
            url = cluster.source.publish("file", content.as_bytes());
            hosts[index].set_clock(clocks[index]);
            refresh(&hosts[index], &url);
        }
        hosts.iter().for_each(Node::stop);
        for (host, clock) in hosts.iter().zip(&clocks[2..]) {
            host.set_clock(*clock);
            host.start();
        }
        for host in hosts {
            host.wait_for_hosts(2);
            assert_eq!(without_source(host, &url), b"newer", "{clocks:?}");
        }
    }
}

#[test]
fn a_pin_in_an_outage_takes_the_cached_file() {
    let cluster = Cluster::start(&["", ""]);
    let [node, other] = cluster.each();
    let url = cluster.source.publish("file", b"old");
    node.get(&url);
    cluster.source.publish("file", b"newer");
    cluster.source.set_reachable(false);
    let done = other.run(&["pin", &url, "--hosts", "all"]);
    assert!(done.stderr.contains("is unconfirmed"), "{done:#?}");
    node.wait_for_line(&["jobs"], &["ready", "2/2", "unconfirmed"]);
    assert!(other.has(&url));
    cluster.source.set_reachable(true);
    let id = node.json(&["pin", &url, "--hosts", "all"])["id"].to_string();
    node.ok(&["jobs", &id, "--wait"]);
    let job = node.json(&["jobs", &id]);
    assert!(job["bytes"] == 5 && job["unconfirmed"].is_null(), "{job}");
}

#[test]
fn no_stale_copy_hides_a_pinned_version() {
    let cluster = Cluster::start(&["zone = 'z'", "", ""]);
    let [holder, stale, reader] = cluster.each();
    let url = cluster.source.publish("file", b"stale");
    stale.get(&url);
    thread::sleep(BETWEEN_VERSIONS);
    cluster.source.publish("file", b"pinned");
    holder.ok(&["pin", &url, "--zone", "z", "--wait"]);
    cluster.source.publish("file", &noise(3, 20 * LENGTH));
    reader.ok(&["get", &url, "-o", "out", "--range", "0-9", "--max-age", "0"]);
    assert_eq!(without_source(reader, &url), b"pinned");
    // After this, only the stale copy lies under the file's task, and no coordinator knows of another.
    cluster.each::<3>().iter().for_each(Node::stop);
    holder.start();
    stale.start();
    stale.wait_for_hosts(2);
    assert_eq!(without_source(stale, &url), b"pinned");
    // A new pin takes that version too, and offers it under the file's name.
    cluster.source.set_reachable(false);
    let first = stale.json(&["jobs"])[0]["id"].to_string();
    stale.ok(&["pin", &url, "--hosts", stale.name(), "--wait"]);
    stale.ok(&["unpin", &first]);
    holder.stop();
    reader.start();
    reader.wait_for_line(&["jobs"], &["ready", "unconfirmed"]);
    assert_eq!(without_source(reader, &url), b"pinned");
}
