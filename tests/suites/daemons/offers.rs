//! Files that `get` finds at its output, and files that it writes without a daemon.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::servers::counting::Resource;

use crate::fixture::{Cluster, Node};

const LENGTH: usize = 3_000_000;

/// Downloads a file without a daemon, and lets the node's daemon find it only after it was moved.
fn download_and_hide(node: &Node, url: &str, flags: &[&str]) {
    node.stop();
    node.ok(&[&["get", url, "-o", "first", "--linger", "0"], flags].concat());
    let cache = fs::read_dir(node.data().join("cache")).unwrap().flatten();
    let of_tasks = cache.filter(|it| !it.file_name().to_string_lossy().contains("index"));
    let cached: u64 = of_tasks
        .map(|it| it.metadata().unwrap().blocks() * 512)
        .sum();
    assert!(
        cached < LENGTH as u64 / 10,
        "{cached} bytes were written twice"
    );
    fs::rename(node.path("first"), node.path("file")).unwrap();
    node.start();
    node.wait_for_hosts(2);
    assert!(!node.has(url));
}

#[test]
fn an_earlier_download_vouches_for_a_private_file() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], content) = (cluster.each(), noise(1, LENGTH));
    let url = cluster
        .source
        .put("file", &Resource::file(&content).only_for("Bearer a"));
    let login = ["-H", "Authorization: Bearer a"];
    download_and_hide(node, &url, &login);
    let digest = format!("--digest=sha256:{}", sha256(&content));
    node.ok(&["get", &url, "-o", "file", &digest]);
    assert!(!node.has(&url), "the source has not authorized this caller");
    node.ok(&[&["get", &url, "-o", "file", &digest], &login[..]].concat());
    assert_ne!(other.run(&["get", &url, "-o", "got"]).code, Some(0));
    other.ok(&[&["get", &url, "-o", "got"], &login[..]].concat());
    assert!(fs::read(other.path("got")).unwrap() == content);
    assert_eq!(other.figure("from_peers"), LENGTH as u64);
}

#[test]
fn a_callers_digest_plants_nothing() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], content) = (cluster.each(), noise(1, LENGTH));
    let [known, unknown] = ["known", "unknown"].map(|name| cluster.source.publish(name, &content));
    download_and_hide(node, &known, &[]);
    let forged = noise(2, LENGTH);
    fs::write(node.path("file"), &forged).unwrap();
    for url in [known, unknown] {
        node.ok(&[
            "get",
            &url,
            "-o",
            "file",
            &format!("--digest=sha256:{}", sha256(&forged)),
        ]);
        assert!(!node.has(&url) && other.get(&url) == content);
    }
}
