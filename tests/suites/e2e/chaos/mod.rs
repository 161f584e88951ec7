//! Injects random faults. No byte may be wrong, and no download may fail or stall unless a fault explains it.
//!
//! `DFNODE_CHAOS_SEED` selects the run; the seed is printed.

mod client;
mod monkey;
mod trouble;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{env, thread};

use dfnode_tests::checks::as_float;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::disks::Disk;
use dfnode_tests::engines::PROXY;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Host, Lab, Shape, take_turn};
use dfnode_tests::servers::origin::{Origin, Request};
use dfnode_tests::sizes::{full, rounds};
use dfnode_tracker::Rng;

use self::client::ClientStats;
use self::trouble::FaultLog;

/// The most copies of the requested files that the source may send in a full-size run.
const MAX_COPIES: f64 = 1.2;
/// The most memory that a node may have had resident.
const MAX_RSS_BYTES: u64 = 256 << 20;
/// The most descriptors that a node may hold at rest.
const MAX_FILES: usize = 256;
/// The host whose node corrupts the blocks that it relays.
const LIAR: usize = 3;
/// The host whose cache has its own disk, which the test fills occasionally.
const SMALL_DISK: usize = 1;

/// The size of a run.
struct Plan {
    hosts: usize,
    /// File sizes in bytes. All are published, in random order, before any comes again.
    sizes: &'static [usize],
    /// The pause between two new files.
    publish_every: Duration,
    /// The size of each cache. In a full-size run, clients want more than that.
    cache_megabytes: u64,
    /// The size of the disk that the test fills. Every file fits while it is not filled.
    disk_mebibytes: usize,
}

const SMALL: Plan = Plan {
    hosts: 4,
    sizes: &[1, 4096, 300_000, 2_000_000, 8_000_000],
    publish_every: Duration::from_secs(2),
    cache_megabytes: 64,
    disk_mebibytes: 96,
};

#[rustfmt::skip]
const FULL: Plan = Plan {
    hosts: 12,
    sizes: &[
        1, 100, 4096, 4096, 300_000, 300_000, 1 << 20, 1 << 20, 2_000_000, 2_000_000, 5_000_000, 5_000_000,
        8_000_000, 8_000_000, 16_000_000, 16_000_000, 40_000_000, 40_000_000, 100_000_000, 1 << 30,
    ],
    publish_every: Duration::from_secs(8),
    cache_megabytes: 1500,
    disk_mebibytes: 2560,
};

/// A file on the source.
#[derive(Clone)]
struct Published {
    url: String,
    bytes: usize,
    digest: String,
}

/// The state shared by the clients and the fault injector.
struct World<'lab> {
    lab: &'lab Lab,
    origin: Mutex<Origin>,
    nodes: Vec<Mutex<Node<'lab>>>,
    files: Mutex<Vec<Published>>,
    faults: Mutex<FaultLog>,
    peak_rss_bytes: Mutex<u64>,
    end: Instant,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The thread that panicked has already failed the test.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World<'_> {
    fn note_usage(&self, node: &Node<'_>) {
        let peak = node.usage().peak_rss_bytes;
        let mut most = lock(&self.peak_rss_bytes);
        *most = peak.max(*most);
    }
}

/// Puts the files of a whole run on the source. During the run, busy processors would take minutes for a large one.
fn make_files(origin: &Origin, plan: &Plan, seed: u64) -> Vec<Published> {
    let (mut rng, mut left) = (Rng::new(seed ^ 0xF11E), Vec::new());
    let make = |number| {
        if left.is_empty() {
            left = plan.sizes.to_vec();
        }
        let bytes = left.swap_remove(rng.index(left.len()));
        let (name, content) = (format!("file-{number}"), noise(number, bytes));
        origin.publish(&name, &content);
        let (url, digest) = (origin.url(&name), sha256(&content));
        Published { url, bytes, digest }
    };
    let count = time().as_secs() / plan.publish_every.as_secs();
    (0..count.max(1)).map(make).collect()
}

fn seed() -> u64 {
    env::var("DFNODE_CHAOS_SEED").map_or(7, |text| text.parse().unwrap())
}

/// Returns the duration of the run, unless `DFNODE_CHAOS_MINUTES` gives another.
fn time() -> Duration {
    let minutes = env::var("DFNODE_CHAOS_MINUTES");
    let usual = Duration::from_secs(rounds(20, 360));
    minutes.map_or(usual, |text| Duration::from_mins(text.parse().unwrap()))
}

#[test]
fn whatever_goes_wrong_downloads_stay_correct() {
    let Some(_turn) = take_turn(&["nginx", "curl", "mount", "umount", "iptables"]) else {
        return;
    };
    let plan = if full() { FULL } else { SMALL };
    let seed = seed();
    eprintln!("DFNODE_CHAOS_SEED={seed}");
    let lab = Lab::new(plan.hosts, Shape::Mbit(100), Shape::Mbit(200));
    let origin = Origin::start(lab.source());
    let mut files = make_files(&origin, &plan, seed);
    let later = files.split_off(1);
    let cache = format!("{}M", plan.cache_megabytes);
    let options = [
        "--proxy",
        PROXY,
        "--proxy-rule",
        ".",
        "--cache-size",
        &cache,
    ];
    let options = Options {
        run: options.map(str::to_owned).to_vec(),
        ..Options::default()
    };
    let mut cluster = Cluster::prepare(&lab, &options);
    cluster.node_mut(LIAR).set_fault("flip-relay");
    let small = cluster.nodes()[SMALL_DISK].data().to_owned();
    let _disk = Disk::small(&small, plan.disk_mebibytes);
    cluster.start_all();
    let world = World {
        lab: &lab,
        origin: Mutex::new(origin),
        nodes: cluster.into_nodes().into_iter().map(Mutex::new).collect(),
        files: Mutex::new(files),
        faults: Mutex::default(),
        peak_rss_bytes: Mutex::default(),
        end: Instant::now() + time(),
    };
    let results: Vec<ClientStats> = thread::scope(|scope| {
        scope.spawn(|| monkey::publish(&world, &plan, later));
        scope.spawn(|| monkey::run(&world, seed));
        let clients: Vec<_> = (0..plan.hosts)
            .map(|index| {
                scope.spawn({
                    let world = &world;
                    move || client::run(world, index, seed)
                })
            })
            .collect();
        clients
            .into_iter()
            .map(|client| client.join().unwrap())
            .collect()
    });
    judge(&world, &results);
}

/// Returns whether `host` made `request`. Checks both addresses, because a host loses IPv6 when its link goes down.
fn is_from(request: &Request, host: &Host) -> bool {
    let (v4, v6) = (host.v4().to_string(), host.v6().to_string());
    request.from == v6 || request.from.rsplit(':').next() == Some(&v4)
}

fn judge(world: &World<'_>, results: &[ClientStats]) {
    let sum = |of: fn(&ClientStats) -> u64| results.iter().map(of).sum::<u64>();
    let violations: Vec<&String> = results.iter().flat_map(|one| &one.violations).collect();
    let asked: u64 = lock(&world.files)
        .iter()
        .filter(|file| results.iter().any(|one| one.urls.contains(&file.url)))
        .map(|file| file.bytes as u64)
        .sum();
    // Peers do not serve an isolated node, so its reads from the source are not counted.
    let liar = &world.lab.hosts()[LIAR];
    let requests = lock(&world.origin).requests();
    let sent: u64 = requests
        .iter()
        .filter(|one| !is_from(one, liar))
        .map(|one| one.body_bytes)
        .sum();
    let copies = as_float(sent) / as_float(asked);
    for host in world.lab.hosts() {
        let of_host = requests.iter().filter(|one| is_from(one, host));
        let bytes: u64 = of_host.map(|one| one.body_bytes).sum();
        eprintln!("{} read {} MB", host.name(), bytes / 1_000_000);
    }
    let mut files = 0;
    for node in &world.nodes {
        let mut node = lock(node);
        world.note_usage(&node);
        let pid = node.process().pid().as_raw_nonzero();
        let open = std::fs::read_dir(format!("/proc/{pid}/fd"))
            .unwrap()
            .count();
        files = files.max(open);
    }
    let peak = *lock(&world.peak_rss_bytes);
    eprintln!(
        "{} downloads whole, {} cancelled, {} failed with a reason; {copies:.3} copies of {} MB; at most {} MiB, {files} descriptors\n{}",
        sum(|one| one.whole),
        sum(|one| one.cancelled),
        sum(|one| one.excused),
        asked / 1_000_000,
        peak >> 20,
        lock(&world.faults).summary(),
    );
    for wrong in &violations {
        eprintln!("wrong: {}", wrong.lines().next().unwrap_or_default());
    }
    assert!(violations.is_empty(), "{violations:#?}");
    assert!(sum(|one| one.whole) > 20, "too few to tell");
    // In a 20 s run, killing a file's only holder twice would dominate the count.
    if full() {
        assert!(asked > FULL.cache_megabytes << 20, "no cache was full");
        assert!(copies < MAX_COPIES, "{copies} copies: {requests:#?}");
    }
    assert!(peak < MAX_RSS_BYTES, "{peak} bytes resident");
    assert!(files < MAX_FILES, "{files} descriptors");
}
