//! A client that downloads continuously on one host.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use dfnode_tests::engines::PROXY;
use dfnode_tests::files::sha256_of;
use dfnode_tests::lab::Process;
use dfnode_tracker::Rng;

use super::{Published, World, lock};

/// Clients request only this many of the newest files, because older ones may be evicted everywhere.
const RECENT: usize = 6;
/// A download counts as hung after this long without progress, unless an injected fault explains it.
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// More than an idle client reads and writes between two polls.
const PROGRESS_BYTES: u64 = 100_000;
/// The interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The results of one client.
#[derive(Default)]
pub(super) struct ClientStats {
    pub(super) whole: u64,
    pub(super) cancelled: u64,
    pub(super) excused: u64,
    pub(super) urls: BTreeSet<String>,
    /// Descriptions of violated guarantees.
    pub(super) violations: Vec<String>,
}

/// Downloads until the run ends.
pub(super) fn run(world: &World<'_>, index: usize, seed: u64) -> ClientStats {
    let mut rng = Rng::new(seed ^ (index as u64 + 1) << 32);
    let mut results = ClientStats::default();
    while Instant::now() < world.end {
        let file = {
            let files = lock(&world.files);
            let recent = &files[files.len().saturating_sub(RECENT)..];
            rng.pick(recent).clone()
        };
        results.urls.insert(file.url.clone());
        download(world, index, &file, &mut rng, &mut results);
        thread::sleep(Duration::from_millis(rng.below(500)));
    }
    results
}

fn download(
    world: &World<'_>,
    index: usize,
    file: &Published,
    rng: &mut Rng,
    results: &mut ClientStats,
) {
    let host = &world.lab.hosts()[index];
    let output = host.dir().join("got");
    let _ = fs::remove_file(&output);
    let by_proxy = rng.below(3) == 0;
    let mut command = if by_proxy {
        curl(host.command("curl"), &file.url, &output)
    } else {
        lock(&world.nodes[index]).get_as_member(&file.url, &output)
    };
    let log = host.dir().join("client.log");
    let _ = fs::remove_file(&log);
    let began = Instant::now();
    let mut getting = Process::start(&mut command, &log);
    let cancel_after = Duration::from_millis(rng.below(4000));
    let cancels = rng.below(6) == 0;
    let mut seen = Seen {
        done: None,
        taken_bytes: 0,
        silence: Duration::ZERO,
        looked: began,
    };
    while getting.is_running() {
        if cancels && began.elapsed() > cancel_after {
            getting.kill();
            results.cancelled += 1;
            return;
        }
        if hangs(world, index, file, &getting, &mut seen) {
            results.violations.push(format!(
                "host {index} waits for {}, of which it has {:?}: {}",
                file.url,
                seen.done,
                context(world, index, &getting)
            ));
            return;
        }
        thread::sleep(Duration::from_millis(20));
    }
    let status = getting.wait();
    let got = sha256_of(&output);
    if status.success() {
        if got.as_ref() == Some(&file.digest) {
            results.whole += 1;
        } else {
            results
                .violations
                .push(format!("host {index}: wrong bytes of {}", file.url));
        }
    } else if lock(&world.faults).excuse(index, began) {
        results.excused += 1;
    } else {
        let how = if by_proxy { "curl" } else { "get" };
        results.violations.push(format!(
            "host {index}: {how} of {} failed ({status}) after {:?}: {}",
            file.url,
            began.elapsed(),
            context(world, index, &getting)
        ));
    }
}

fn curl(mut curl: Command, url: &str, output: &Path) -> Command {
    curl.args(["-sS", "--fail", "-x", &format!("http://{PROXY}"), "-o"]);
    curl.arg(output).arg(url);
    curl
}

/// The last observed progress of a download.
struct Seen {
    done: Option<u64>,
    /// The bytes that the client has read and written. This grows even if the download has no task.
    taken_bytes: u64,
    /// The time without progress that no injected fault explains.
    silence: Duration,
    looked: Instant,
}

/// Returns whether a download has stalled for longer than [`MAX_SILENCE`].
fn hangs(
    world: &World<'_>,
    index: usize,
    file: &Published,
    getting: &Process,
    seen: &mut Seen,
) -> bool {
    if seen.looked.elapsed() < POLL_INTERVAL {
        return false;
    }
    let since = std::mem::replace(&mut seen.looked, Instant::now());
    let tasks = lock(&world.nodes[index]).json("tasks");
    let done = tasks
        .as_ref()
        .and_then(|tasks| tasks.as_array())
        .and_then(|tasks| tasks.iter().find(|task| task["url"] == file.url.as_str()))
        .and_then(|task| task["done"].as_u64());
    let taken_bytes = taken_bytes(getting);
    if done != seen.done || taken_bytes >= seen.taken_bytes + PROGRESS_BYTES {
        (seen.done, seen.silence) = (done, Duration::ZERO);
        seen.taken_bytes = taken_bytes;
    } else if !lock(&world.faults).excuse(index, since) {
        seen.silence += seen.looked - since;
    }
    seen.silence > MAX_SILENCE
}

/// Returns the bytes that a process has read and written so far.
fn taken_bytes(process: &Process) -> u64 {
    let pid = process.pid().as_raw_nonzero();
    let counts = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let lines = counts.lines().filter_map(|line| line.split_once(": "));
    lines
        .filter(|(name, _)| ["rchar", "wchar"].contains(name))
        .filter_map(|(_, count)| count.parse::<u64>().ok())
        .sum()
}

fn context(world: &World<'_>, index: usize, getting: &Process) -> String {
    let recent = lock(&world.faults).recent(Duration::from_mins(1));
    let node = lock(&world.nodes[index]);
    let (log, tasks) = (node.log(), node.json("tasks"));
    let tail: Vec<&str> = log.lines().rev().take(40).collect();
    format!(
        "{}\n{recent:#?}\n{tail:#?}\n{}",
        getting.log(),
        tasks.unwrap_or_default()
    )
}
