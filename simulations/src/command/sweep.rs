//! `run` and `sweep`: run one catalogue case, or all of them over many seeds.

use std::io::IsTerminal as _;
use std::ops::Range;
use std::sync::Mutex;

use anyhow::Context as _;
use dfnode_simulations::{Case, Report, catalogue, run};

use super::{seed_range, table};

/// Run one scenario of the catalogue.
#[derive(clap::Args)]
pub(crate) struct RunCaseArgs {
    /// The scenario's name. Omit it to list all scenarios.
    name: Option<String>,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 7)]
    seed: u64,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    /// Print message counts and bytes by kind.
    #[arg(long)]
    traffic: bool,
    /// Print a log of coordinator messages and source reads.
    #[arg(long)]
    log: bool,
}

impl RunCaseArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let Some(name) = self.name else {
            for case in catalogue() {
                println!("{}", case.name);
            }
            return Ok(());
        };
        let mut case = catalogue()
            .into_iter()
            .find(|case| case.name == name)
            .with_context(|| format!("no scenario is called `{name}`"))?
            .with_seed(self.seed);
        case.scenario.log = self.log;
        let report = run(&case.scenario);
        if self.json {
            println!("{}", serde_json::to_string(&report)?);
        } else {
            table::print(&report);
        }
        if self.traffic {
            table::print_traffic(&report);
        }
        let problems = case.judge(&report);
        anyhow::ensure!(problems.is_empty(), "{name}: {}", problems.join("; "));
        Ok(())
    }
}

/// Run the catalogue over many seeds.
#[derive(clap::Args)]
pub(crate) struct SweepArgs {
    /// The seeds, such as 1..20 (both included).
    #[arg(long, default_value = "1..20", value_parser = seed_range::parse)]
    seeds: Range<u64>,
    /// Only scenarios whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// Only scenarios of at most this many hosts.
    #[arg(long, default_value_t = 100)]
    nodes: usize,
    /// Only scenarios whose file has at most this many gigabytes.
    #[arg(long, default_value_t = 2)]
    gigabytes: u64,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

struct Line {
    case: Case,
    report: Report,
    problems: Vec<String>,
}

impl SweepArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let cases: Vec<Case> = catalogue()
            .into_iter()
            .filter(|case| case.name.contains(&self.only) && case.scenario.nodes <= self.nodes)
            .filter(|case| case.scenario.file_bytes.div_ceil(1_000_000_000) <= self.gigabytes)
            .collect();
        let mut todo: Vec<Case> = Vec::new();
        for case in &cases {
            todo.extend(self.seeds.clone().map(|seed| case.clone().with_seed(seed)));
        }
        let runs = todo.len();
        todo.reverse();
        let (todo, done) = (Mutex::new(todo), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| {
                    while let Some(case) = next(&todo) {
                        let report = run(&case.scenario);
                        let problems = case.judge(&report);
                        let line = Line {
                            case,
                            report,
                            problems,
                        };
                        if let Ok(mut done) = done.lock() {
                            done.push(line);
                            if std::io::stderr().is_terminal() {
                                eprint!("\r{} of {runs} runs", done.len());
                            }
                        }
                    }
                });
            }
        });
        eprintln!("\r{runs} runs done");
        let done = done.into_inner().unwrap_or_default();
        for case in &cases {
            summarise(case.name, &done);
        }
        let bad = done.iter().filter(|line| !line.problems.is_empty()).count();
        anyhow::ensure!(bad == 0, "{bad} of {runs} runs failed");
        Ok(())
    }
}

fn next(todo: &Mutex<Vec<Case>>) -> Option<Case> {
    todo.lock().ok()?.pop()
}

/// Prints a case's summary, and each failure with its replay command.
fn summarise(name: &str, done: &[Line]) {
    let of_case: Vec<&Line> = done.iter().filter(|line| line.case.name == name).collect();
    let worst = |of: fn(&Report) -> f64| {
        of_case
            .iter()
            .map(|line| of(&line.report))
            .fold(f64::NAN, f64::max)
    };
    println!(
        "{name:<24} {:>3} runs  p99 ≤ {:.3}  max ≤ {:.3}  copies ≤ {:.4}  control ≤ {:.2} %",
        of_case.len(),
        worst(|report| report.p99),
        worst(|report| report.max),
        worst(|report| report.copies),
        worst(|report| report.control_percent),
    );
    for line in of_case.iter().filter(|line| !line.problems.is_empty()) {
        println!(
            "  FAILED {}\n    cargo run --release -p dfnode-simulations -- run {name} --seed {}",
            line.problems.join("; "),
            line.case.scenario.seed
        );
    }
}
