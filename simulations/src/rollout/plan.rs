//! Parameters and results of a rollout.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Zone;

use super::{ZoneLayout, ratio};

/// All hosts download the same files.
#[derive(Debug, Clone)]
pub struct RolloutParams {
    /// Number of hosts.
    pub hosts: usize,
    /// The rate of each host's link, in both directions.
    pub host_mbit: u64,
    /// The rate of the source's link.
    pub source_mbit: u64,
    /// The zones, if there are several.
    pub sites: Option<ZoneLayout>,
    /// The processors of each host.
    pub processors: u64,
    /// The source's time to first byte.
    pub first_byte: Duration,
    /// Whether all hosts have links to each other from the start, as after an earlier rollout.
    pub is_linked: bool,
    /// Without queues, a message takes only the latency, and the blocks of a lane share it equally.
    pub has_queues: bool,
    /// The callers that each host has.
    pub works: Vec<Workload>,
    /// The processors and links that are slower than usual.
    pub slowdown: Option<Slowdown>,
    /// How and when the coordinator of the first file stops for good. Its own downloads do not count.
    pub stop: Option<(StopKind, Duration)>,
    /// A run that takes longer is stuck.
    pub time_limit: Duration,
    /// A run with more messages is a storm.
    pub message_limit: u64,
    /// The random seed.
    pub seed: u64,
}

impl RolloutParams {
    /// A rollout without faults, on links of 100 Mbit/s.
    pub const fn new(hosts: usize, works: Vec<Workload>, seed: u64) -> Self {
        Self {
            hosts,
            host_mbit: 100,
            source_mbit: 100,
            sites: None,
            processors: 1,
            first_byte: Duration::from_millis(20),
            is_linked: false,
            has_queues: true,
            works,
            slowdown: None,
            stop: None,
            time_limit: Duration::from_mins(10),
            message_limit: 5_000_000,
            seed,
        }
    }
}

impl RolloutParams {
    /// The bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.works.iter().map(Workload::bytes).sum()
    }

    /// The time that the slowest of a host's link, its trunk and the source's link needs for all files. No host can end
    /// sooner.
    pub fn bound(&self) -> Duration {
        let trunk = self.sites.map_or(u64::MAX, |it| it.down_mbit);
        Duration::from_micros(self.bytes() * 8 / self.host_mbit.min(self.source_mbit).min(trunk))
    }

    /// The bytes that entered the busiest zone in a run, divided by those of all files.
    pub fn copies_into_zone(&self, run: &RolloutReport) -> f64 {
        let most = run.into_zones.iter().copied().max();
        ratio(most.unwrap_or(0), self.bytes())
    }

    pub(super) fn zone_of(&self, host: usize) -> Zone {
        self.sites.map_or_default(|it| it.label(host))
    }
}

impl fmt::Display for RolloutParams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let linked = if self.is_linked { " linked" } else { "" };
        write!(f, "{}{linked} hosts", self.hosts)?;
        write!(
            f,
            " at {} Mbit/s, source {}",
            self.host_mbit, self.source_mbit
        )?;
        if let Some(sites) = &self.sites {
            let (count, down, up) = (sites.count, sites.down_mbit, sites.up_mbit);
            write!(f, "; {count} zones, {down} down and {up} up")?;
        }
        for work in &self.works {
            let kind = if work.is_by_digest { "layers" } else { "files" };
            let (count, kilobytes) = (work.lengths.len(), work.bytes() / 1000);
            write!(
                f,
                "; {kilobytes} kB in {count} {kind}, {} at once",
                work.at_once.min(count)
            )?;
        }
        if let Some(slow) = &self.slowdown {
            write!(
                f,
                "; {} slow: processors ×{}, links ×{}",
                slow.hosts, slow.processors, slow.links
            )?;
            if let Some(until) = slow.until {
                write!(f, ", from {:.1?} to {until:.1?}", slow.from)?;
            }
        }
        Ok(())
    }
}

/// The files that one caller downloads, in order.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Workload {
    pub(crate) lengths: Vec<u64>,
    pub(crate) at_once: usize,
    /// The first host begins at the start of this range, and the others at random times within it.
    pub(crate) begins: Range<Duration>,
    pub(crate) is_by_digest: bool,
    pub(crate) is_background: bool,
    /// Whether every host may read the source, or only the first.
    pub(crate) all_read: bool,
    /// Whether the run lasts until every host has these files.
    pub(crate) is_awaited: bool,
    /// The hosts that take turns, each with the time at which it begins. If there are none, all hosts download.
    pub(crate) turns: Vec<(usize, Duration)>,
}

impl Workload {
    /// Files of `length` bytes each, named by their URLs.
    pub fn files(count: usize, length: u64, at_once: usize) -> Self {
        Self {
            lengths: vec![length; count],
            at_once,
            begins: Duration::ZERO..Duration::from_millis(50),
            is_by_digest: false,
            is_background: false,
            all_read: true,
            is_awaited: true,
            turns: Vec::new(),
        }
    }

    /// Layers of about `bytes` in all, named by their digests. As in real images, most are small.
    pub fn layers(count: usize, bytes: u64, at_once: usize) -> Self {
        let weight = |layer| (0..7 * layer % 30).fold(1_000_000_u64, |it, _| it * 72 / 100);
        let all: u64 = (0..count).map(weight).sum();
        let length = |layer| (bytes * weight(layer)).div_ceil(all);
        Self {
            lengths: (0..count).map(length).collect(),
            is_by_digest: true,
            ..Self::files(0, 0, at_once)
        }
    }

    /// The same files for only these hosts, each from its own time.
    #[must_use]
    pub fn by_turns(self, turns: &[(usize, Duration)]) -> Self {
        let turns = turns.to_vec();
        Self { turns, ..self }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.lengths.iter().sum()
    }
}

/// Some hosts are slower for a time. The source keeps its speed.
#[derive(Debug, Clone)]
pub struct Slowdown {
    /// The number of slow hosts.
    pub hosts: usize,
    /// How many times slower their processors are.
    pub processors: u32,
    /// How many times slower their links are.
    pub links: u32,
    /// When they become slow.
    pub from: Duration,
    /// When they recover, if ever.
    pub until: Option<Duration>,
}

/// How a process stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopKind {
    /// Its kernel refuses connections.
    Killed,
    /// Its kernel still accepts connections.
    Frozen,
}

/// Why a rollout ended before every host had its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AbortReason {
    /// It reached its time limit, or nothing was left to happen.
    Stuck,
    /// It reached its limit on messages.
    Storm,
    /// A download failed, or a host broke the protocol.
    Failed(String),
}

impl fmt::Display for AbortReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stuck => "some downloads never end",
            Self::Storm => "a storm of messages ends the run",
            Self::Failed(what) => what,
        })
    }
}

/// A number of messages or reads, and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// How many there were.
    pub count: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The results of a [`RolloutParams`]. Counts are sums over all hosts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RolloutReport {
    /// When the run ended.
    pub time: Duration,
    /// The bytes that the source sent, divided by those of all files.
    pub copies: f64,
    /// The number of messages that the trackers sent.
    pub messages: u64,
    /// Those messages by kind.
    pub kinds: BTreeMap<&'static str, Tally>,
    /// The source reads by cause.
    pub reads: BTreeMap<&'static str, Tally>,
    /// Other things that happened, such as handshakes and dropped packets.
    pub incidents: BTreeMap<&'static str, Tally>,
    /// The number of links that each host has opened or accepted, fewest first.
    pub links: Vec<usize>,
    /// The bytes that each host has received, with headers and handshakes, fewest first.
    pub received: Vec<u64>,
    /// The bytes that have entered each zone, with headers and handshakes.
    pub into_zones: Vec<u64>,
    /// Why the run ended early, if it did.
    pub abort: Option<AbortReason>,
    pub(crate) works: Vec<WorkloadReport>,
}

impl RolloutReport {
    /// When each host had all files of the first work, earliest first.
    pub fn ends(&self) -> &[Duration] {
        self.ends_of(0)
    }

    /// The same for any work.
    pub fn ends_of(&self, work: usize) -> &[Duration] {
        self.works.get(work).map_or(&[], |work| &work.ends)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct WorkloadReport {
    /// When each host had all files, earliest first.
    pub(crate) ends: Vec<Duration>,
    /// The time in µs, the host and the length of each block that was stored.
    pub(super) stored: Vec<(u64, usize, u64)>,
}

impl WorkloadReport {
    /// The bytes that each of the hosts had at `time`.
    pub(crate) fn bytes_at(&self, hosts: usize, time: Duration) -> Vec<u64> {
        let mut held = vec![0; hosts];
        for &(at, host, bytes) in &self.stored {
            if Duration::from_micros(at) <= time {
                held[host] += bytes;
            }
        }
        held
    }
}
