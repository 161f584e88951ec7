//! `overload`: runs the checker for overload over many seeds, or shows one of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, mpsc};

use dfnode_simulations::{CheckedFigure, Overload};

use super::{rollout, seed_range};

/// Check that slow processors and links cost a rollout only time.
#[derive(clap::Args)]
pub(crate) struct OverloadArgs {
    /// The seeds, such as 1..20 (both included).
    #[arg(long, default_value = "1..1000", value_parser = seed_range::parse)]
    seeds: Range<u64>,
    /// Show both runs of this seed in detail.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

impl OverloadArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        if let Some(seed) = self.seed {
            return rollout::compare(&Overload::of_seed(seed));
        }
        let (seeds, mut summary) = (Mutex::new(self.seeds), Summary::default());
        let next = || seeds.lock().ok()?.next();
        let (sender, results) = mpsc::sync_channel(self.jobs);
        std::thread::scope(|scope| {
            for sender in vec![sender; self.jobs.max(1)] {
                scope.spawn(move || {
                    while let Some(seed) = next() {
                        let _ = sender.send((seed, Overload::of_seed(seed)));
                    }
                });
            }
            for (seed, overload) in results {
                summary.add(seed, &overload);
            }
        });
        summary.finish()
    }
}

#[derive(Default)]
struct Summary {
    seeds: usize,
    failed: usize,
    aborts: BTreeMap<String, usize>,
    /// Each value, with its seed.
    values: BTreeMap<CheckedFigure, Vec<(f64, u64)>>,
}

impl Summary {
    fn add(&mut self, seed: u64, overload: &Overload) {
        self.seeds += 1;
        let violations = overload.violations();
        if !violations.is_empty() {
            self.failed += 1;
            println!("seed {seed}: {} ({})", violations.join(", "), overload.plan);
        }
        for abort in overload.usual.abort.iter().chain(&overload.slow.abort) {
            *self.aborts.entry(abort.to_string()).or_default() += 1;
        }
        for (measure, value) in overload.measures() {
            self.values.entry(measure).or_default().push((value, seed));
        }
    }

    fn finish(self) -> anyhow::Result<()> {
        println!("              limit  seeds  above  median   worst  its seed");
        for (measure, mut values) in self.values {
            values.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
            let (limit, count) = (measure.limit(), values.len());
            let above = values.iter().filter(|(value, _)| *value > limit).count();
            let ((median, _), (worst, seed)) = (values[count / 2], values[count - 1]);
            println!(
                "{measure:<12} {limit:>6.2} {count:>6} {above:>6} {median:>7.2} {worst:>7.2} {seed:>9}"
            );
        }
        for (abort, count) in self.aborts {
            println!("{abort}: {count}");
        }
        let Self { failed, seeds, .. } = self;
        anyhow::ensure!(
            failed == 0,
            "{failed} of {seeds} seeds failed; `overload --seed N` shows one"
        );
        Ok(())
    }
}
