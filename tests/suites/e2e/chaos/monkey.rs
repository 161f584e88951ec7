//! The fault injector.

use std::fs::{self, File};
use std::io::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::lab::{Host, Job};
use dfnode_tracker::Rng;

use super::trouble::Affected;
use super::{Plan, Published, SMALL_DISK, World, lock};

/// The longest pause between faults.
const PAUSE: Duration = Duration::from_secs(4);
/// The upper limit of the random part of a fault's duration.
const BROKEN: Duration = Duration::from_secs(8);

const KILLED: &str = "node killed";
const UNPLUGGED: &str = "cable pulled";
const SPLIT: &str = "network split";
const FULL: &str = "disk full";
const SILENT: &str = "source off";

/// Tells the clients of one further file after each pause.
pub(super) fn publish(world: &World<'_>, plan: &Plan, files: Vec<Published>) {
    for file in files {
        thread::sleep(plan.publish_every);
        lock(&world.files).push(file);
    }
}

/// Injects and repairs faults until the run ends. No fault is active on return.
pub(super) fn run(world: &World<'_>, seed: u64) {
    let mut rng = Rng::new(seed ^ 0x000A_BE00);
    while Instant::now() < world.end {
        thread::sleep(Duration::from_millis(rng.below(as_millis(PAUSE))));
        let index = rng.index(world.nodes.len());
        let for_long = Duration::from_millis(200 + rng.below(as_millis(BROKEN)));
        match rng.below(10) {
            0..=3 => kill(world, &[index], for_long),
            4 => {
                let other = (index + 1 + rng.index(world.nodes.len() - 1)) % world.nodes.len();
                kill(world, &[index, other], for_long);
            }
            5..=6 => unplug(world, index, for_long),
            7 => split(world, for_long),
            8 => fill(world, for_long),
            _ => silence(world, for_long / 2),
        }
    }
}

fn as_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap()
}

fn kill(world: &World<'_>, indices: &[usize], for_long: Duration) {
    for &index in indices {
        lock(&world.faults).begin(KILLED, Affected::Host(index));
        let mut node = lock(&world.nodes[index]);
        world.note_usage(&node);
        node.kill();
    }
    thread::sleep(for_long);
    for &index in indices {
        lock(&world.nodes[index]).start_and_wait();
        lock(&world.faults).end(KILLED, Affected::Host(index));
    }
}

fn unplug(world: &World<'_>, index: usize, for_long: Duration) {
    lock(&world.faults).begin(UNPLUGGED, Affected::Host(index));
    world.lab.hosts()[index].set_link_up(false);
    thread::sleep(for_long);
    world.lab.hosts()[index].set_link_up(true);
    lock(&world.faults).end(UNPLUGGED, Affected::Host(index));
}

fn silence(world: &World<'_>, for_long: Duration) {
    lock(&world.faults).begin(SILENT, Affected::Source);
    lock(&world.origin).stop();
    thread::sleep(for_long);
    lock(&world.origin).resume(world.lab.source());
    lock(&world.faults).end(SILENT, Affected::Source);
}

/// Partitions the hosts into two halves. Both still reach the source.
fn split(world: &World<'_>, for_long: Duration) {
    let (ours, theirs) = world.lab.hosts().split_at(world.nodes.len() / 2);
    let rules = theirs.iter().map(|host| {
        let (v4, v6) = (host.v4(), host.v6());
        format!("iptables -w -A INPUT -s {v4} -j DROP; ip6tables -w -A INPUT -s {v6} -j DROP")
    });
    let rules = rules.collect::<Vec<_>>().join("; ");
    lock(&world.faults).begin(SPLIT, Affected::Nobody);
    for host in ours {
        shell(host, &rules);
    }
    thread::sleep(for_long);
    let heal = "iptables -w -F INPUT; ip6tables -w -F INPUT";
    for host in ours {
        shell(host, heal);
    }
    lock(&world.faults).end(SPLIT, Affected::Nobody);
}

fn shell(host: &Host, script: &str) {
    let mut sh = host.command("sh");
    sh.args(["-ec", script]);
    Job::new(sh).run().expect_success(script);
}

/// Fills one cache's disk completely. Downloads on that host must still succeed.
fn fill(world: &World<'_>, for_long: Duration) {
    let ballast = lock(&world.nodes[SMALL_DISK]).data().join("ballast");
    lock(&world.faults).begin(FULL, Affected::Nobody);
    let mut file = File::create(&ballast).unwrap();
    let disk = rustix::fs::statvfs(&ballast).unwrap();
    // Allocate most of the space in one call.
    let most = disk.f_bavail * disk.f_frsize;
    let _ = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, most);
    while file.write_all(&[0; 4096]).is_ok() {}
    drop(file);
    thread::sleep(for_long);
    fs::remove_file(&ballast).unwrap();
    lock(&world.faults).end(FULL, Affected::Nobody);
}
