//! File and network options shared by `flash-crowd` and `growth`.

use std::time::Duration;

use dfnode_simulations::{Membership, Scenario, Zones};

use super::size;

/// More hosts than this are simulated with shortcuts unless the command line says otherwise.
const MANY: usize = 3_000;
/// A trunk rate that is never the bottleneck.
const UNLIMITED_MBIT: u64 = 1_000_000;
/// Default number of peers that each host knows with sampled membership.
const USUALLY_KNOWN: usize = 64;

#[derive(clap::Args)]
pub(super) struct ScenarioOptions {
    /// Size of the file, such as 200MB or 1GiB.
    #[arg(long, default_value = "200MB", value_parser = size::parse)]
    file: u64,
    /// The size of a compressed block between hosts, in percent of its plain size. The lower bound ignores it.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=100))]
    compressed_percent: u64,
    /// Link of each host, Mbit/s each way.
    #[arg(long, default_value_t = 200)]
    host_mbit: u64,
    /// Link of the source, Mbit/s.
    #[arg(long, default_value_t = 4000)]
    source_mbit: u64,
    /// Total throughput of all hosts in Mbit/s, as in a lab with shared processors. Unlimited by default. The lower
    /// bound ignores it.
    #[arg(long)]
    machine_mbit: Option<u64>,
    /// Delay between any two hosts, one way.
    #[arg(long, default_value = "250us", value_parser = humantime::parse_duration)]
    latency: Duration,
    /// Delay blocks too, and model TCP's handshakes and slow start. It matters from a few milliseconds of latency on.
    #[arg(long)]
    tcp: bool,
    /// The source's time to first byte.
    #[arg(long, default_value = "20ms", value_parser = humantime::parse_duration)]
    first_byte: Duration,
    /// Number of zones. The source is outside all of them.
    #[arg(long, default_value_t = 1)]
    zones: usize,
    /// Bandwidth of each zone's trunk, Mbit/s each way. Unlimited by default.
    #[arg(long)]
    trunk_mbit: Option<u64>,
    /// Delay between hosts of different zones, one way.
    #[arg(long, default_value = "1ms", value_parser = humantime::parse_duration)]
    zone_latency: Duration,
    /// Do not give the hosts zone labels.
    #[arg(long)]
    zone_blind: bool,
    /// Shortcuts for very large runs: each host knows the task's coordinators and this many others, and messages are
    /// not encoded. 0 for none; 64 by default above 3,000 hosts.
    #[arg(long)]
    sampled: Option<usize>,
    /// Concurrent uploads, and downloads, per host. Defaults to the production value.
    #[arg(long)]
    slots: Option<usize>,
}

impl ScenarioOptions {
    /// Builds a fault-free scenario in which all hosts start at once.
    pub(super) fn crowd(&self, nodes: usize, seed: u64) -> Scenario {
        let detection = Duration::from_secs(10);
        let usual = if nodes > MANY { USUALLY_KNOWN } else { 0 };
        let known = self.sampled.unwrap_or(usual);
        let membership = if known > 0 {
            Membership::Sampled { detection, known }
        } else {
            Membership::Told { detection }
        };
        let zones = (self.zones > 1).then(|| Zones {
            count: self.zones,
            trunk_bits_per_sec: self.trunk_mbit.unwrap_or(UNLIMITED_MBIT) * 1_000_000,
            latency: self.zone_latency,
            labelled: !self.zone_blind,
        });
        Scenario {
            zones,
            nodes,
            file_bytes: self.file,
            compressed_percent: self.compressed_percent,
            host_bits_per_sec: self.host_mbit * 1_000_000,
            source_bits_per_sec: self.source_mbit * 1_000_000,
            machine_bits_per_sec: self.machine_mbit.map(|mbit| mbit * 1_000_000),
            spread: Duration::ZERO,
            latency: self.latency,
            tcp: self.tcp,
            first_byte: self.first_byte,
            seed,
            slots: self.slots,
            membership,
            codec: known == 0,
            ..Scenario::default()
        }
    }
}
