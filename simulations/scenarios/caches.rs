//! The rule for eviction beside plain LRU. Files have one size, transfers take no time, and every holder is found.

use std::collections::BTreeSet;

use dfnode_tracker::eviction::{EvictedSpares, EvictionClass, age};
use dfnode_tracker::{Rng, TaskId};

const HOSTS: usize = 100;
const CACHE_FILES: u16 = 20;
const FILES: u16 = 20 * CACHE_FILES;
const STEP_MS: u64 = 60_000;
/// The number of holders that upload to a host, which counts as their use of the file.
const UPLOADERS: usize = 4;

struct Cached {
    file: u16,
    used_at_ms: u64,
    standing: EvictionClass,
}

#[derive(Default)]
struct Host {
    cache: Vec<Cached>,
    evicted: EvictedSpares,
}

struct Cluster {
    is_lru: bool,
    hosts: Vec<Host>,
    /// Each file with each of its holders.
    holders: BTreeSet<(u16, usize)>,
    read: BTreeSet<u16>,
    repeated_reads: u32,
    now_ms: u64,
}

fn task(file: u16) -> TaskId {
    let mut bytes = [0; 32];
    bytes[..2].copy_from_slice(&file.to_le_bytes());
    TaskId::from_bytes(bytes)
}

impl Host {
    fn find(&mut self, file: u16) -> Option<&mut Cached> {
        self.cache.iter_mut().find(|it| it.file == file)
    }

    /// Returns the evicted file, if the cache was full.
    fn make_room(&mut self, now_ms: u64) -> Option<u16> {
        if self.cache.len() < usize::from(CACHE_FILES) {
            return None;
        }
        let all = self.cache.iter().enumerate();
        let (index, _) =
            all.max_by_key(|(_, it)| age(now_ms - it.used_at_ms, it.standing.is_spare()))?;
        let gone = self.cache.swap_remove(index);
        self.evicted
            .note(task(gone.file), gone.standing, 1, CACHE_FILES.into());
        Some(gone.file)
    }
}

impl Cluster {
    fn new(is_lru: bool) -> Self {
        Self {
            is_lru,
            hosts: (0..HOSTS).map(|_| Host::default()).collect(),
            holders: BTreeSet::new(),
            read: BTreeSet::new(),
            repeated_reads: 0,
            now_ms: 0,
        }
    }

    /// Returns whether the host had the file itself.
    fn get(&mut self, host: usize, file: u16) -> bool {
        if let Some(cached) = self.hosts[host].find(file) {
            cached.standing = cached.standing.used_after(self.now_ms - cached.used_at_ms);
            cached.used_at_ms = self.now_ms;
            return true;
        }
        let after = self.holders.range((file, host)..(file, HOSTS));
        let before = self.holders.range((file, 0)..(file, host));
        let mut is_copy = false;
        for &(_, holder) in after.chain(before).take(UPLOADERS) {
            self.hosts[holder].find(file).expect("a holder").used_at_ms = self.now_ms;
            is_copy = true;
        }
        self.repeated_reads += u32::from(!is_copy && !self.read.insert(file));
        let own = &mut self.hosts[host];
        if let Some(gone) = own.make_room(self.now_ms) {
            self.holders.remove(&(gone, host));
        }
        let standing = if is_copy && !self.is_lru {
            EvictionClass::default().copied(task(file), &mut own.evicted)
        } else {
            EvictionClass::REGULAR
        };
        own.cache.push(Cached {
            file,
            used_at_ms: self.now_ms,
            standing,
        });
        self.holders.insert((file, host));
        false
    }
}

/// Plays 2,000 requests by Zipf's law. All hosts ask at once for every second file, and one host for each of the others.
fn repeated_reads(is_lru: bool, has_churn: bool) -> u32 {
    let (mut cluster, mut rng) = (Cluster::new(is_lru), Rng::new(1));
    let (mut sums, mut total) = (Vec::new(), 0.0);
    for rank in 1..=FILES {
        total += f64::from(rank).powf(-0.9);
        sums.push(total);
    }
    for step in 0..2000 {
        cluster.now_ms += STEP_MS;
        let (drawn, first) = (rng.share() * total, rng.index(HOSTS));
        let file = u16::try_from(sums.partition_point(|sum| *sum < drawn)).expect("a file");
        if has_churn && step % 40 == 39 {
            cluster.hosts[first] = Host::default();
            cluster.holders.retain(|it| it.1 != first);
        }
        let crowd = if file % 2 == 1 { HOSTS } else { 1 };
        for host in first..first + crowd {
            cluster.get(host % HOSTS, file);
        }
    }
    cluster.repeated_reads
}

#[test]
#[expect(clippy::print_stdout, reason = "the figures of the manual")]
fn the_rule_halves_the_repeated_reads_of_lru() {
    for has_churn in [false, true] {
        let [lru, rule] = [true, false].map(|is_lru| repeated_reads(is_lru, has_churn));
        println!(
            "hosts are replaced: {has_churn}; repeated reads: {lru} by LRU, {rule} by the rule"
        );
        assert!(2 * rule < lru);
    }
}

#[test]
fn files_that_are_used_once_do_not_push_out_the_daily_ones() {
    let (mut cluster, daily) = (Cluster::new(false), 1..CACHE_FILES / 2);
    for file in daily.clone() {
        cluster.get(1, file);
    }
    for day in 1..20 {
        for file in daily.clone() {
            cluster.now_ms += STEP_MS;
            cluster.get(0, day * CACHE_FILES + file);
            cluster.now_ms += STEP_MS;
            // The daily uses begin when the cache is full.
            let is_hit = day > 2 && cluster.get(0, file);
            assert!(is_hit || day < 7, "day {day}, file {file}");
        }
    }
}
