//! What fits on a host, what a refusal advises, and which version of a name gives way.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::lab::Finished;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const MEGABYTE: usize = 1_000_000;

fn try_publish(node: &Node, step: u64, flags: &[&str]) -> Finished {
    fs::write(node.path("weights"), noise(step, MEGABYTE)).unwrap();
    node.run(&[&["share", "weights", "--name=run", "--copy"], flags].concat())
}

/// Returns the version's address.
fn publish(node: &Node, step: u64, flags: &[&str]) -> String {
    let done = try_publish(node, step, flags);
    done.expect_success("share").stdout.trim().to_owned()
}

/// The addresses of the shares, the oldest first.
fn versions(node: &Node) -> Vec<String> {
    let listed = node.json(&["shares"]);
    let all = listed.as_array().unwrap().iter().rev();
    all.map(|it| it["address"].as_str().unwrap().to_owned())
        .collect()
}

/// Gives `key` the value that a refusal names.
fn follow_advice(node: &Node, refusal: &Finished, key: &str) {
    let advice = refusal.stderr.split_once(&format!("raise {key} to "));
    let (_, rest) = advice.unwrap_or_else(|| panic!("{refusal:#?}"));
    let value: String = rest
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect();
    node.ok(&["config", "set", "--cluster", &format!("{key}={value}")]);
}

#[test]
fn the_oldest_version_makes_room() {
    // The first cache has room for a further copy, and the second does not.
    let tight = "cache-size = '2500K'\nshare-space = '99%'";
    for settings in [
        ["cache-size = '4200K'", ""],
        [tight, ""],
        ["", tight],
        [tight, tight],
    ] {
        let cluster = Cluster::start(&settings);
        let [trainer, _] = cluster.each();
        let mut all = Vec::new();
        for step in 0..4 {
            let done = try_publish(trainer, step, &["--replicas=1", "--wait"]);
            all.push(done.expect_success("share").stdout.trim().to_owned());
            if let [.., oldest, _, _] = &all[..] {
                assert!(
                    done.stderr
                        .contains(&format!("ended the earlier version {oldest}")),
                    "{done:#?}"
                );
            }
        }
        assert_eq!(versions(trainer), all[2..]);
    }
}

#[test]
fn a_replica_gets_room_although_nobody_waits() {
    let cluster = Cluster::start(&["", "share-space = '2M'"]);
    let [trainer, replica] = cluster.each();
    publish(trainer, 1, &["--replicas=1", "--wait"]);
    publish(trainer, 2, &["--wait"]);
    let newest = publish(trainer, 3, &[]);
    wait_until("the replica", || replica.has(&newest));
}

#[test]
fn an_acknowledged_version_outlasts_unacknowledged_ones() {
    let cluster = Cluster::start(&["", ""]);
    let [trainer, replica] = cluster.each();
    publish(trainer, 1, &["--keep=1", "--replicas=1", "--wait"]);
    let safe = publish(trainer, 2, &["--wait"]);
    assert_eq!(versions(trainer), [safe.as_str()]);
    replica.stop();
    trainer.stop();
    trainer.start();
    let [.., newest] = [3, 4, 5, 6].map(|step| publish(trainer, step, &[]));
    assert_eq!(versions(trainer)[0], safe);
    replica.start();
    wait_until("the end of the others", || {
        versions(replica) == [newest.as_str()]
    });
}

#[test]
fn a_restart_forgets_no_acknowledgement() {
    let cluster = Cluster::start(&["cache-size = '4200K'", ""]);
    let [trainer, replica] = cluster.each();
    publish(trainer, 1, &["--replicas=1", "--wait"]);
    let safe = publish(trainer, 2, &["--wait"]);
    replica.stop();
    trainer.stop();
    trainer.start();
    let newest = publish(trainer, 3, &[]);
    assert_eq!(versions(trainer), [safe, newest]);
}

#[test]
fn an_earlier_hosts_version_makes_room() {
    let cluster = Cluster::start(&["", "cache-size = '4200K'"]);
    let [first, second] = cluster.each();
    let key = format!("--owner-key={}", first.path("owner"));
    let [_, safe] = [1, 2].map(|step| publish(first, step, &[&key, "--replicas=1", "--wait"]));
    let newest = publish(second, 3, &[&key]);
    assert_eq!(versions(second), [safe, newest]);
}

#[test]
fn one_kept_version_needs_share_space_once() {
    let cluster = Cluster::start(&["cache-size = '2500K'"]);
    let [node] = cluster.each();
    let [.., newest] = [1, 2, 3].map(|step| publish(node, step, &["--keep=1", "--wait"]));
    assert_eq!(versions(node), [newest]);
}

#[test]
fn a_refusal_names_a_value_that_works() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.ok(&["config", "set", "--cluster", "cache-size=900K"]);
    follow_advice(node, &try_publish(node, 1, &[]), "cache-size");
    let first = publish(node, 1, &[]);
    follow_advice(node, &try_publish(node, 2, &[]), "share-space");
    assert_eq!(versions(node), [first]);
    publish(node, 2, &[]);
    let url = cluster.source.publish("model", &noise(9, 5 * MEGABYTE));
    let pin = ["pin", &url, "--hosts=1", "--wait"];
    follow_advice(node, &node.run(&pin), "cache-size");
    node.ok(&pin);
}

#[test]
fn only_the_disk_limits_a_pin() {
    let cluster = Cluster::prepare(&[""]);
    let [node] = cluster.each();
    node.limit_disk(Some(30_000_000));
    node.start();
    let [first, second] =
        ["a", "b"].map(|name| cluster.source.publish(name, &noise(1, 18 * MEGABYTE)));
    node.ok(&["pin", &first, "--hosts=1", "--wait"]);
    let refused = node.run(&["pin", &second, "--hosts=1", "--wait"]);
    assert!(
        refused.stderr.contains("needs 36M of the disk"),
        "{refused:#?}"
    );
    assert_eq!(node.figure("cache_limit"), 21_000_000);
}

#[test]
fn an_ended_share_is_no_lack_of_space() {
    let cluster = Cluster::start(&["cache-size = '1M'"]);
    let [node] = cluster.each();
    fs::write(node.path("large"), noise(1, 9 * MEGABYTE)).unwrap();
    let printed = node.ok(&["share", "large"]);
    node.ok(&["unshare", printed.trim()]);
    wait_until("the removal", || node.tasks() == 0);
    let done = node.run(&["get", printed.trim(), "-o", "got"]);
    assert_eq!(done.code, Some(10), "{done:#?}");
}

#[test]
fn a_running_download_outlasts_its_version() {
    let cluster = Cluster::start(&["", ""]);
    let [trainer, reader] = cluster.each();
    let first = publish(trainer, 1, &["--keep=1"]);
    let mut get = reader.spawn(&["get", &first, "-o", "got", "--local-limit=80K"]);
    wait_until("the first block", || reader.figure("from_peers") > 0);
    let second = publish(trainer, 2, &["--wait"]);
    assert_eq!(versions(trainer), [second]);
    assert!(get.wait().success(), "{}", get.log());
}

#[test]
fn a_deleted_newest_version_gets_room() {
    let cluster = Cluster::start(&["cache-size = '2500K'\nshare-space = '99%'"]);
    let [node] = cluster.each();
    publish(node, 1, &[]);
    publish(node, 2, &[]);
    fs::write(node.path("third"), noise(3, MEGABYTE)).unwrap();
    node.ok(&["share", "third", "--name=run"]);
    fs::remove_file(node.path("third")).unwrap();
    wait_until("the copy", || {
        node.log().contains("the cache takes its content")
    });
    node.stop();
    node.start();
    assert!(node.get("dfnode://run") == noise(3, MEGABYTE));
}

#[test]
fn a_folders_refusal_counts_all_its_files() {
    let cluster = Cluster::start(&["share-space = '10M'"]);
    let [node] = cluster.each();
    fs::create_dir(node.path("in")).unwrap();
    for seed in 0..3 {
        fs::write(node.path(&format!("in/{seed}")), noise(seed, 9 << 20)).unwrap();
    }
    let refused = node.run(&["share", "in", "--copy"]);
    assert!(
        refused.stderr.contains("share-space to 29M"),
        "{refused:#?}"
    );
}
