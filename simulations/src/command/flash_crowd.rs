//! `flash-crowd`: runs one scenario defined on the command line.

use std::path::PathBuf;
use std::time::Duration;

use dfnode_simulations::{
    CrowdRun, Fault, FaultTrigger, Membership, Scenario, SourceKind, run_with_progress,
};

use super::progress::Line;
use super::shared_options::ScenarioOptions;
use super::table;

/// Every host wants one file from one source at the same time.
#[derive(clap::Args)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a flag of the command line"
)]
pub(crate) struct FlashCrowdArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 200)]
    nodes: usize,
    #[command(flatten)]
    setting: ScenarioOptions,
    /// Starts are spread over this time.
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
    spread: Duration,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 7)]
    seed: u64,
    /// Discover members through the production gossip protocol instead of starting with full membership.
    #[arg(long)]
    gossip: bool,
    /// Fraction of hosts that crash.
    #[arg(long, default_value_t = 0.0)]
    crash: f64,
    /// Time of the crash, from the start.
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration)]
    crash_at: Duration,
    /// The source vanishes after this time.
    #[arg(long, value_parser = humantime::parse_duration)]
    source_gone: Option<Duration>,
    /// The coordinator dies after this time.
    #[arg(long, value_parser = humantime::parse_duration)]
    coordinator_dies: Vec<Duration>,
    /// A reader of the source dies after this time.
    #[arg(long, value_parser = humantime::parse_duration)]
    reader_dies: Vec<Duration>,
    /// The source has new content after this time.
    #[arg(long, value_parser = humantime::parse_duration)]
    changes: Vec<Duration>,
    /// Fraction of hosts that initially do not know the rest.
    #[arg(long, default_value_t = 0.0)]
    split: f64,
    /// Duration of the split.
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration)]
    split_for: Duration,
    /// Fraction of hosts that are partitioned from the rest.
    #[arg(long, default_value_t = 0.0)]
    partition: f64,
    /// Time at which the partition begins.
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration)]
    partition_at: Duration,
    /// Time at which the partition heals.
    #[arg(long, default_value = "5s", value_parser = humantime::parse_duration)]
    partition_until: Duration,
    /// The source does not support range requests.
    #[arg(long)]
    no_ranges: bool,
    /// The source does not report the length in advance.
    #[arg(long)]
    no_length: bool,
    /// The source sends no validator.
    #[arg(long)]
    no_validator: bool,
    /// Fraction of hosts that corrupt the blocks they relay.
    #[arg(long, default_value_t = 0.0)]
    liars: f64,
    /// Fraction of hosts with a tenth of the bandwidth.
    #[arg(long, default_value_t = 0.0)]
    slow: f64,
    /// Fraction of gossip packets that are lost.
    #[arg(long, default_value_t = 0.0)]
    gossip_loss: f64,
    /// Print message counts and bytes by kind.
    #[arg(long)]
    traffic: bool,
    /// Print a log of coordinator messages and source reads.
    #[arg(long)]
    log: bool,
    /// Write SVG and PNG plots of finish times and block distribution to this directory.
    #[arg(long, value_parser = super::plot_option::parse)]
    plot: Option<PathBuf>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

impl FlashCrowdArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let scenario = self.scenario();
        let report = {
            let mut line = Line::of(String::new());
            run_with_progress(&scenario, &mut |progress| line.show(progress))
        };
        let crowd = CrowdRun { scenario, report };
        if self.json {
            println!("{}", serde_json::to_string(&crowd.report)?);
        } else {
            table::print(&crowd.report);
        }
        if self.traffic {
            table::print_traffic(&crowd.report);
        }
        #[cfg(feature = "plots")]
        if let Some(dir) = &self.plot {
            dfnode_simulations::plot_crowd(&crowd, dir)?;
        }
        Ok(())
    }

    fn faults(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        if self.crash > 0.0 {
            faults.push(Fault::Crash {
                at: self.crash_at,
                share: self.crash,
            });
        }
        faults.extend(self.source_gone.map(|at| Fault::SourceGone {
            when: FaultTrigger::At(at),
        }));
        if self.liars > 0.0 {
            faults.push(Fault::Liars { share: self.liars });
        }
        if self.slow > 0.0 {
            faults.push(Fault::Slow {
                share: self.slow,
                rate: 0.1,
            });
        }
        let each = |moments: &[Duration], fault: fn(Duration) -> Fault| -> Vec<Fault> {
            moments.iter().map(|at| fault(*at)).collect()
        };
        faults.extend(each(&self.coordinator_dies, |at| Fault::CoordinatorDies {
            at,
        }));
        faults.extend(each(&self.reader_dies, |at| Fault::ReaderDies { at }));
        faults.extend(each(&self.changes, |at| Fault::SourceChanges { at }));
        if self.split > 0.0 {
            faults.push(Fault::Split {
                share: self.split,
                until: self.split_for,
            });
        }
        if self.partition > 0.0 {
            faults.push(Fault::Partition {
                share: self.partition,
                at: self.partition_at,
                until: self.partition_until,
            });
        }
        faults
    }

    fn scenario(&self) -> Scenario {
        let crowd = self.setting.crowd(self.nodes, self.seed);
        // `--gossip` overrides sampled membership, but messages may still skip encoding.
        let membership = if self.gossip {
            Membership::Gossip
        } else {
            crowd.membership
        };
        Scenario {
            source: SourceKind {
                ranges: !self.no_ranges,
                tells_length: !self.no_length,
                validator: !self.no_validator,
            },
            spread: self.spread,
            membership,
            gossip_loss: self.gossip_loss,
            log: self.log,
            samples: self.plot.is_some(),
            faults: self.faults(),
            ..crowd
        }
    }
}
