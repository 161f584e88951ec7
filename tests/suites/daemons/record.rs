//! The record under full disks, wrong clocks and damage; its long lists; and the limits on users' shares.

use std::fs;
use std::path::PathBuf;

use dfnode_tests::files::noise;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const NAME: &str = "dfnode://team/model";

fn record_file(node: &Node) -> PathBuf {
    let mut files = node.data().read_dir().unwrap().flatten();
    let is_record = |name: &str| name.starts_with("record-") && !name.contains('.');
    files
        .find(|it| it.file_name().to_str().is_some_and(is_record))
        .unwrap()
        .path()
}

fn file(node: &Node, seed: u64) -> String {
    let path = node.path(&seed.to_string());
    fs::write(&path, noise(seed, 1000)).unwrap();
    path
}

fn expect_refusal(node: &Node, args: &[&str], words: &str) {
    let done = node.run(args);
    assert!(
        done.code != Some(0) && done.stderr.contains(words),
        "{done:#?}"
    );
}

#[test]
fn a_long_list_outlasts_its_asking_host() {
    let cluster = Cluster::prepare(&[""; 3]);
    let [holder, asking, late] = cluster.each();
    cluster.start_first(2);
    let publish = |it: u64| cluster.source.publish(&it.to_string(), &noise(it, 100));
    let urls: Vec<_> = (0..40).map(publish).collect();
    let mut pin = vec!["pin", "--hosts", "all", "--wait"];
    pin.extend(urls.iter().map(String::as_str));
    asking.ok(&pin);
    asking.kill();
    holder.stop();
    assert!(
        !fs::read_to_string(record_file(holder))
            .unwrap()
            .contains("#files")
    );
    holder.start();
    late.start();
    wait_until("the copies", || late.tasks() == 40 && late.has(&urls[39]));
    assert_eq!(cluster.source.requests_of(late), 0);
}

#[test]
fn a_change_that_cannot_be_saved_fails() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.ok(&["share", &file(node, 1), "--name", "team/model"]);
    node.ok(&["share", &file(node, 2), "--name", "spare"]);
    node.fill_disk(true);
    expect_refusal(node, &["block", "leak.example"], "nothing has changed");
    expect_refusal(
        node,
        &["config", "set", "--cluster", "max-age=7s"],
        "nothing has changed",
    );
    expect_refusal(node, &["share", &file(node, 3), "--name", "team/model"], "");
    expect_refusal(node, &["unshare", "spare"], "the change is in effect");
    node.fill_disk(false);
    for (list, count) in [
        (&["block"][..], 0),
        (&["config", "list"][..], 0),
        (&["shares"][..], 1),
    ] {
        assert_eq!(node.json(list).as_array().unwrap().len(), count, "{list:?}");
    }
    assert_eq!(node.get(NAME), noise(1, 1000));
}

#[test]
fn entries_outlast_a_wrong_clock_and_damage() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let url = cluster.source.publish("file", b"content");
    node.ok(&["preheat", &url, "--wait"]);
    node.stop();
    node.set_clock(400 * 86_400);
    node.start();
    assert!(!node.ok(&["jobs"]).contains(&url));
    node.ok(&["block", "leak.example"]);
    node.stop();
    let path = record_file(node);
    fs::write(
        &path,
        [b"\xff\n".to_vec(), fs::read(&path).unwrap()].concat(),
    )
    .unwrap();
    node.set_clock(0);
    node.start();
    assert!(node.ok(&["jobs"]).contains(&url) && node.ok(&["block"]).contains("leak.example"));
    assert!(node.log().contains("record is damaged"), "{}", node.log());
}

#[test]
fn a_refused_share_does_not_move_its_name() {
    let cluster = Cluster::start(&["share-limit = 'size=3500,ttl=7d'", "leech = true"]);
    let [node, leech] = cluster.each();
    // The fourth version ends the first.
    for seed in 1..=4 {
        node.ok(&["share", &file(node, seed), "--name", "team/model"]);
    }
    let next = file(node, 5);
    let share = ["share", &next, "--name", "team/model", "--ttl", "8d"];
    expect_refusal(node, &share[..2], "one user may share");
    expect_refusal(node, &share, "--ttl 7days");
    let large = node.path("large");
    fs::write(&large, noise(6, 100_000)).unwrap();
    expect_refusal(node, &["share", &large, "--copy"], "one user may share");
    assert!(node.figure("cache_bytes") < 100_000);
    expect_refusal(leech, &share, "never uploads");
    node.configure("share-limit = 'off'");
    node.ok(&["reload"]);
    expect_refusal(node, &share[..4], "turned off");
    assert_eq!(node.get(NAME), noise(4, 1000));
}
