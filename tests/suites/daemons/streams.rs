//! Hosts whose cache has no room for what their users download.

use std::path::Path;
use std::{fs, thread};

use dfnode_tests::files::{noise, sha256, tree};
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Cluster, Node};

const LENGTH: usize = 6_000_000;
const RULE: &str = "proxy-rule = ['/file$']";

#[test]
fn a_full_disk_sends_nobody_to_the_source() {
    let cluster = Cluster::start(&[RULE, RULE, "prefetch = true"]);
    let [holder, full, prefetching] = cluster.each();
    let content = noise(1, LENGTH);
    let url = cluster.source.publish("file", &content);
    let image = cluster.source.registry.push("app:1", &[&content, b"small"]);
    holder.get(&url);
    let layers = holder.pull(&image.by_tag, &[]).unwrap();
    assert!(cluster.source.bytes_to(holder) >= 2 * LENGTH as u64);
    let blob = format!("/v2/app/blobs/sha256:{}?ns=registry.test", sha256(&content));
    for node in [full, prefetching] {
        node.fill_disk(true);
        assert!(node.get(&url) == content);
        node.ok(&["get", &url, "-o", "part", "--range", "70001-3000000"]);
        assert!(fs::read(node.path("part")).unwrap() == content[70_001..=3_000_000]);
        assert!(node.pull(&image.by_tag, &[]).unwrap() == layers);
        for (range, first) in [("bytes=5000001-", 5_000_001), ("bytes=-10", LENGTH - 10)] {
            let part = node.ask_proxy("GET", &blob, &[("range", range)]);
            assert!(part.body()[..] == content[first..], "{range}");
        }
        assert!(cluster.source.bytes_to(node) < 10_000, "{}", node.log());
        assert_eq!(node.figure("cache_bytes"), 0);
    }
}

#[test]
fn idle_files_make_way_for_what_callers_write() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [getting, pulling] = cluster.each();
    getting.limit_disk(Some(200_000_000));
    pulling.limit_disk(Some(200_000_000));
    cluster.start_first(2);
    let idle = cluster.source.publish("idle", &noise(1, 15_000_000));
    let image = cluster
        .source
        .registry
        .push("app:1", &[&noise(2, 2_000_000)]);
    for node in [getting, pulling] {
        node.ok(&["get", &idle, "-o", "/dev/null"]);
        node.pull(&image.by_tag, &[]).unwrap();
        // A restart leaves nothing in use.
        node.stop();
        node.start();
        node.limit_disk(Some(32_000_000));
        assert!(node.has(&idle));
    }
    let content = noise(3, 21_000_000);
    assert!(getting.get(&cluster.source.publish("large", &content)) == content);
    pulling.pull(&image.by_tag, &[]).unwrap();
    for node in [getting, pulling] {
        wait_until("the idle file to leave", || !node.has(&idle));
    }
}

#[test]
fn status_counts_what_the_proxy_reads_for_lack_of_room() {
    let cluster = Cluster::start(&["cache-size = '1M'"]);
    let [node] = cluster.each();
    let content = noise(1, 2 * LENGTH);
    let image = cluster.source.registry.push("app:1", &[&content]);
    assert!(node.pull(&image.by_tag, &[]).unwrap().contains(&content));
    let length = content.len() as u64;
    assert!(node.figure("from_source") >= length, "{}", node.log());
    wait_until("the savings", || {
        let status = node.json(&["status", "--all"]);
        status["savings"]["total"]["delivered"].as_u64() >= Some(length)
    });
}

#[test]
fn a_full_disk_gets_shared_folders() {
    let cluster = Cluster::start(&["", ""]);
    let [sharer, full] = cluster.each();
    fs::create_dir(sharer.path("in")).unwrap();
    for (name, length) in [
        ("a", 9_000_000),
        ("b", 700_000),
        ("c", 700_000),
        ("d", 0),
        ("e", 5),
    ] {
        fs::write(sharer.path(&format!("in/{name}")), noise(1, length)).unwrap();
    }
    let address = sharer.ok(&["share", "in"]);
    full.fill_disk(true);
    full.ok(&["get", address.trim(), "-o", "out"]);
    assert_eq!(
        tree(Path::new(&full.path("out"))),
        tree(Path::new(&sharer.path("in")))
    );
}

#[test]
fn a_disk_that_fills_up_costs_no_copy() {
    let cluster = Cluster::start(&[RULE, RULE]);
    let [reader, filling] = cluster.each();
    let (content, rest) = (noise(1, 4_000_000), CancellationToken::new());
    let file = Resource {
        halt: Some((2_000_000, rest.clone())),
        ranges: false,
        ..Resource::file(&content)
    };
    let url = cluster.source.put("file", &file);
    let has_begun = |node: &Node| node.json(&["tasks"])[0]["done"].as_u64() > Some(1_000_000);
    thread::scope(|scope| {
        let _resumes = rest.clone().drop_guard();
        scope.spawn(|| reader.get(&url));
        wait_until("the first host reads", || has_begun(reader));
        scope.spawn(|| assert!(filling.get(&url) == content));
        wait_until("the second host stores", || has_begun(filling));
        filling.fill_disk(true);
    });
    assert!(filling.log().contains("streaming it"), "{}", filling.log());
    assert_eq!(cluster.source.bytes_to(filling), 0);
}

#[test]
fn outputs_need_no_room_in_the_cache() {
    let cluster = Cluster::start(&["cache-size = '2M'"; 3]);
    let [first, second, late] = cluster.each();
    let content = noise(1, LENGTH);
    let url = cluster.source.publish("file", &content);
    let digest = format!("sha256:{}", sha256(&content));
    let get = |node: &Node, name| {
        node.ok(&["get", &url, "-o", name, "--digest", &digest]);
        assert!(fs::read(node.path(name)).unwrap() == content);
    };
    thread::scope(|scope| {
        scope.spawn(|| get(first, "one"));
        get(second, "one");
    });
    // Other files evict each other, but not the output.
    for seed in [2, 3] {
        let other = cluster
            .source
            .publish(&format!("other{seed}"), &noise(seed, 1_500_000));
        first.get(&other);
        second.get(&other);
    }
    get(late, "one");
    get(late, "two");
    let sent: u64 = cluster
        .nodes
        .iter()
        .map(|node| cluster.source.bytes_to(node))
        .sum();
    assert!(
        sent <= LENGTH as u64 * 105 / 100 + 3_000_000,
        "{sent} bytes"
    );
    assert_eq!(late.figure("cache_bytes"), 0);
}

#[test]
fn further_callers_stream_from_the_first_output() {
    let cluster = Cluster::start(&["cache-size = '1M'"]);
    let [node] = cluster.each();
    let (content, rest) = (noise(1, 4_000_000), CancellationToken::new());
    let file = Resource {
        halt: Some((2_000_000, rest.clone())),
        ..Resource::file(&content)
    };
    let url = cluster.source.put("file", &file);
    thread::scope(|scope| {
        let _resumes = rest.clone().drop_guard();
        for name in ["one", "two"] {
            let url = &url;
            scope.spawn(move || node.ok(&["get", url, "-o", name]));
        }
        wait_until("one follows the other", || {
            node.log().contains("streaming it")
        });
        node.ok(&["get", &url, "-o", "head", "--range", "0-7"]);
    });
    for (name, bytes) in [
        ("one", &content[..]),
        ("two", &content[..]),
        ("head", &content[..8]),
    ] {
        assert!(fs::read(node.path(name)).unwrap() == bytes);
    }
    assert_eq!(cluster.source.bytes_to(node), content.len() as u64);
    assert!(node.has(&url));
}

#[test]
fn a_stream_stores_again_once_there_is_room() {
    // The simulated disk is only the cache's.
    let cluster = Cluster::start(&["no-hard-links = true"]);
    let [node] = cluster.each();
    let content = noise(1, 30_000_000);
    let url = cluster
        .source
        .put("file", &Resource::file(&content).slowly(500_000));
    thread::scope(|scope| {
        scope.spawn(|| assert!(node.get(&url) == content));
        wait_until("it stores", || {
            node.json(&["tasks"])[0]["done"].as_u64() > Some(0)
        });
        node.fill_disk(true);
        let read = || node.figure("from_source");
        wait_until("it streams", || node.log().contains("streamed file"));
        let before = read();
        wait_until("the source sends", || read() > before);
        node.fill_disk(false);
    });
    assert!(node.has(&url), "{}", node.log());
    wait_until("the summary", || node.log().contains("download done"));
    assert!(node.log().contains(" from_peers=0 "), "{}", node.log());
}

#[test]
fn a_large_output_evicts_nothing() {
    let cluster = Cluster::start(&["cache-size = '70M'"]);
    let [node] = cluster.each();
    let small = cluster.source.publish("small", &noise(1, LENGTH));
    let large = cluster.source.publish("large", &vec![7; 64 << 20]);
    node.get(&small);
    node.ok(&["get", &large, "-o", "large"]);
    assert!(node.has(&small) && node.has(&large));
    // A caller without a draft gets its room late.
    let other = cluster.source.publish("other", &vec![8; 64 << 20]);
    node.ok(&["get", &other, "-o", "/dev/null"]);
    assert!(node.has(&other) && !node.has(&small));
}

/// Has one host without room fetch each of the `files` alone, and then three together. A file is given by its length, and by
/// whether its source serves ranges. Returns what has cost too much.
fn excess_without_room(files: &[(usize, bool)], fetch: fn(&Node, &str) -> Vec<u8>) -> Vec<String> {
    let cluster = Cluster::start(&["keep-free = '900G'\nproxy-rule = ['/file']"; 3]);
    let (source, mut excess) = (&cluster.source, Vec::new());
    for node in &cluster.nodes {
        node.limit_disk(Some(100 << 20));
    }
    for &(length, ranges) in files {
        for hosts in [&cluster.nodes[..1], &cluster.nodes[..]] {
            let content = noise(1, length);
            let name = format!("file-{length}-{ranges}-{}", hosts.len());
            let file = Resource {
                ranges,
                ..Resource::file(&content)
            };
            let url = source.put(&name, &file);
            let counts = |node| (source.bytes_to(node), source.requests_of(node));
            let before: Vec<_> = hosts.iter().map(counts).collect();
            thread::scope(|scope| {
                for node in hosts {
                    scope.spawn(|| assert!(fetch(node, &url) == content, "{name}"));
                }
            });
            for (after, before) in hosts.iter().map(counts).zip(before) {
                let (bytes, requests) = (after.0 - before.0, after.1 - before.1);
                // The first piece has a request of its own, and so have the proxy's first 256 KiB.
                let parts = [0, 256 << 10, 4 << 20]
                    .iter()
                    .filter(|at| **at < length)
                    .count();
                // A host may also have to ask about the version that another has found.
                let questions = u64::from(hosts.len() > 1);
                if bytes > length as u64 || requests > parts as u64 + questions {
                    excess.push(format!("{name}: {bytes} bytes, {requests} requests"));
                }
            }
        }
    }
    excess
}

#[test]
fn get_without_room_reads_each_byte_once() {
    let files = [3_000, 100_000, 2_000_000].map(|length| [(length, true), (length, false)]);
    let files = [files.as_flattened(), &[(LENGTH, true)]].concat();
    assert_eq!(excess_without_room(&files, Node::get), [""; 0]);
}

#[test]
fn the_proxy_without_room_reads_each_byte_once() {
    let files = [3_000, 100_000, 2_000_000, LENGTH].map(|length| (length, true));
    let excess = excess_without_room(&files, |node, url| node.fetch(url, &[]).unwrap());
    assert_eq!(excess, [""; 0]);
}
