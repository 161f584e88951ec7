//! Power cuts: which data survives on disk, and which of it a node trusts.

mod holds;
pub(super) mod mount;
mod platter;
mod unsynced;

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, summary};
use dfnode_tests::disks::journal::Journal;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::{full, rounds};
use dfnode_tests::wait::wait_until;
use dfnode_tracker::Rng;
use rustix::process::Signal;

use self::mount::Disk;

const SEED: u64 = 11;
/// A cut may leave the file too short to be opened at all, which shows nothing about its blocks.
const SPARE_CUTS: u64 = 30;

/// Makes the names in the cache durable, so that a cut is left to damage the files' content.
fn sync_names(node: &Node<'_>) {
    let folder = fs::File::open(node.data().join("cache")).unwrap();
    folder.sync_all().unwrap();
}

fn stop(node: &mut Node<'_>) {
    node.process().signal(Signal::TERM);
    assert!(node.process().wait().success(), "{}", node.log());
}

#[test]
fn blocks_lost_in_power_cuts_are_not_trusted() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    mount::make_device();
    let cuts = rounds(6, 60);
    let length = if full() { 60_000_000 } else { 40_000_000 };
    let lab = Lab::new(1, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let content = noise(41, length);
    origin.publish("file", &content);
    let url = origin.url("file");
    let host = &lab.hosts()[0];
    let disk = Disk::mount(&host.dir().join("data"), SEED);
    let mut node = Node::new(host, Options::default());
    node.start_and_wait();
    let mut rng = Rng::new(SEED);
    let right = sha256(&content);
    for cut in 1..=cuts + SPARE_CUTS {
        if cut > cuts && node.log().contains("damaged") {
            break;
        }
        let log = host.dir().join("get.log");
        let get = Process::start(&mut node.get_command(&url, &output(&node)), &log);
        thread::sleep(Duration::from_millis(rng.below(3000)));
        // A killed node syncs nothing more, as if the power had failed at that moment.
        drop(get);
        node.kill();
        sync_names(&node);
        disk.lose_power();
        node.start_and_wait();
        let tasks = node.json("tasks").unwrap();
        let believed = tasks[0]["done"].as_u64().unwrap_or_default();
        eprintln!("cut {cut}: {believed} bytes are believed");
        if believed == length as u64 || cut >= cuts {
            // Read all blocks that the index lists, which reveals any that are missing.
            let finished = node.get(&url, &output(&node)).run();
            expect_right(&node, &finished, &right);
            node.forget(&url);
        }
    }
    assert!(node.log().contains("damaged"), "{}", node.log());

    // A file that is no longer fresh survives.
    expect_right(&node, &node.get(&url, &output(&node)).run(), &right);
    wait_until("the sync", || disk.unsynced_bytes() < length as u64 / 10);
    stop(&mut node);
    disk.lose_power();
    node.start_and_wait();
    let again = node.get(&url, &output(&node)).run();
    expect_right(&node, &again, &right);
    assert_eq!(summary(&again)["from_source"], 0, "{}", node.log());
}

#[test]
fn small_files_lost_in_a_power_cut_are_read_again() {
    const FILES: u64 = 16;
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    mount::make_device();
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let publish = |seed| {
        let content = noise(seed, 50_000);
        let digest = sha256(&content);
        origin.publish(&digest, &content);
        digest
    };
    let digests: Vec<_> = (0..FILES).map(publish).collect();
    let download = |node: &Node<'_>| {
        for digest in &digests {
            let finished = node.get(&origin.url(digest), &output(node)).run();
            expect_right(node, &finished, digest);
        }
    };
    let host = &lab.hosts()[0];
    let disk = Disk::mount(&host.dir().join("data"), SEED);
    let mut node = Node::new(host, Options::default());
    node.start_and_wait();
    download(&node);
    // A node that stops has all files in its index.
    stop(&mut node);
    sync_names(&node);
    disk.lose_power();
    node.start_and_wait();
    download(&node);
    assert!(node.log().contains("damaged"), "{}", node.log());
}

/// The allowed states of an output after a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Left {
    Nothing,
    Old,
    TooShort,
    Whole,
}

impl Left {
    fn at(output: &Path, whole: &[u8]) -> Self {
        let Ok(found) = fs::read(output) else {
            return Self::Nothing;
        };
        if found == OLD {
            return Self::Old;
        }
        if found.len() < whole.len() {
            return Self::TooShort;
        }
        let right = found.iter().zip(whole).take_while(|(a, b)| a == b).count();
        assert_eq!(right, whole.len(), "{} has wrong bytes", output.display());
        Self::Whole
    }
}

/// The previous content of an output.
const OLD: &[u8] = b"old";
/// The power cuts in one round of the long form. The last of them follows the kernel's own writeback.
const CUTS: u64 = 60;

#[test]
fn power_cuts_leave_outputs_whole_or_visibly_short() {
    let Some(_turn) = share_turn(&["nginx", "mkfs.ext4", "mount", "umount", "python3"]) else {
        return;
    };
    let cuts = rounds(4, CUTS);
    let lab = Lab::new(2, Shape::Mbit(200), Shape::Mbit(200));
    let origin = Origin::start(lab.source());
    let content = noise(44, 12_000_000);
    origin.publish("file", &content);
    let url = origin.url("file");
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.start_all();
    cluster.wait_for_members(2, Duration::from_secs(20));
    let mut disk = Journal::mount(&lab.dir().join("disk.img"), &lab.dir().join("disk"));
    let outputs = ["one", "two"].map(|name| disk.path().join(name));
    let mut rng = Rng::new(SEED);
    let mut left = Vec::new();
    for cut in 1..=cuts {
        // These downloads take over a minute, so the kernel writes some pages back by itself.
        let is_slow = cut % CUTS == 0;
        // The first output replaces an existing file.
        fs::write(&outputs[0], OLD).unwrap();
        disk.write_back();
        let mut gets = Vec::new();
        for (node, output) in cluster.nodes().iter().zip(&outputs) {
            let log = output.with_extension("log");
            let log = lab.dir().join(log.file_name().unwrap());
            let mut get = node.get_command(&url, output);
            if is_slow {
                get.args(["--local-limit", "160K"]);
            }
            gets.push(Process::start(&mut get, &log));
            // A host that starts later reads later parts of the file.
            thread::sleep(Duration::from_millis(rng.below(100)));
        }
        // Simulate the kernel's background writeback.
        thread::sleep(Duration::from_millis(rng.below(400)));
        disk.write_back();
        if is_slow {
            thread::sleep(Duration::from_secs(61));
            assert!(gets.iter_mut().all(Process::is_running));
        }
        if rng.below(4) > 0 {
            for get in &mut gets {
                assert!(get.wait().success(), "{}", get.log());
            }
        }
        disk.lose_power(|| drop(gets));
        left.push([0, 1].map(|number| Left::at(&outputs[number], &content)));
        for (node, output) in cluster.nodes().iter().zip(&outputs) {
            // The file may not exist.
            let _ = fs::remove_file(output);
            node.forget(&url);
        }
    }
    eprintln!("{left:?}");
    assert!(
        left.iter()
            .all(|[replacing, _]| matches!(replacing, Left::Old | Left::Whole))
    );
    assert!(left.iter().any(|[replacing, _]| *replacing == Left::Whole));
    assert!(
        left.iter().any(|[_, new]| *new == Left::TooShort),
        "nothing was lost"
    );
}
