//! Simulation parameters.

use std::num::NonZeroU64;
use std::time::Duration;

/// How nodes learn of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    /// By the production gossip machine, packet by packet.
    Gossip,
    /// Every node knows all others from the start and learns of deaths after a fixed delay. A shortcut for large runs.
    Told {
        /// The failure detection delay.
        detection: Duration,
    },
    /// The shortcut for ten thousand nodes: each knows the task's first coordinators and a few random peers, and hears
    /// of deaths among these.
    Sampled {
        /// The failure detection delay.
        detection: Duration,
        /// How many others each node knows.
        known: usize,
    },
}

impl Membership {
    /// The fixed failure detection delay, or `None` with real gossip.
    pub(crate) const fn detection(self) -> Option<Duration> {
        match self {
            Self::Gossip => None,
            Self::Told { detection } | Self::Sampled { detection, .. } => Some(detection),
        }
    }
}

/// When a fault strikes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTrigger {
    /// This long after the first start.
    At(Duration),
    /// As soon as every block has left the source.
    Read,
    /// As soon as every block is on two live nodes.
    OnTwo,
}

/// An injected fault.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// A fraction of the hosts crashes at once.
    Crash {
        /// When, from the first start.
        at: Duration,
        /// The fraction of hosts affected.
        share: f64,
    },
    /// The task's acting coordinator crashes.
    CoordinatorDies {
        /// When, from the first start.
        at: Duration,
    },
    /// One node that is reading the source crashes.
    ReaderDies {
        /// When, from the first start.
        at: Duration,
    },
    /// The source stalls for one reader. The node stays alive and its requests stay open.
    ReaderCutOff {
        /// When, from the first start.
        at: Duration,
    },
    /// The source becomes unavailable.
    SourceGone {
        /// The trigger.
        when: FaultTrigger,
    },
    /// The source's content changes. Responses in progress still serve the old content.
    SourceChanges {
        /// When, from the first start.
        at: Duration,
    },
    /// A fraction of the hosts relays corrupted blocks.
    Liars {
        /// The fraction of hosts affected.
        share: f64,
    },
    /// A fraction of the hosts has slow links and is excluded from the percentiles.
    Slow {
        /// The fraction of hosts affected.
        share: f64,
        /// The factor applied to their rates.
        rate: f64,
    },
    /// The host with the head start has a slow link and is excluded from the percentiles.
    SlowFirst {
        /// The factor applied to its rates.
        rate: f64,
    },
    /// A fraction of the hosts and the rest initially do not know each other. Requires [`Membership::Told`].
    Split {
        /// The fraction of hosts affected.
        share: f64,
        /// When the split ends, from the first start.
        until: Duration,
    },
    /// A fraction of the hosts is partitioned from the rest, and transfers in flight are lost. Both sides reach the
    /// source. Not supported with [`Membership::Sampled`].
    Partition {
        /// The fraction of hosts affected.
        share: f64,
        /// When the partition begins, from the first start.
        at: Duration,
        /// When it heals, from the first start.
        until: Duration,
    },
}

/// The source's capabilities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceKind {
    /// Whether it supports range requests.
    pub ranges: bool,
    /// Whether it reports the length in advance.
    pub tells_length: bool,
    /// Whether it sends a strong validator.
    pub validator: bool,
}

impl Default for SourceKind {
    fn default() -> Self {
        Self {
            ranges: true,
            tells_length: true,
            validator: true,
        }
    }
}

/// The zones and the trunks between them.
///
/// The source is outside all zones, so source reads also cross the reader's trunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Zones {
    /// Number of zones. Hosts are assigned round-robin.
    pub count: usize,
    /// Bits per second across each zone's border, each way.
    pub trunk_bits_per_sec: u64,
    /// One-way latency between hosts of different zones.
    pub latency: Duration,
    /// Whether members advertise their zone. Without labels, nodes cannot prefer their own zone.
    pub labelled: bool,
}

/// A flash crowd: every host wants one file from one source.
#[derive(Debug, Clone)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an option of its own"
)]
pub struct Scenario {
    /// Number of hosts.
    pub nodes: usize,
    /// Bytes of the file.
    pub file_bytes: u64,
    /// The size of a block between hosts, in percent of its plain size. The source and the bound use plain bytes.
    pub compressed_percent: u64,
    /// Bits per second of each host, each way.
    pub host_bits_per_sec: u64,
    /// The rate limit of every host in bytes per second, each way.
    pub total_limit: Option<NonZeroU64>,
    /// Bits per second of the source.
    pub source_bits_per_sec: u64,
    /// Total bits per second of all hosts and the source, if they share one machine's processors.
    pub machine_bits_per_sec: Option<u64>,
    /// The source's capabilities.
    pub source: SourceKind,
    /// The zones, if there is more than one.
    pub zones: Option<Zones>,
    /// Starts are spread evenly at random over this time.
    pub spread: Duration,
    /// If not zero, one host starts alone, and the others' starts are spread after this time.
    pub head_start: Duration,
    /// One-way latency.
    pub latency: Duration,
    /// Whether blocks pay for TCP's handshakes and slow start, and for the latency. Otherwise only messages are delayed.
    pub tcp: bool,
    /// The source's time to first byte.
    pub first_byte: Duration,
    /// The random seed.
    pub seed: u64,
    /// Concurrent uploads, and downloads, per host. `None` uses the production default.
    pub slots: Option<usize>,
    /// Fraction of gossip packets that are lost.
    pub gossip_loss: f64,
    /// Whether messages are encoded and decoded. Otherwise only their lengths are computed.
    pub codec: bool,
    /// Whether to log coordinator messages and source reads.
    pub log: bool,
    /// Whether to take a few hundred samples of the block distribution for the heat map.
    pub samples: bool,
    /// How nodes learn of each other.
    pub membership: Membership,
    /// The faults to inject.
    pub faults: Vec<Fault>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            nodes: 8,
            file_bytes: 100_000_000,
            compressed_percent: 100,
            host_bits_per_sec: 100_000_000,
            total_limit: None,
            source_bits_per_sec: 100_000_000,
            machine_bits_per_sec: None,
            source: SourceKind::default(),
            zones: None,
            spread: Duration::from_millis(10),
            head_start: Duration::ZERO,
            latency: Duration::from_micros(250),
            tcp: false,
            first_byte: Duration::from_millis(20),
            seed: 1,
            slots: None,
            gossip_loss: 0.0,
            codec: true,
            log: false,
            samples: false,
            membership: Membership::Gossip,
            faults: Vec::new(),
        }
    }
}

/// The minimum limit on a run's virtual time.
const LEAST_LIMIT: Duration = Duration::from_mins(10);
/// The time limit as a multiple of the bound: twice what a host with a tenth of the bandwidth needs.
const LIMIT_IN_BOUNDS: f64 = 20.0;

impl Scenario {
    /// The run's time limit, from the first start.
    pub(crate) fn limit(&self) -> Duration {
        LEAST_LIMIT.max(Duration::from_secs_f64(LIMIT_IN_BOUNDS * self.bound_secs()))
    }

    /// The lower bound on the time to serve all hosts, in seconds.
    ///
    /// max{F/us, F/d, N·F/(us + Σu), F/t}: the source must send each byte once, each host must receive all of it, all
    /// uplinks together must carry N copies, and one copy must cross the border into each zone.
    pub fn bound_secs(&self) -> f64 {
        let limit = self.total_limit.map_or(u64::MAX, |rate| rate.get() * 8);
        #[expect(clippy::cast_precision_loss, reason = "sizes and rates far below 2^53")]
        let (file, nodes, host, source) = (
            self.file_bytes as f64 * 8.0,
            self.nodes as f64,
            self.host_bits_per_sec.min(limit) as f64,
            self.source_bits_per_sec as f64,
        );
        #[expect(clippy::cast_precision_loss, reason = "rates far below 2^53")]
        let trunk = self
            .zones
            .map_or(f64::INFINITY, |zones| zones.trunk_bits_per_sec as f64);
        (file / source)
            .max(file / host)
            .max(nodes * file / (source + nodes * host))
            .max(file / trunk)
    }
}
