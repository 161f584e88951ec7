//! `view`: measures the overview of a large cluster.

use dfnode_simulations::run_view;

/// Measure what the overview of the whole cluster costs the node that asks for it.
#[derive(clap::Args)]
pub(crate) struct OverviewArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..))]
    nodes: u16,
    /// Number of hosts that answer nothing, though gossip takes them for alive.
    #[arg(long, default_value_t = 0)]
    stopped: u16,
    /// Number of hosts that refuse the question.
    #[arg(long, default_value_t = 0)]
    too_old: u16,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl OverviewArgs {
    pub(crate) fn run(&self) {
        let [nodes, stopped, too_old] = [self.nodes, self.stopped, self.too_old].map(usize::from);
        println!("{}", run_view(nodes, stopped, too_old, self.seed));
    }
}
