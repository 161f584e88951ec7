//! What callers, users' files and a missing daemon cannot do to pinned and shared content.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;

use crate::fixture::Cluster;

const LENGTH: usize = 1_000_000;

#[test]
fn a_refused_pin_stays_and_becomes_private() {
    let cluster = Cluster::start(&["zone = 'z'", ""]);
    let ([node, other], content) = (cluster.each(), noise(1, LENGTH));
    let (url, out) = (cluster.source.publish("file", &content), node.path("out"));
    let gets = |flags: &[&str]| {
        node.run(&[&["get", &url, "-o", &out], flags].concat())
            .code
            .unwrap()
            == 0
    };
    node.ok(&["pin", &url, "--zone", "z", "--wait"]);
    assert!(!gets(&["--digest", &format!("sha256:{}", "0".repeat(64))]));
    cluster
        .source
        .put("file", &Resource::file(&content).only_for("Bearer a"));
    assert!(!gets(&["--max-age", "0", "-H", "User-Agent: robot"]));
    assert!(gets(&["--no-source"]), "one user's header changes nothing");
    assert!(!gets(&["--max-age", "0"]));
    assert!(!gets(&["--no-source"]));
    let elsewhere = other.run(&["get", &url, "-o", &out, "--no-source"]);
    assert_ne!(elsewhere.code.unwrap(), 0);
    node.stop();
    node.start();
    assert!(!gets(&["--no-source"]));
    fs::remove_file(&out).unwrap();
    assert!(gets(&["-H", "Authorization: Bearer a"]));
    assert!(fs::read(&out).unwrap() == content);
    assert_eq!(node.figure("from_source"), 0);
}

#[test]
fn holds_count_without_a_daemon() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [pinned, other] =
        [1, 2].map(|it| cluster.source.publish(&it.to_string(), &noise(it, LENGTH)));
    node.ok(&["pin", &pinned, "--hosts", "1", "--wait"]);
    node.get(&other);
    let file = node.path("file");
    fs::write(&file, noise(3, LENGTH)).unwrap();
    let shared = node.ok(&["share", &file]);
    fs::remove_file(&file).unwrap();
    node.stop();
    assert_ne!(node.run(&["rm", &pinned]).code.unwrap(), 0);
    node.configure("cache-size = '1M'");
    node.start();
    assert!(node.has(&pinned) && !node.has(&other));
    assert!(node.get(shared.trim()) == noise(3, LENGTH));
}

#[test]
fn an_overwritten_file_is_logged_once() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [work, release] = ["work", "release"].map(|name| {
        let path = node.path(name);
        fs::write(&path, noise(1, LENGTH)).unwrap();
        node.ok(&["share", &path, "--name", name]);
        path
    });
    fs::write(&work, noise(2, LENGTH)).unwrap();
    assert!(node.get("dfnode://release") == fs::read(release).unwrap());
    let log = node.log();
    assert_eq!(log.matches("was overwritten").count(), 1, "{log}");
}

#[test]
fn a_deleted_share_leaves_room_for_pins() {
    let cluster = Cluster::start(&["cache-size = '4M'"]);
    let [node] = cluster.each();
    let (file, content) = (node.path("file"), noise(1, 3_800_000));
    fs::write(&file, &content).unwrap();
    let shared = node.ok(&["share", &file]);
    fs::remove_file(&file).unwrap();
    node.stop();
    node.start();
    let url = cluster.source.publish("pinned", &noise(2, LENGTH));
    node.ok(&["pin", &url, "--hosts", "1", "--wait"]);
    assert!(node.has(&url) && node.get(shared.trim()) == content);
}

#[test]
fn sharing_again_replaces_a_damaged_copy() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (file, content) = (node.path("file"), noise(1, LENGTH));
    fs::write(&file, &content).unwrap();
    node.ok(&["share", &file, "--copy"]);
    node.stop();
    let copy = fs::read_dir(node.data().join("cache"))
        .unwrap()
        .map(|it| it.unwrap().path())
        .find(|it| fs::read(it).is_ok_and(|bytes| bytes == content));
    let mut damaged = content.clone();
    damaged[0] ^= 1;
    fs::write(copy.unwrap(), damaged).unwrap();
    node.start();
    let shared = node.ok(&["share", &file, "--copy"]);
    fs::write(&file, "").unwrap();
    assert!(node.get(shared.trim()) == content);
}
