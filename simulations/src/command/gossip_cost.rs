//! `events`: measures what gossip events cost a member of a busy cluster.

use clap::value_parser;
use dfnode_simulations::run_busy;

/// Every download is of a different file, and has one host.
#[derive(clap::Args)]
pub(crate) struct GossipCostArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(2..))]
    nodes: u16,
    /// The downloads that the cluster starts in a second.
    #[arg(long, default_value_t = 100)]
    per_second: u16,
    /// For how long it does so.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(2..))]
    seconds: u16,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl GossipCostArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let (per_second, seconds) = (self.per_second.into(), self.seconds.into());
        let report = run_busy(self.nodes.into(), per_second, seconds, self.seed);
        println!(
            "{} events add {} B/s to a member's {} B/s of gossip, and {} B/s in the second half",
            report.events, report.event_rate, report.resting_rate, report.later_rate
        );
        anyhow::ensure!(report.violations.is_empty(), report.violations.join("\n"));
        Ok(())
    }
}
