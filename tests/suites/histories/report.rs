//! Counts the events and verdicts of a run, and describes its violations.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::ops::Range;
use std::time::Duration;

use crate::timeline::{Absence, Outcome, calm_time, delays};

/// How long before a file's first event an absence can still affect it.
const AFTERMATH: Duration = Duration::from_secs(20);
/// The number of histories that are kept for each kind of violation.
const MAX_EXAMPLES: usize = 20;

#[derive(Default)]
pub(crate) struct Report {
    counts: BTreeMap<String, usize>,
    /// Descriptions of the first violations, by kind.
    pub(crate) violations: BTreeMap<String, Vec<String>>,
    calm_percent: u128,
    seed: u64,
    absences: Vec<Absence>,
}

impl Report {
    /// Begins the report on a run that took `time`.
    pub(crate) fn new(seed: u64, absences: Vec<Absence>, time: Duration) -> Self {
        let mut report = Self::default();
        for absence in &absences {
            report.add(format!("node: {:?}", absence.cause));
        }
        let calm = calm_time(&delays(&absences), Duration::ZERO..time);
        Self {
            calm_percent: 100 * calm.as_millis() / time.as_millis(),
            seed,
            absences,
            ..report
        }
    }

    /// The absences that can have affected downloads at these times.
    pub(crate) fn absences_near(
        &self,
        downloads: impl Iterator<Item = Range<Duration>>,
    ) -> Vec<Absence> {
        let all = downloads.reduce(|all, one| all.start.min(one.start)..all.end.max(one.end));
        let Range { start, end } = all.unwrap();
        let is_near =
            |one: &&Absence| one.during.start <= end && start <= one.during.end + AFTERMATH;
        self.absences.iter().filter(is_near).cloned().collect()
    }

    pub(crate) fn count(&self, what: &str) -> usize {
        self.counts.get(what).copied().unwrap_or_default()
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("{:7} % of the time was calm\n", self.calm_percent);
        for (what, count) in &self.counts {
            writeln!(text, "{count:7} {what}").unwrap();
        }
        text
    }

    pub(crate) fn add(&mut self, what: impl Into<String>) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    /// Counts a download of the story `file`, and keeps its history if it is among the first violations.
    pub(crate) fn add_verdict(
        &mut self,
        file: u64,
        came: Duration,
        outcome: &Outcome,
        verdict: Result<impl Debug, impl Debug>,
        describe: impl FnOnce() -> String,
    ) {
        self.add(match outcome {
            Outcome::Done => "outcome: done",
            Outcome::Cancelled => "outcome: cancelled",
            Outcome::Failed(_) | Outcome::Hung => "outcome: failed",
        });
        let kind = match verdict {
            Err(violation) => format!("{violation:?}"),
            Ok(allowed) => return self.add(format!("allowed: {allowed:?}")),
        };
        self.add(format!("VIOLATION: {kind}"));
        let examples = self.violations.entry(kind.clone()).or_default();
        if examples.len() < MAX_EXAMPLES {
            let (seed, came, history) = (self.seed, came.as_secs_f64(), describe());
            examples.push(format!(
            "{kind} at {came:.3}: {history}replay: DFNODE_HISTORIES_SEED={seed} DFNODE_HISTORIES_FILE={file}\n"
        ));
        }
    }
}
