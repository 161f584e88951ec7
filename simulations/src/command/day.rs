//! `day`: simulates a day of a cluster and checks for leaks.

use std::time::Duration;

use dfnode_simulations::{DayParams, DayReport, Snapshot, run_day};

use super::progress::Line;

/// Simulate a day of tasks, churn and evictions, then check that all state returns to its baseline.
#[derive(clap::Args)]
pub(crate) struct DayArgs {
    /// Approximate number of live nodes.
    #[arg(long, default_value_t = 300)]
    nodes: usize,
    /// Hours in which tasks start and nodes come and go.
    #[arg(long, default_value_t = 24.0)]
    hours: f64,
    /// Number of distinct tasks.
    #[arg(long, default_value_t = 1000)]
    tasks: u64,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long a node stays, on average.
    #[arg(long, default_value = "6h", value_parser = humantime::parse_duration)]
    stay: Duration,
    /// How long a cache keeps unused tasks.
    #[arg(long, default_value = "2h", value_parser = humantime::parse_duration)]
    cache_ttl: Duration,
    /// How long gossip remembers dead members and tombstones. The final idle period is longer than this.
    #[arg(long, default_value = "24h", value_parser = humantime::parse_duration)]
    remember: Duration,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

impl DayArgs {
    pub(crate) fn run(self, heap: fn() -> usize) -> anyhow::Result<()> {
        let day = DayParams {
            nodes: self.nodes,
            length: Duration::try_from_secs_f64(self.hours * 3600.0)?,
            tasks: self.tasks,
            seed: self.seed,
            stay: self.stay,
            cache_ttl: self.cache_ttl,
            remember: self.remember,
            ..DayParams::default()
        };
        let report = {
            let mut line = Line::of(String::new());
            run_day(&day, heap, &mut |progress| line.show(progress))
        };
        if self.json {
            println!("{}", serde_json::to_string(&report)?);
        } else {
            print(&report)?;
        }
        anyhow::ensure!(
            report.violations.is_empty(),
            "seed {}: {:#?}\nreplay: {}",
            self.seed,
            report.violations,
            self.replay()
        );
        Ok(())
    }

    fn replay(&self) -> String {
        format!(
            "cargo run --release -p dfnode-simulations -- day --nodes {} --hours {} --tasks {} --seed {} --stay {} \
             --cache-ttl {} --remember {}",
            self.nodes,
            self.hours,
            self.tasks,
            self.seed,
            humantime::format_duration(self.stay),
            humantime::format_duration(self.cache_ttl),
            humantime::format_duration(self.remember)
        )
    }
}

/// Returns a snapshot's counters by name.
fn figures(snapshot: &Snapshot) -> anyhow::Result<Vec<(String, u64)>> {
    let object = serde_json::to_value(snapshot)?;
    let fields = object.as_object().into_iter().flatten();
    Ok(fields
        .map(|(name, value)| (name.clone(), value.as_u64().unwrap_or(0)))
        .collect())
}

fn print(report: &DayReport) -> anyhow::Result<()> {
    println!(
        "{:>14} {:>12} {:>12} {:>12}",
        "all nodes", "start", "evening", "end"
    );
    let columns = [&report.start, &report.evening, &report.end].map(figures);
    let [start, evening, end] = columns;
    for ((name, start), ((_, evening), (_, end))) in
        start?.into_iter().zip(evening?.into_iter().zip(end?))
    {
        println!("{name:>14} {start:>12} {evening:>12} {end:>12}");
    }
    println!(
        "{} requests: {} completed (the slowest in {:.2} s), {} failed, {} were cancelled, {} died with their node",
        report.wishes, report.got, report.slowest_s, report.failed, report.cancelled, report.died
    );
    println!(
        "{} crashes, {} graceful leaves, {} returns, {} newcomers, {} evictions",
        report.crashes, report.farewells, report.returns, report.newcomers, report.evictions
    );
    println!(
        "{:.3} copies a round, {:.3} at most; {} outputs at once, {} updates queued and {} slots at most in one node",
        report.copies,
        report.most_copies,
        report.longest_burst,
        report.most_waiting,
        report.most_slots
    );
    println!("{} events, trace {}", report.events, report.trace_hash);
    Ok(())
}
