//! `record`: measures how the cluster's record spreads.

use dfnode_simulations::run_record;

/// Measure how fast a change of the cluster's record reaches all hosts, and what the record costs at rest.
#[derive(clap::Args)]
pub(crate) struct ClusterRecordArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(4..))]
    nodes: u16,
    /// Number of entries in the record.
    #[arg(long, default_value_t = 1000)]
    entries: usize,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl ClusterRecordArgs {
    pub(crate) fn run(&self) {
        println!("{}", run_record(self.nodes.into(), self.entries, self.seed));
    }
}
