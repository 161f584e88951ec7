//! What `get --range` costs the source and the cache, and which versions follow a read past the cache.

use std::fs;

use dfnode_tests::files::noise;

use crate::fixture::{Cluster, Node};

const RULE: &str = "proxy-rule = ['/shared']";
const LENGTH: usize = 5_000_000;
/// A range that gets cached, one within it, and a sparse one.
const FRONT: &str = "0-999999";
const CACHED: &str = "500000-500999";
const SPARSE: &str = "4900000-4900999";

/// Every byte of a version is its number.
fn version(number: u8) -> Vec<u8> {
    vec![number; LENGTH]
}

fn version_from(node: &Node, url: &str, flags: &[&str]) -> u8 {
    let got = node.ok(&[&["get", url, "-o", "-"], flags].concat());
    got.as_bytes()[0]
}

#[test]
fn a_range_costs_about_its_length() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let content = noise(1, 5_000_000);
    for (name, bytes, limit) in [("short", 1000, 2000), ("long", 400_000, 600_000)] {
        let url = cluster.source.publish(name, &content);
        let range = format!("3000000-{}", 3_000_000 + bytes - 1);
        node.ok(&["get", &url, "-o", name, "--range", &range]);
        assert!(fs::read(node.path(name)).unwrap() == content[3_000_000..][..bytes]);
        let costs = (cluster.source.bytes_to(node), node.figure("cache_bytes"));
        assert!(costs.0 < limit && costs.1 < limit, "{name}: {costs:?}");
    }
}

#[test]
fn no_older_version_follows_a_direct_download() {
    let cluster = Cluster::start(&["", ""]);
    let [node, peer] = cluster.each();
    let (sparse, cached) = (&["--range", SPARSE][..], &["--range", CACHED][..]);
    for (name, holder, direct, next) in [
        ("range", node, sparse, cached),
        ("whole", node, sparse, &[][..]),
        ("peer", peer, sparse, cached),
        ("source-only", node, &["--source-only"][..], cached),
        ("tag", node, &["--source-only", "--tag=t"][..], cached),
    ] {
        let url = cluster.source.publish(name, &version(1));
        assert_eq!(version_from(holder, &url, &["--range", FRONT]), 1);
        cluster.source.publish(name, &version(2));
        assert_eq!(version_from(node, &url, direct), 2, "{name}");
        assert_eq!(version_from(node, &url, next), 2, "{name}");
    }
}

#[test]
fn no_older_version_follows_another_credential() {
    let cluster = Cluster::start(&[""]);
    let ([node], token) = (cluster.each(), &["-H", "Authorization: Bearer x"][..]);
    for (name, one, other) in [("plain", &[][..], token), ("token", token, &[][..])] {
        let url = cluster.source.publish(name, &[1]);
        assert_eq!(version_from(node, &url, one), 1);
        cluster.source.publish(name, &[2]);
        let fresh = |flags: &[&'static str]| [flags, &["--max-age=0"]].concat();
        assert_eq!(version_from(node, &url, &fresh(other)), 2, "{name}");
        assert_eq!(version_from(node, &url, one), 2, "{name}");
        cluster.source.publish(name, &[3]);
        assert_eq!(version_from(node, &url, &fresh(one)), 3, "{name}");
        assert_eq!(version_from(node, &url, other), 3, "{name}");
    }
}

#[test]
fn a_restart_brings_no_peers_older_version() {
    let cluster = Cluster::start(&["", ""]);
    let [peer, node] = cluster.each();
    // The peer coordinates some of these, and so keeps their confirmations.
    let urls = ["a", "b", "c", "d", "e", "f"].map(|name| {
        let url = cluster.source.publish(name, b"old");
        peer.get(&url);
        cluster.source.publish(name, b"new");
        node.ok(&["get", &url, "-o", "-", "--source-only"]);
        url
    });
    node.stop();
    node.start();
    node.wait_for_hosts(2);
    for url in urls {
        assert_eq!(node.get(&url), b"new");
    }
}

#[test]
fn no_older_version_follows_a_relayed_response() {
    let cluster = Cluster::start(&[RULE]);
    let ([node], range) = (cluster.each(), format!("bytes={SPARSE}"));
    for (name, header) in [
        ("shared-range", ("range", &*range)),
        ("shared-condition", ("if-none-match", "\"other\"")),
        ("without-rule", ("accept", "*/*")),
    ] {
        let url = cluster.source.publish(name, &version(1));
        assert_eq!(version_from(node, &url, &["--range", FRONT]), 1);
        cluster.source.publish(name, &version(2));
        assert_eq!(node.fetch(&url, &[header]).unwrap()[0], 2, "{name}");
        assert_eq!(version_from(node, &url, &["--range", CACHED]), 2, "{name}");
    }
}

#[test]
fn no_older_version_follows_a_stores_client() {
    let cluster = Cluster::start(&[""]);
    let ([node], range) = (cluster.each(), format!("bytes={SPARSE}"));
    for (key, headers) in [
        ("data/range", &[("range", &*range)][..]),
        ("data/whole", &[]),
    ] {
        let url = format!("s3://{key}");
        cluster.source.store.put(key, &version(1));
        assert_eq!(version_from(node, &url, &[]), 1);
        cluster.source.store.put(key, &version(2));
        let got = node.fetch(&format!("http://store.test/{key}"), headers);
        assert_eq!(got.unwrap()[0], 2, "{key}");
        assert_eq!(version_from(node, &url, &[]), 2, "{key}");
    }
}

#[test]
fn an_outage_does_not_undo_a_relayed_version() {
    let cluster = Cluster::start(&[RULE]);
    let ([node], source) = (cluster.each(), &cluster.source);
    let (file, object) = (source.publish("shared", b"old"), "s3://data/key");
    source.store.put("data/key", &version(1));
    node.get(&file);
    node.get(object);
    source.publish("shared", b"new");
    source.store.put("data/key", &version(2));
    node.fetch(&file, &[("if-none-match", "\"other\"")])
        .unwrap();
    let range = format!("bytes={SPARSE}");
    node.fetch("http://store.test/data/key", &[("range", &range)])
        .unwrap();
    source.set_reachable(false);
    for url in [&*file, object] {
        let done = node.run(&["get", url, "-o", "-", "--no-source"]);
        assert!(done.code != Some(0) && done.stdout.is_empty(), "{url}");
    }
}

#[test]
fn an_unchanged_file_needs_no_further_request() {
    let cluster = Cluster::start(&[""]);
    let ([node], url) = (cluster.each(), cluster.source.publish("file", b"content"));
    node.get(&url);
    node.ok(&["get", &url, "-o", "-", "--source-only"]);
    node.fetch(&url, &[]).unwrap();
    let before = cluster.source.requests_of(node);
    assert_eq!(node.ok(&["get", &url, "-o", "-"]), "content");
    assert_eq!(cluster.source.requests_of(node), before);
}
