//! Caches on disks that are small, fill up, or lose what was not synced.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::checks::{as_float, expect_copies, expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::disks::{Ballast, Disk};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::{full, rounds};
use dfnode_tracker::Rng;

/// The extra source traffic allowed for pass-through: the extents in flight when the disk filled up, and what the
/// kernel holds of a response that the trial of a second connection ends.
const GIVEN_UP_BYTES: u64 = 4 * 4 * 1024 * 1024;

/// `dfnode get URL -o -`, into a file.
fn get_to_stdout(node: &Node<'_>, url: &str, path: &Path) -> Option<i32> {
    let mut command = node.command(&["get", url, "-o", "-", "--quiet"]);
    let status = command
        .stdin(Stdio::null())
        .stdout(File::create(path).unwrap())
        .status();
    status.unwrap().code()
}

#[test]
fn a_file_larger_than_the_disk_passes_through() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let (disk, length) = if full() {
        (64, 200_000_000)
    } else {
        (24, 75_000_000)
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(34, length);
    origin.publish("file", &content);
    let digest = sha256(&content);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    let data = node.data().to_owned();
    let _disk = Disk::small(&data, disk);
    node.start_and_wait();
    let url = origin.url("file");
    let passed = 1.02 + as_float(GIVEN_UP_BYTES) / as_float(length as u64);
    let stdout = node.host().dir().join("stdout");
    assert_eq!(
        get_to_stdout(&node, &url, &stdout),
        Some(0),
        "{}",
        node.log()
    );
    assert_eq!(sha256_of(&stdout).as_ref(), Some(&digest));
    expect_copies(origin.copies("file"), length, passed);
    origin.forget();
    let with_digest = ["--digest", &format!("sha256:{digest}")];
    let done = node.get_with(&url, &output(&node), &with_digest).run();
    expect_right(&node, &done, &digest);
    expect_copies(origin.copies("file"), length, passed);
    // Files that fit are still cached.
    let small = noise(35, 1_000_000);
    origin.publish("small", &small);
    let done = node.get(&origin.url("small"), &output(&node)).run();
    expect_right(&node, &done, &sha256(&small));
    let kept = node.json("tasks").unwrap();
    assert_eq!(kept.as_array().map(Vec::len), Some(1), "{kept:#}");
}

/// A node that runs on a disk of a few megabytes.
fn on_small_disk(lab: &Lab) -> (Node<'_>, Disk) {
    let options = Options {
        run: vec!["--cache-size".to_owned(), "20M".to_owned()],
        ..Options::default()
    };
    let mut node = Node::new(&lab.hosts()[0], options);
    let disk = Disk::small(node.data(), 32);
    node.start_and_wait();
    (node, disk)
}

#[test]
fn a_download_survives_the_cache_disk_filling_up() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Mbit(40), Shape::Mbit(40));
    let origin = Origin::start(lab.source());
    let content = noise(36, 12_000_000);
    origin.publish("file", &content);
    let (node, _disk) = on_small_disk(&lab);
    let data = node.data().to_owned();
    let url = origin.url("file");
    let done = thread::scope(|scope| {
        let get = scope.spawn(|| node.get(&url, &output(&node)).run());
        wait_for_bytes(&node, 2_000_000);
        let _full = Ballast::in_folder(&data);
        get.join().unwrap()
    });
    expect_right(&node, &done, &sha256(&content));
    let again = node.get(&url, &output(&node)).run();
    expect_right(&node, &again, &sha256(&content));
}

/// Two hosts download the same file, while the disk of one is briefly full.
fn one_of_two_has_a_full_disk(
    ask: impl Fn(&Node<'_>, &str) -> Command,
    fill: impl FnOnce(&Node<'_>) -> Ballast,
) {
    let lab = Lab::new(2, Shape::Mbit(20), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let content = noise(37, 40_000_000);
    origin.publish("file.iso", &content);
    let options = Options {
        run: [
            "--proxy-rule",
            "\\.iso$",
            "--cache-size",
            "60M",
            "--no-hard-links",
        ]
        .map(str::to_owned)
        .into(),
        ..Options::default()
    };
    let mut cluster = Cluster::prepare(&lab, &options);
    let _disk = Disk::small(cluster.nodes()[0].data(), 80);
    cluster.start_all();
    cluster.wait_for_members(2, Duration::from_secs(20));
    let (small, other) = (&cluster.nodes()[0], &cluster.nodes()[1]);
    let url = origin.url("file.iso");
    let [done, others] = thread::scope(|scope| {
        let others = scope.spawn(|| other.get(&url, &output(other)).run());
        let command = ask(small, &url);
        let get = scope.spawn(|| Job::new(command).run());
        let ballast = fill(small);
        let give_up = Instant::now() + Duration::from_secs(30);
        let alone = [
            "streaming it",
            "bypassing the cache",
            "the upstream itself goes on",
        ];
        while !alone.iter().any(|words| small.log().contains(words)) {
            assert!(Instant::now() < give_up, "{}", small.log());
            thread::sleep(Duration::from_millis(50));
        }
        drop(ballast);
        [get, others].map(|get| get.join().unwrap())
    });
    let digest = sha256(&content);
    expect_right(small, &done, &digest);
    expect_right(other, &others, &digest);
    // Without returning to its peers, the node would read almost a second copy.
    let copies = origin.copies("file.iso");
    let read = as_float(copies.body_bytes) / as_float(content.len() as u64);
    assert!(read <= 1.5, "{read} copies, {copies:?}: {}", small.log());
}

#[test]
fn downloads_return_to_peers_once_space_is_free() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    one_of_two_has_a_full_disk(
        |node, url| node.get_command(url, &output(node)),
        |node| Ballast::in_folder(node.data()),
    );
}

#[test]
fn proxied_downloads_return_to_peers_after_disk_full() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount", "curl"]) else {
        return;
    };
    one_of_two_has_a_full_disk(
        |node, url| dfnode_tests::curl::curl(node, url, &[]),
        |node| {
            wait_for_bytes(node, 4_000_000);
            Ballast::in_folder(node.data())
        },
    );
}

/// Waits until a node has `bytes` of its only task.
fn wait_for_bytes(node: &Node<'_>, bytes: u64) {
    let give_up = Instant::now() + Duration::from_secs(30);
    while node
        .json("tasks")
        .is_none_or(|tasks| tasks[0]["done"].as_u64() < Some(bytes))
    {
        assert!(Instant::now() < give_up, "{}", node.log());
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_node_on_a_full_disk_serves_downloads() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let contents = [noise(38, 8_000_000), noise(39, 8_000_000)];
    let (mut node, _disk) = on_small_disk(&lab);
    let data = node.data().to_owned();
    let ask = |node: &Node<'_>, name: &str, content: &[u8]| {
        let done = node.get(&origin.url(name), &output(node)).run();
        expect_right(node, &done, &sha256(content));
    };
    origin.publish("kept", &contents[0]);
    ask(&node, "kept", &contents[0]);
    // Wait until the data is in the index, so that it survives the kill.
    thread::sleep(Duration::from_millis(2_500));
    node.kill();
    // Empty the lock file, so that the next process cannot reuse its space.
    fs::write(data.join("cache/lock"), "").unwrap();
    let ballast = Ballast::in_folder(&data);
    node.start_and_wait();
    ask(&node, "kept", &contents[0]);
    expect_copies(origin.copies("kept"), contents[0].len(), 1.01);
    origin.publish("new", &contents[1]);
    ask(&node, "new", &contents[1]);
    assert!(node.log().contains("streaming it"), "{}", node.log());
    drop(ballast);
}

/// A node that is killed while writing never trusts missing data, and loses at most its last second.
#[test]
fn a_node_that_is_killed_over_and_over_resumes() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    let kills = rounds(5, 30);
    let length = if full() { 200_000_000 } else { 40_000_000 };
    let lab = Lab::new(1, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let content = noise(39, length);
    origin.publish("file", &content);
    let url = origin.url("file");
    let mut node = Node::new(&lab.hosts()[0], Options::own_copies());
    node.start_and_wait();
    let done = |node: &Node<'_>| {
        let tasks = node.json("tasks").unwrap();
        tasks[0]["done"].as_u64().unwrap_or_default()
    };
    // The delay varies between kills, but is the same in every run.
    let mut rng = Rng::new(1);
    let right = sha256(&content);
    for kill in 1..=kills {
        let log = node.host().dir().join("get.log");
        let get = Process::start(&mut node.get_command(&url, &output(&node)), &log);
        thread::sleep(Duration::from_millis(rng.below(256)));
        let verified = done(&node);
        // Wait for the second between two commits, plus the time that a slow disk needs.
        thread::sleep(Duration::from_millis(2_500));
        drop(get);
        node.kill();
        node.start_and_wait();
        let kept = done(&node);
        assert!(
            kept >= verified,
            "{kept} of {verified} bytes\n{}",
            node.log()
        );
        if kept == length as u64 || kill == kills {
            // Read all blocks that the index lists, which reveals any that are missing.
            let finished = node.get(&url, &output(&node)).run();
            expect_right(&node, &finished, &right);
            node.forget(&url);
        }
        let log = node.log();
        assert!(!log.contains("damaged"), "{log}");
    }
}
