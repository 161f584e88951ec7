//! Nodes whose tables are full still do all their work.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;
use serde_json::json;

use super::{has, ok, prepare, start};

const LENGTH: usize = 500_000;
/// The bounds, from docs/reference/bounds.md.
const TABLES: usize = 4096;
const TASKS: usize = 16_384;
const NOTES: usize = 16_384;
const AUTHORIZATIONS: usize = 65_536;
/// The number of requests that one command makes while it fills a table.
const BATCH: usize = 1100;

fn path(node: &Node<'_>, name: &str) -> String {
    node.host().dir().join(name).display().to_string()
}

fn curl(node: &Node<'_>, args: &[&str]) -> String {
    let mut curl = node.host().command("curl");
    curl.arg("-sSf").args(args);
    Job::new(curl).run().expect_success("curl").stdout.clone()
}

fn get(node: &Node<'_>, url: &str) -> Vec<u8> {
    let output = path(node, "output");
    ok(node, &["get", url, "-o", &output]);
    fs::read(output).unwrap()
}

/// Shares a new file, and returns its address and content.
fn share(node: &Node<'_>, seed: u64) -> (String, Vec<u8>) {
    let (file, content) = (path(node, &format!("share{seed}")), noise(seed, LENGTH / 5));
    fs::write(&file, &content).unwrap();
    (ok(node, &["share", &file]).trim().to_owned(), content)
}

/// Publishes a layer, and returns its path.
fn publish_layer(origin: &Origin, content: &[u8]) -> String {
    let name = format!("v2/app/blobs/sha256:{}", sha256(content));
    fs::create_dir_all(origin.file("v2/app/blobs")).unwrap();
    origin.publish(&name, content);
    name
}

fn pull(node: &Node<'_>, url: &str) -> Vec<u8> {
    let output = path(node, "layer");
    curl(node, &["-x", "127.0.0.1:65001", url, "-o", &output]);
    fs::read(output).unwrap()
}

/// Gives a stopped node the notes of many earlier pulls, its own and its members'.
fn fill_notes(node: &Node<'_>) {
    let entry = |number: usize| {
        let (name, own) = (format!("{number:064x}"), number < NOTES);
        json!({"name": name, "own": own, "text": "", "label": "", "unix_ms": number, "travels": true})
    };
    let notes: Vec<_> = (0..2 * NOTES).map(entry).collect();
    fs::create_dir_all(node.data()).unwrap();
    fs::write(
        node.data().join("notes"),
        serde_json::to_vec(&notes).unwrap(),
    )
    .unwrap();
}

/// Downloads at least `count` small files that no other node has.
fn fill_tasks(node: &Node<'_>, origin: &Origin, count: usize) {
    let (list, host) = (path(node, "urls"), node.host().name());
    for first in (0..count).step_by(BATCH) {
        let publish = |number| {
            let name = format!("{host}-{number}");
            origin.publish(&name, name.as_bytes());
            origin.url(&name)
        };
        let urls: Vec<_> = (first..first + BATCH).map(publish).collect();
        fs::write(&list, urls.join("\n")).unwrap();
        let files = path(node, "files");
        ok(
            node,
            &["get", "-i", &list, "-o", &files, "--files-at-once=8"],
        );
    }
}

/// Pulls one layer with many tokens, each of which needs an authorization of its own.
fn fill_authorizations(node: &Node<'_>, layer: &str) {
    let config = path(node, "requests");
    for first in (0..=AUTHORIZATIONS).step_by(BATCH) {
        let request = |token| {
            format!(
                "url {layer}\nproxy 127.0.0.1:65001\nheader \"Authorization: Bearer {token}\"\n"
            )
        };
        let requests: Vec<_> = (first..first + BATCH).map(request).collect();
        fs::write(&config, requests.join("next\n")).unwrap();
        curl(node, &["--parallel", "--parallel-max", "8", "-K", &config]);
    }
}

fn wait_until_full(node: &Node<'_>, table: &str) {
    let series = format!("dfnode_table_full_total{{table=\"{table}\"}}");
    wait_until(&series, || {
        curl(node, &["127.0.0.1:65002/metrics"]).contains(&series)
    });
}

/// The tasks and the authorizations take minutes to fill, so only the long form fills them.
#[test]
fn nodes_with_full_tables_do_all_their_work() {
    let Some(_turn) = take_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = prepare(&lab, |_| String::new());
    cluster.nodes().iter().for_each(fill_notes);
    start(&mut cluster, 3);
    let nodes = cluster.nodes();

    let old_shares: Vec<_> = (0..3).map(|seed| share(&nodes[0], seed)).collect();
    let [old, new, pinned] = [10, 11, 12].map(|seed| noise(seed, LENGTH));
    let files = [("old", &old), ("new", &new), ("pinned", &pinned)];
    for (name, content) in files {
        origin.publish(name, content);
    }
    let layers = [&old, &new].map(|content| publish_layer(&origin, content));
    get(&nodes[0], &origin.url("old"));
    pull(&nodes[0], &origin.url(&layers[0]));

    let tiny = origin.url(&publish_layer(&origin, b"tiny"));
    let fill = |node| {
        pull(node, &tiny);
        wait_until_full(node, "notes");
        if full() {
            fill_authorizations(node, &tiny);
            wait_until_full(node, "authorizations");
            fill_tasks(node, &origin, TASKS);
            wait_until_full(node, "tasks");
        } else {
            // Each file has a table on two of the nodes.
            fill_tasks(node, &origin, TABLES / 2);
        }
    };
    thread::scope(|scope| {
        for node in nodes {
            scope.spawn(|| fill(node));
        }
    });
    for node in nodes {
        wait_until_full(node, "coordinator");
    }

    // Among so many shares, the coordinator is the sharer, the receiver and the third node.
    for (seed, at) in (20..32).zip((0..3).cycle()) {
        let (address, content) = share(&nodes[at], seed);
        let began = Instant::now();
        assert!(get(&nodes[(at + 1) % 3], &address) == content);
        let took = began.elapsed();
        assert!(took < Duration::from_secs(2), "a share took {took:?}");
    }
    for node in nodes.iter().rev() {
        for (address, content) in &old_shares {
            assert!(get(node, address) == *content);
        }
        for ((name, content), layer) in files.into_iter().zip(&layers) {
            assert!(get(node, &origin.url(name)) == *content);
            assert!(pull(node, &origin.url(layer)) == *content);
        }
    }
    ok(
        &nodes[1],
        &["pin", &origin.url("pinned"), "--hosts", "3", "--wait"],
    );
    let status = ok(&nodes[2], &["status", "--all"]);
    for node in nodes {
        assert!(has(node, &origin.url("pinned")));
        assert!(status.contains(node.host().name()), "{status}");
    }
    assert!(!status.contains("ERROR"), "{status}");
    for name in ["old", "new", "pinned", &layers[0], &layers[1]] {
        let sent = usize::try_from(origin.copies(name).body_bytes).unwrap();
        assert!(
            (LENGTH..=LENGTH * 102 / 100).contains(&sent),
            "{name}: {sent}"
        );
    }
}
