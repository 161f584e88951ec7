//! The rule for keeping, under wrong clocks, small caches, full disks and damaged records.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node, url};

const NAME: &str = "dfnode://team/model";
const DAY: i64 = 86_400;

/// Shares a copy of `bytes`, and returns its address.
fn share(node: &Node, bytes: &[u8], flags: &[&str]) -> String {
    fs::write(node.path("file"), bytes).unwrap();
    let printed = node.ok(&[&["share", "file", "--copy"], flags].concat());
    printed.trim().to_owned()
}

#[test]
fn the_only_copy_outlasts_quota_clock_and_record() {
    let cluster = Cluster::start(&[""]);
    let ([node], model) = (cluster.each(), noise(1, 3_000_000));
    let address = share(node, &model, &["--name", "team/model"]);
    node.ok(&["config", "set", "--cluster", "cache-size=2M"]);
    node.wait_for_line(&["status", "--json"], &["more than the cache-size"]);
    fs::write(node.path("further"), "text").unwrap();
    let further = node.run(&["share", "further", "--copy"]);
    assert!(
        further.code == Some(1) && further.stderr.contains("raise cache-size to"),
        "{further:#?}"
    );
    node.ok(&[
        "pin",
        &cluster.source.publish("small", b"text"),
        "--hosts",
        "1",
        "--wait",
    ]);

    node.stop();
    node.set_clock(400 * DAY);
    node.start();
    let expired = node.run(&["get", &address, "-o", "got"]);
    assert!(expired.stderr.contains("has expired"), "{expired:#?}");
    node.run(&["rm", "--all"]);
    node.stop();

    node.set_clock(0);
    let files = fs::read_dir(node.data()).unwrap().flatten();
    for file in files
        .filter(|it| it.file_name().to_string_lossy().starts_with("record-") && it.path().is_file())
    {
        fs::write(file.path(), "damaged").unwrap();
    }
    node.start();
    assert!(node.get(NAME) == model);
}

#[test]
fn hosts_that_cannot_hold_pass_their_place_on() {
    let cluster = Cluster::start(&["", "", "cache-size = '1M'", "", ""]);
    let [sharer, sound, _, full, early] = cluster.each();
    full.limit_disk(Some(0));
    early.set_clock(400 * DAY);
    // Every host is chosen for each of these, which are more than its card can name.
    for seed in 0..10 {
        share(sharer, &noise(seed, 600_000), &["--replicas", "4"]);
    }
    wait_until("the end of all attempts", || {
        let all = sharer.json(&["shares"]);
        all.as_array()
            .unwrap()
            .iter()
            .all(|it| it["pin"]["state"] == "short" && it["pin"]["ready"] == 2)
    });
    for seed in 10..13 {
        assert!(sound.has(&share(
            sharer,
            &noise(seed, 600_000),
            &["--replicas", "1", "--wait"]
        )));
    }
}

#[test]
fn a_late_clock_promises_nothing_false() {
    let cluster = Cluster::start(&[""; 3]);
    let [late, other, _] = cluster.each();
    late.set_clock(-DAY / 2);
    other.get(&cluster.source.publish("file", b"the old version"));
    let file = cluster.source.publish("file", b"text");
    late.ok(&["preheat", &file, "--wait"]);
    assert_eq!(other.figure("from_peers"), 4);
    fs::write(late.path("file"), "text").unwrap();
    // The check is left out while the members are slow to answer.
    wait_until("the refusal", || {
        late.run(&["share", "file", "--ttl", "1h"])
            .stderr
            .contains("set the clock")
    });
}

#[test]
fn a_pin_stays_until_its_successor_is_ready() {
    let cluster = Cluster::start(&["cache-size = '5M'"]);
    let ([node], folder) = (cluster.each(), url("set/"));
    let [old, new] = [1, 2].map(|seed| {
        cluster
            .source
            .publish(&format!("set/{seed}"), &noise(seed, 2_000_000))
    });
    let pin = |links: &str| {
        let mut page = Resource::file(links.as_bytes());
        page.headers.push(("content-type", "text/html".to_owned()));
        cluster.source.put("set/", &page);
        let code = node
            .run(&["pin", "-r", &folder, "--hosts", "1", "--wait"])
            .code;
        (code, node.json(&["jobs"]).as_array().unwrap().len())
    };
    assert_eq!(pin(r#"<a href="1">1</a>"#), (Some(0), 1));
    assert_eq!(pin(r#"<a href="2">2</a><a href="3">3</a>"#), (Some(1), 2));
    node.run(&["rm", "--all"]);
    assert!(node.has(&old));
    assert_eq!(pin(r#"<a href="2">2</a>"#), (Some(0), 1));
    wait_until("the old file's release", || {
        node.run(&["rm", &old]).code == Some(0)
    });
    assert!(node.has(&new));
}

#[test]
fn the_members_clocks_confirm_an_expiry() {
    let cluster = Cluster::start(&[""; 2]);
    let [sharer, replica] = cluster.each();
    share(sharer, b"text", &["--replicas", "1", "--wait"]);
    sharer.set_clock(8 * DAY);
    replica.set_clock(8 * DAY);
    wait_until("the removal", || sharer.tasks() + replica.tasks() == 0);
}

#[test]
fn lost_holds_are_taken_again_whatever_the_settings() {
    let cluster = Cluster::start(&[""]);
    let ([node], model) = (cluster.each(), noise(1, 1_000_000));
    let pinned = cluster.source.publish("pinned", &model);
    share(node, &model, &["--name", "team/model"]);
    node.ok(&["pin", &pinned, "--hosts", "1", "--wait"]);
    node.stop();
    let files = fs::read_dir(node.data().join("cache")).unwrap().flatten();
    let holds = files.filter(|it| it.file_name().to_string_lossy().starts_with("hold.job-"));
    assert_eq!(
        holds
            .filter(|it| fs::write(it.path(), "damaged").is_ok())
            .count(),
        2
    );
    node.configure("cache-size = '500K'");
    node.set_clock(400 * DAY);
    node.start();
    node.run(&["rm", "--all"]);
    node.stop();
    node.set_clock(0);
    node.start();
    assert!(node.has(&pinned) && node.get(NAME) == model);
}
