//! Many clients that pull, cancel and resume, for a while: nothing leaks, and every digest is right.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use dfnode_tests::cluster::Node;
use dfnode_tests::engines::PROXY;
use dfnode_tests::files::sha256_of;
use dfnode_tests::lab::{Host, Lab, Process, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::image::Blob;
use dfnode_tests::registries::{self, Image, Registries, curl};
use dfnode_tests::sizes::rounds;
use dfnode_tracker::Rng;

/// The most memory that a node may have resident at any time.
const MAX_RSS_BYTES: u64 = 256 << 20;
/// The extra descriptors that an idle node may hold after the test, for pooled upstream connections.
const MORE_FILES: usize = 40;
const CLIENTS: u64 = 8;

/// The minimum number of both completed and cancelled reads. A busy machine runs longer to reach it.
const ENOUGH: u32 = 50;

/// The results of all clients so far.
#[derive(Debug, Default)]
struct ClientStats {
    whole: AtomicU32,
    cancelled: AtomicU32,
}

impl ClientStats {
    fn is_enough(&self) -> bool {
        let counts = [&self.whole, &self.cancelled];
        counts
            .iter()
            .all(|count| count.load(Ordering::Relaxed) >= ENOUGH)
    }
}

/// Reads blobs on `host` until `end`; every other read is cancelled somewhere and resumed later.
fn pull_and_cancel(
    host: &Host,
    number: u64,
    blobs: &[(String, &Blob)],
    end: Instant,
    results: &ClientStats,
) {
    let mut rng = Rng::new(number);
    let file = host.dir().join(format!("client-{number}"));
    let log = host.dir().join(format!("client-{number}.log"));
    while Instant::now() < end || !results.is_enough() {
        let (address, blob) = rng.pick(blobs);
        let _ = fs::remove_file(&file);
        loop {
            let mut command = curl(host);
            command.args(["--fail", "--proxy", &format!("http://{PROXY}")]);
            command.args(["-C", "-", "-o"]).arg(&file).arg(address);
            let mut reading = Process::start(&mut command, &log);
            if rng.below(2) == 0 {
                thread::sleep(Duration::from_millis(rng.below(300)));
                if reading.is_running() {
                    reading.kill();
                    results.cancelled.fetch_add(1, Ordering::Relaxed);
                    let had = fs::metadata(&file).map_or(0, |file| file.len());
                    if had < blob.bytes as u64 {
                        continue;
                    }
                    break;
                }
            }
            let status = reading.wait();
            assert!(status.success(), "{status}: {}", reading.log());
            break;
        }
        let got = sha256_of(&file);
        assert_eq!(
            got.as_deref(),
            Some(blob.hex()),
            "{address} on {}",
            host.name()
        );
        results.whole.fetch_add(1, Ordering::Relaxed);
    }
}

fn open_files(node: &mut Node<'_>) -> usize {
    let pid = node.process().pid().as_raw_nonzero();
    fs::read_dir(Path::new("/proc").join(pid.to_string()).join("fd"))
        .unwrap()
        .count()
}

#[test]
fn pulling_cancelling_and_resuming_leaks_nothing() {
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let time = Duration::from_secs(rounds(15, 180));
    let mut lab = Lab::new(2, Shape::Mbit(200), Shape::Mbit(100));
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let sizes = [3_000_000, 1_000_000, 100_000];
    let make = |seed| storage.image(&format!("test/soak-{seed}"), storage.layers(seed, &sizes));
    let images: Vec<(u64, Image)> = (0..6).map(|seed| (seed, make(seed))).collect();
    let mut cluster = proxy_nodes::start(&lab, &[]);
    let blobs: Vec<_> = images
        .iter()
        .flat_map(|(seed, image)| image.blobs().map(move |blob| (seed, blob)))
        .map(|(seed, blob)| {
            let digest = &blob.digest;
            (
                format!("https://registry.test/v2/test/soak-{seed}/blobs/{digest}"),
                blob,
            )
        })
        .collect();
    let files_before: Vec<_> = (0..2)
        .map(|place| open_files(cluster.node_mut(place)))
        .collect();
    let end = Instant::now() + time;
    let results = ClientStats::default();
    thread::scope(|scope| {
        for (number, host) in (0..CLIENTS).zip(lab.hosts().iter().cycle()) {
            let (blobs, results) = (&blobs, &results);
            scope.spawn(move || pull_and_cancel(host, number, blobs, end, results));
        }
    });
    // The nodes need a moment to notice the last cancellations.
    let give_up = Instant::now() + Duration::from_secs(30);
    for (place, before) in (0..).zip(files_before) {
        while open_files(cluster.node_mut(place)) > before + MORE_FILES {
            assert!(
                Instant::now() < give_up,
                "node {place} has {} files open, {before} before",
                open_files(cluster.node_mut(place))
            );
            thread::sleep(Duration::from_millis(200));
        }
        let peak = cluster.nodes()[place].usage().peak_rss_bytes;
        eprintln!("node {place}: at most {} MiB; {results:?}", peak >> 20);
        assert!(
            peak < MAX_RSS_BYTES,
            "node {place} had {peak} bytes resident"
        );
    }
}
