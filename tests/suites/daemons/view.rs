//! The view of the whole cluster: `status --all`, `ls`, `why`, `top` and their routes.

use std::thread;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::servers::counting::Resource;
use serde_json::Value;

use crate::fixture::{Cluster, Node, url};

#[test]
fn four_questions_take_one_command_each() {
    let settings = [0, 1, 2].map(|slot| format!("zone = 'rack'\nlabel = ['slot={slot}']"));
    let cluster = Cluster::start(&settings.each_ref().map(String::as_str));
    let [a, b, dead] = cluster.each();
    cluster.source.publish("small.bin", &noise(1, 10 * 1024));
    let slow = Resource::file(&noise(2, 64 << 20)).slowly(200_000);
    cluster.source.put("slow.iso", &slow);
    let blob = format!("v2/app/blobs/sha256:{}", sha256(b"layer"));
    let blob = cluster.source.publish(&blob, b"layer");
    dead.kill();
    let [name_a, name_b, name_dead] = [a, b, dead].map(Node::name);

    for node in [a, b, b] {
        node.get(&url("small.bin"));
    }
    assert_eq!(b.run(&["get", &url("missing"), "-o", "got"]).code, Some(4));
    assert_eq!(
        b.through_proxy(&blob, &[("If-None-Match", "\"x\"")]).1,
        "layer"
    );
    let slow = [a, b].map(|node| node.spawn(&["get", &url("slow.iso"), "-o", "got"]));

    // Is it working?
    let status = ["status", "--all"];
    a.wait_for_line(&status, &["warning", "source.test is slow"]);
    a.wait_for_line(&status, &["warning", name_dead, "is down"]);
    a.wait_for_line(
        &status,
        &["source.test:80 went past the cluster", name_b, "`If-`"],
    );
    // The slow source's rate may read "404.30 KiB/s".
    let shown = a.ok(&status);
    assert!(!shown.replace("404.", "").contains("404"), "{shown}");
    for command in [&status[..], &["peers"]] {
        a.wait_for_line(command, &[name_dead, "down for", "rack", "slot=2"]);
        a.wait_for_line(
            command,
            &[name_b, "alive", env!("CARGO_PKG_VERSION"), " of ", "slot=1"],
        );
    }
    // Why is it slow?
    a.wait_for_line(&["why", "slow.iso"], &["running on 2 hosts"]);
    a.wait_for_line(
        &["why", "slow.iso"],
        &["the source is the limit: source.test sends"],
    );
    b.wait_for_line(&["why", "missing"], &["error", name_b, "404"]);
    let hidden = a.run(&["why", "missing"]).stderr;
    assert!(hidden.contains("as its user on its host"), "{hidden}");
    b.wait_for_line(&["top"], &["running", "the source", "slow.iso"]);
    let maps = a.json(&["why", &url("slow.iso"), "--host", name_b]);
    assert_eq!(maps["hosts"][0]["name"], name_b);
    assert_eq!(a.run(&["why", "nothing"]).code, Some(4));
    // What is where?
    let holders = format!("{name_a}, {name_b}");
    a.wait_for_line(
        &["ls", "--all"],
        &["source.test/small.bin", "10.00 KiB", &holders],
    );
    b.wait_for_line(&["ls", "--all"], &["source.test/slow.iso", "partly"]);
    assert!(!a.ok(&["ls"]).contains(name_b));
    a.ok(&["preheat", &url("small.bin"), "--hosts", "1", "--wait"]);
    let bytes = &a.json(&["why", "small.bin", "--host", name_a])["hosts"][0]["bytes"];
    assert_eq!(bytes["from_source"], 10 * 1024, "{bytes}");
    // What did it save?
    b.wait_for_line(&status, &["saved", "today", "in all"]);
    drop(slow);
    a.wait_for_line(&status, &["downloads", "0 running"]);
    let delivered = |node: &Node| node.json(&status)["savings"]["total"]["delivered"].as_u64();
    let before = delivered(a).unwrap();
    assert!(before >= 30 * 1024, "{before}");

    b.stop();
    b.start();
    b.wait_for_line(&status, &["hosts", "2 alive", "1 down"]);
    assert_eq!(delivered(b), Some(before));
}

#[test]
fn private_names_need_a_right() {
    let cluster = Cluster::start(&[""; 2]);
    let [a, b] = cluster.each();
    let get = |node: &Node, name| {
        node.run(&[
            "get",
            &url(name),
            "-o",
            "got",
            "-H",
            "Authorization: Bearer x",
        ])
    };
    for (name, nodes) in [("secret-both", &[a, b][..]), ("secret-there", &[b])] {
        cluster.source.publish(name, b"content");
        for node in nodes {
            get(node, name).expect_success("get");
        }
    }
    assert_eq!(get(b, "secret-lost").code, Some(4));

    // The daemon's user sees its own host's names, and who else has those.
    let list = a.json(&["ls", "--all"]);
    let rows = list["content"].as_array().unwrap();
    assert_eq!(
        (rows.len(), &list["private"]["files"]),
        (1, &1.into()),
        "{list:#}"
    );
    assert_eq!(rows[0]["holders"]["count"], 2, "{list:#}");
    assert_eq!(
        a.json(&["why", "secret-both"])["download"]["hosts"]["done"],
        2
    );
    assert_eq!(a.run(&["why", "secret-there"]).code, Some(4));
    assert!(!a.ok(&["top"]).contains("secret-lost"));

    let token = a.ok(&["access", "grant", "page", "--role", "viewer"]);
    b.wait_for_line(&["access", "list"], &["page"]);
    let bearer = format!("Bearer {}", token.trim());
    let id = b.json(&["why", "secret-there"])["download"]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    for route in [
        "",
        "/content",
        "/content?search=there&limit=5",
        "/downloads",
        &format!("/downloads/{id}"),
    ] {
        let path = format!("/api/v1/cluster{route}");
        let (_, seen) = a.api(&path, &[("Authorization", &bearer)]);
        assert!(seen.contains("secret-there"), "{route}: {seen}");
        for node in [a, b] {
            let (_, seen) = node.api(&path, &[]);
            assert!(
                serde_json::from_str::<Value>(&seen).is_ok() && !seen.contains("secret-"),
                "{route}: {seen}"
            );
        }
    }
    let (_, wrong) = a.api("/api/v1/cluster/hosts?limit=many", &[]);
    assert!(wrong.contains("whole numbers"), "{wrong}");
}

#[test]
fn why_counts_a_pins_receivers() {
    let cluster = Cluster::start(&[""; 2]);
    let [asking, _] = cluster.each();
    let file = cluster.source.publish("weights", &noise(1, 300_000));
    asking.ok(&["pin", &file, "--hosts", "all", "--wait"]);
    asking.wait_for_line(&["why", &file], &["292.97 KiB from peers"]);
}

#[test]
fn why_names_a_slow_disk() {
    // The shorter file fits into the queue of writes.
    for length in [80 << 20, 15 << 20] {
        download_to_slow_disks(length);
    }
}

fn download_to_slow_disks(length: usize) {
    let cluster = Cluster::start(&["proxy-rule = ['weights']"; 2]);
    let [first, second] = cluster.each();
    let content = noise(1, length);
    let file = cluster.source.publish("weights", &content);
    // The first host reads the source, and the second its peer.
    for (node, other) in [(first, second), (second, first)] {
        node.slow_disk(Some(500_000));
        thread::scope(|scope| {
            let getting = scope.spawn(|| node.fetch(&file, &[]));
            other.wait_for_line(&["why", &file], &["the cache's disk is the limit"]);
            node.slow_disk(None);
            assert!(getting.join().unwrap().unwrap() == content);
        });
        // The next round must not pass by this round's words.
        for node in [node, other] {
            node.wait_for_line(&["why", &file], &["done on"]);
        }
    }
    assert_eq!(cluster.source.bytes_to(second), 0);
}

#[test]
fn a_url_is_private_until_its_content_comes() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let pages = || {
        ["tasks", "cluster", "cluster/downloads"]
            .map(|it| node.api(&format!("/api/v1/{it}"), &[]).1)
    };
    node.get(&cluster.source.publish("open.bin", b"data"));
    node.run(&["get", &url("hush-missing")]);
    node.run(&["get", &url("hush-unasked"), "--no-source", "--timeout=1s"]);
    cluster.source.set_reachable(false);
    node.run(&["get", "s3://bucket/hush-failed", "--timeout=1s"]);
    let _waiting = node.spawn(&["get", &url("hush-waiting")]);
    node.wait_for_line(&["tasks"], &["hush-waiting"]);
    let shown = pages().concat();
    assert!(
        shown.contains("open.bin") && !shown.contains("hush"),
        "{shown}"
    );
    node.wait_for_line(&["why", "hush-missing"], &["404"]);
}

#[test]
fn the_bytes_between_zones_are_shown() {
    let cluster = Cluster::start(&["zone = 'a'", "zone = 'b'", "zone = 'b'"]);
    let file = cluster.source.publish("weights", &noise(1, 300_000));
    for node in &cluster.nodes {
        node.get(&file);
    }
    let crossed = |node: &Node| {
        let (_, metrics) = node.api("/metrics", &[]);
        let mut lines = metrics.lines();
        lines.find_map(|it| {
            it.strip_prefix("dfnode_received_cross_zone_bytes_total ")?
                .parse()
                .ok()
        })
    };
    assert_eq!(
        cluster.each().each_ref().map(crossed),
        [0, 300_000, 0].map(Some)
    );
    cluster.nodes[0].wait_for_line(
        &["status", "--all"],
        &["292.97 KiB crossed between zones today"],
    );
}
