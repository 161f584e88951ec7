//! `growth`: runs flash crowds of increasing size.

use std::ops::Range;
use std::path::PathBuf;

use dfnode_simulations::{CrowdRun, Report, check_invariants, run_with_progress};
use serde::Serialize;

use super::progress::Line;
use super::seed_range;
use super::shared_options::ScenarioOptions;

/// Measure how time, source load and control traffic scale with the size of a flash crowd.
#[derive(clap::Args)]
pub(crate) struct GrowthArgs {
    /// Number of hosts in each crowd.
    #[arg(long, value_delimiter = ',', default_value = "10,30,100,300,1000")]
    nodes: Vec<usize>,
    #[command(flatten)]
    setting: ScenarioOptions,
    /// Inclusive range of seeds, such as 1..3. Every size runs once per seed.
    #[arg(long, default_value = "1..3", value_parser = seed_range::parse)]
    seeds: Range<u64>,
    /// Write SVG and PNG plots to this directory: time, copies, control traffic and the largest crowd's finish times.
    #[arg(long, value_parser = super::plot_option::parse)]
    plot: Option<PathBuf>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

/// The JSON output.
#[derive(Serialize)]
struct Table<'a> {
    runs: Vec<Row<'a>>,
}

#[derive(Serialize)]
struct Row<'a> {
    nodes: usize,
    seed: u64,
    #[serde(flatten)]
    report: &'a Report,
}

impl GrowthArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let crowds = self.crowds();
        if self.json {
            let runs = crowds.iter().map(|crowd| Row {
                nodes: crowd.scenario.nodes,
                seed: crowd.scenario.seed,
                report: &crowd.report,
            });
            let table = Table {
                runs: runs.collect(),
            };
            println!("{}", serde_json::to_string(&table)?);
        } else {
            print(&crowds);
        }
        #[cfg(feature = "plots")]
        if let Some(dir) = &self.plot {
            dfnode_simulations::plot_growth(&crowds, dir)?;
        }
        judge(&crowds)
    }

    fn crowds(&self) -> Vec<CrowdRun> {
        let mut sizes = self.nodes.clone();
        sizes.sort_unstable();
        sizes.dedup();
        let mut crowds = Vec::new();
        for nodes in sizes {
            for seed in self.seeds.clone() {
                let scenario = self.setting.crowd(nodes, seed);
                let name = format!("N = {nodes}, seed {seed}");
                eprintln!("{name} …");
                let mut line = Line::of(format!("{name}: "));
                let report = run_with_progress(&scenario, &mut |progress| line.show(progress));
                crowds.push(CrowdRun { scenario, report });
            }
        }
        crowds
    }
}

fn print(crowds: &[CrowdRun]) {
    println!(
        "{:>8} {:>6} {:>10} {:>8} {:>8} {:>8} {:>14} {:>8}",
        "N", "seed", "bound", "p50", "p99", "copies", "control/node", "of file"
    );
    for CrowdRun { scenario, report } in crowds {
        println!(
            "{:>8} {:>6} {:>8.3} s {:>8.4} {:>8.4} {:>8.4} {:>12} B {:>6.3} %",
            scenario.nodes,
            scenario.seed,
            report.bound_s,
            report.p50,
            report.p99,
            report.copies,
            report.control_bytes_per_node,
            report.control_percent
        );
    }
}

/// Fails if any run broke an invariant or did not finish, because its results would be meaningless.
fn judge(crowds: &[CrowdRun]) -> anyhow::Result<()> {
    for CrowdRun { scenario, report } in crowds {
        let (nodes, seed) = (scenario.nodes, scenario.seed);
        let problems = check_invariants(scenario, report);
        anyhow::ensure!(
            problems.is_empty(),
            "N = {nodes}, seed {seed}: {}",
            problems.join("; ")
        );
        anyhow::ensure!(
            report.finished == report.survivors,
            "N = {nodes}, seed {seed}: {} of {} finish",
            report.finished,
            report.survivors
        );
    }
    Ok(())
}
