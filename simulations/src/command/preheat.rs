//! `preheat`: measures what a pull loses beside a preheat.

use dfnode_simulations::{PullDuringPreheat, run_preheat};

use super::size;

/// Every host pulls a file, alone or beside a preheat.
#[derive(clap::Args)]
pub(crate) struct PreheatArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..))]
    nodes: u16,
    /// Number of preheated files; 0 measures the pull alone.
    #[arg(long, default_value_t = 100)]
    files: usize,
    /// The size of each.
    #[arg(long, default_value = "500kB", value_parser = size::parse)]
    file: u64,
    /// The size of the pulled file; 0 measures the preheat alone.
    #[arg(long, default_value = "100MB", value_parser = size::parse)]
    pull: u64,
    /// Treat the preheat like any other download.
    #[arg(long)]
    no_priorities: bool,
    /// Stop when all hosts have pulled.
    #[arg(long)]
    until_pulled: bool,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl PreheatArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let report = run_preheat(&PullDuringPreheat {
            nodes: self.nodes.into(),
            files: self.files,
            file_bytes: self.file,
            pull_bytes: (self.pull > 0).then_some(self.pull),
            has_priorities: !self.no_priorities,
            all_read: false,
            awaits_preheat: !self.until_pulled,
            seed: self.seed,
        });
        anyhow::ensure!(report.violations.is_empty(), report.violations.join("; "));
        if self.pull > 0 {
            println!(
                "pull: p99 {:.3} s; the preheat had {:.1} % of the links, and was {:.0} % done at the end",
                report.pull_p99_s,
                report.preheat_share * 100.0,
                report.preheat_progress * 100.0
            );
        }
        if let Some(seconds) = report.preheat_s {
            println!("preheat: {seconds:.3} s; {:.3} copies", report.copies);
        }
        Ok(())
    }
}
