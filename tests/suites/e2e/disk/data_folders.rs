//! Data folders that a node can use only partly, or not at all.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dfnode_testkit::skip::skip;
use dfnode_tests::binary::{dfnode_path, dfnode_wrapper};
use dfnode_tests::checks::{expect_copies, expect_right, output};
use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::disks::{Ballast, Disk};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;

/// Starts a source with one file, and returns it with the file's content.
fn publish(lab: &Lab, seed: u64) -> (Origin, Vec<u8>) {
    let origin = Origin::start(lab.source());
    let content = noise(seed, 3_000_000);
    origin.publish("file", &content);
    (origin, content)
}

/// Makes the node's commands run with the shell prefix `words` and a private `TMPDIR`.
fn wrap_get(node: &mut Node<'_>, words: &str) {
    let place = node.host().dir().join("tmp");
    fs::create_dir_all(&place).unwrap();
    let words = format!("export TMPDIR={}; exec {words}", place.display());
    node.set_program(&dfnode_wrapper(&words, node.host().dir()));
}

#[test]
fn get_falls_back_from_an_unusable_data_folder() {
    let Some(_turn) = share_turn(&["nginx", "strace"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = publish(&lab, 46);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    // As on Lustre, and on SMB.
    for (file, answer) in [
        ("cache/lock", "flock:error=ENOSYS"),
        ("node.key", "linkat:error=EPERM"),
    ] {
        let file = node.data().join(file);
        let file = file.display();
        wrap_get(
            &mut node,
            &format!("strace -f -qq -o /dev/null -P {file} -e inject={answer}"),
        );
        let done = node.get(&origin.url("file"), &output(&node)).run();
        expect_right(&node, &done, &sha256(&content));
        // The fallback folder may be in memory, so no cached data may remain.
        let cache = fs::read_dir(node.host().dir().join("tmp/dfnode-0/cache")).unwrap();
        let left: Vec<_> = cache.map(|file| file.unwrap().file_name()).collect();
        assert_eq!(left, ["lock"]);
    }
}

/// A user with a home folder on NFS runs a node on one host and `get` on another.
#[test]
fn another_hosts_lock_does_not_delay_get() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = publish(&lab, 47);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    // Other hosts see the node's lock, but cannot reach its socket.
    let lock = node.data().join("cache/lock");
    let holder = fs::read_to_string(&lock).unwrap();
    let pid = holder.lines().next().unwrap_or_default();
    fs::write(&lock, format!("{pid}\nanother")).unwrap();
    fs::remove_file(node.data().join("dfnode.sock")).unwrap();
    wrap_get(&mut node, "");
    let done = node.get(&origin.url("file"), &output(&node)).run();
    expect_right(&node, &done, &sha256(&content));
    assert!(done.took() < Duration::from_secs(5), "{:?}", done.took());
}

fn kernel_supports(kind: &str) -> bool {
    let known = fs::read_to_string("/proc/filesystems").unwrap();
    let is_known = known.lines().any(|line| line.trim() == kind);
    if !is_known {
        skip(&format!("needs a kernel with {kind}"));
    }
    is_known
}

#[test]
fn a_node_starts_on_full_xfs_and_btrfs() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount", "mkfs.xfs", "mkfs.btrfs"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = publish(&lab, 48);
    let digest = sha256(&content);
    for (host, kind) in lab.hosts().iter().zip(["xfs", "btrfs"]) {
        if !kernel_supports(kind) {
            continue;
        }
        let mut node = Node::new(host, Options::default());
        let data = node.data().to_owned();
        let _disk = Disk::sharing(kind, &data, &host.dir().join("disk"));
        node.start_and_wait();
        let done = node.get(&origin.url("file"), &output(&node)).run();
        expect_right(&node, &done, &digest);
        std::thread::sleep(Duration::from_millis(1_500));
        node.kill();
        let _full = Ballast::reserving(&data);
        node.start_and_wait();
        let done = node.get(&origin.url("file"), &output(&node)).run();
        expect_right(&node, &done, &digest);
        node.kill();
        // Repeat without a daemon, and with nothing to evict.
        let fresh = data.join("fresh");
        wrap_get(&mut node, "");
        let mut get = node.host().command(node.program());
        get.args(["get", &origin.url("file"), "-o", "/dev/null", "--data"])
            .arg(fresh);
        let done = dfnode_tests::lab::Job::new(get).run();
        done.expect_success(kind);
        node.set_program(Path::new(dfnode_path()));
    }
}

#[test]
fn the_cache_is_kept_when_eviction_cannot_help() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount", "strace"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let (origin, content) = publish(&lab, 49);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    let cache = node.data().join("cache");
    // The disk is large enough to keep files. A tmpfs takes memory only when written.
    let _disk = Disk::small(&cache, 16_384);
    node.start_and_wait();
    let done = node.get(&origin.url("file"), &output(&node)).run();
    expect_right(&node, &done, &sha256(&content));
    std::thread::sleep(Duration::from_millis(2_500));
    node.kill();
    let fail_at = |node: &mut Node<'_>, file: &str| {
        let file = node.data().join(file);
        let words = format!(
            "exec strace -f -qq -o /dev/null -P {} -e inject=openat:error=ENOSPC",
            file.display()
        );
        node.set_program(&dfnode_wrapper(&words, node.host().dir()));
        let done = dfnode_tests::lab::Job::new(node.command(&["run", "--no-mdns"])).run();
        assert!(!matches!(done.code, None | Some(0)), "{done:#?}");
        node.set_program(Path::new(dfnode_path()));
    };
    // The key is on another disk than the cache.
    fail_at(&mut node, "node.key");
    node.start_and_wait();
    let done = node.get(&origin.url("file"), &output(&node)).run();
    expect_right(&node, &done, &sha256(&content));
    expect_copies(origin.copies("file"), content.len(), 1.01);
    node.kill();
    // The cache's disk stays full despite eviction.
    for number in 0..50 {
        fs::write(cache.join(format!("{number:064x}.0")), "").unwrap();
    }
    fail_at(&mut node, "cache/index.redb");
    let left = fs::read_dir(&cache).unwrap().count();
    assert!((10..50).contains(&left), "{left}");
}
