//! The view of the whole cluster: `status --all`, `ls`, `why`, `top` and their routes.

use std::fs;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::terminal::wait_for;
use serde_json::Value;

use super::{json, ok, prepare, run, start, stop};

fn curl(node: &Node<'_>, args: &[&str]) -> String {
    let mut curl = node.host().command("curl");
    curl.arg("-sS").args(args);
    Job::new(curl).run().expect_success("curl").stdout.clone()
}

/// Waits until a command prints a line with all `words`.
fn expect_line(node: &Node<'_>, args: &[&str], words: &[&str]) {
    let has_it = |line: &str| words.iter().all(|word| line.contains(word));
    wait_for(|| run(node, args).stdout, |text| text.lines().any(has_it));
}

#[test]
fn four_questions_take_one_command_each() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start_limited(lab.source(), Some(200_000));
    origin.publish("small.bin", &noise(1, 10 * 1024));
    origin.publish("slow.iso", &noise(2, 64 << 20));
    let blob = format!("v2/app/blobs/sha256:{}", sha256(b"layer"));
    fs::create_dir_all(origin.file("v2/app/blobs")).unwrap();
    fs::write(origin.file(&blob), "layer").unwrap();
    let mut cluster = prepare(&lab, |index| {
        format!("zone = 'rack'\nlabel = ['slot={index}']")
    });
    start(&mut cluster, 3);
    cluster.node_mut(2).kill();
    let [a, b, dead] = [0, 1, 2].map(|at| &cluster.nodes()[at]);
    let [name_a, name_b, name_dead] = [a, b, dead].map(|node| node.host().name());

    for node in [a, b, b] {
        node.get(&origin.url("small.bin"), &output(node))
            .run()
            .expect_success("get");
    }
    assert_eq!(
        b.get(&origin.url("missing"), &output(b)).run().code,
        Some(4)
    );
    let conditional = ["-x", "http://127.0.0.1:65001", "-H", "If-None-Match: \"x\""];
    assert_eq!(
        curl(b, &[&conditional[..], &[&origin.url(&blob)]].concat()),
        "layer"
    );
    let slow = [a, b].map(|node| {
        let mut get = node.get_command(&origin.url("slow.iso"), &output(node));
        Process::start(&mut get, &node.host().dir().join("get.log"))
    });

    // Is it working?
    let status = ["status", "--all"];
    expect_line(a, &status, &["warning", "source.test is slow"]);
    expect_line(a, &status, &["ERROR", name_dead, "is down"]);
    expect_line(
        a,
        &status,
        &["source.test:80 went past the cluster", name_b, "`If-`"],
    );
    expect_line(
        a,
        &status,
        &["1 download from source.test failed", name_b, "404"],
    );
    for command in [&status[..], &["peers"]] {
        expect_line(a, command, &[name_dead, "down for", "rack", "slot=2"]);
        expect_line(
            a,
            command,
            &[name_b, "alive", env!("CARGO_PKG_VERSION"), " of ", "slot=1"],
        );
    }
    // Why is it slow?
    expect_line(a, &["why", "slow.iso"], &["running on 2 hosts"]);
    expect_line(
        a,
        &["why", "slow.iso"],
        &["the source is the limit: source.test sends"],
    );
    expect_line(a, &["why", "missing"], &["error", name_b, "404"]);
    expect_line(b, &["top"], &["running", "the source", "slow.iso"]);
    let maps = json(a, &["why", &origin.url("slow.iso"), "--host", name_b]);
    assert_eq!(maps["hosts"][0]["name"], name_b);
    assert_eq!(run(a, &["why", "nothing"]).code, Some(4));
    // What is where?
    let holders = format!("{name_a}, {name_b}");
    expect_line(
        a,
        &["ls", "--all"],
        &["source.test/small.bin", "10.00 KiB", &holders],
    );
    expect_line(b, &["ls", "--all"], &["source.test/slow.iso", "partly"]);
    assert!(!ok(a, &["ls"]).contains(name_b));
    ok(
        a,
        &[
            "preheat",
            &origin.url("small.bin"),
            "--hosts",
            "1",
            "--wait",
        ],
    );
    let bytes = &json(a, &["why", "small.bin"])["hosts"][0]["bytes"];
    assert_eq!(bytes["from_source"], 10 * 1024, "{bytes}");
    // What did it save?
    expect_line(b, &status, &["saved", "today", "in all"]);
    drop(slow);
    expect_line(a, &status, &["downloads", "0 running"]);
    let delivered = |node: &Node<'_>| json(node, &status)["savings"]["total"]["delivered"].as_u64();
    let before = delivered(a).unwrap();
    assert!(before >= 30 * 1024, "{before}");

    stop(cluster.node_mut(1));
    cluster.node_mut(1).start();
    let b = &cluster.nodes()[1];
    expect_line(b, &status, &["hosts", "2 alive", "1 down"]);
    assert_eq!(delivered(b), Some(before));
}

#[test]
fn private_names_need_a_right() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let [a, b] = [0, 1].map(|at| &cluster.nodes()[at]);
    for (name, nodes) in [("secret-both", &[a, b][..]), ("secret-there", &[b])] {
        origin.publish(name, b"content");
        for node in nodes {
            let get = node.get_with(
                &origin.url(name),
                &output(node),
                &["-H", "Authorization: Bearer x"],
            );
            get.run().expect_success("get");
        }
    }
    let failing = b.get_with(
        &origin.url("secret-lost"),
        &output(b),
        &["-H", "Authorization: Bearer x"],
    );
    assert_eq!(failing.run().code, Some(4));

    // Root sees its own host's names, and who else has those.
    let list = json(a, &["ls", "--all"]);
    let rows = list["content"].as_array().unwrap();
    assert_eq!(
        (rows.len(), &list["private"]["files"]),
        (1, &1.into()),
        "{list:#}"
    );
    assert_eq!(rows[0]["holders"]["count"], 2, "{list:#}");
    assert_eq!(
        json(a, &["why", "secret-both"])["download"]["hosts"]["done"],
        2
    );
    assert_eq!(run(a, &["why", "secret-there"]).code, Some(4));
    assert!(!ok(a, &["top"]).contains("secret-lost"));

    let token = ok(a, &["access", "grant", "page", "--role", "viewer"]);
    b.wait_until_printed(&["access", "list"], "page");
    let bearer = format!("Authorization: Bearer {}", token.trim());
    let id = json(b, &["why", "secret-there"])["download"]["id"]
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
        let url = format!("http://127.0.0.1:65002/api/v1/cluster{route}");
        let seen = curl(a, &["-H", &bearer, &url]);
        assert!(seen.contains("secret-there"), "{route}: {seen}");
        for node in [a, b] {
            let seen = curl(node, &[&url]);
            assert!(
                serde_json::from_str::<Value>(&seen).is_ok() && !seen.contains("secret-"),
                "{route}: {seen}"
            );
        }
    }
    let wrong = curl(
        a,
        &["http://127.0.0.1:65002/api/v1/cluster/hosts?limit=many"],
    );
    assert!(wrong.contains("whole numbers"), "{wrong}");
}
