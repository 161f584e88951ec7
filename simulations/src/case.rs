//! Named scenarios with pass criteria.

use crate::report::Report;
use crate::scenario::Scenario;

/// Outputs that one input may trigger, in addition to a few per node.
const BURST: usize = 400;

/// A scenario and its pass criteria.
#[derive(Debug, Clone)]
pub struct Case {
    /// Names the case in tests and on the command line.
    pub name: &'static str,
    /// The scenario to run.
    pub scenario: Scenario,
    /// Maximum copies sent by the source.
    pub copies: f64,
    /// Maximum part of the file that dies with its holders. The source may send what did in addition to `copies`.
    pub lost: Option<f64>,
    /// Maximum requests to the source.
    pub requests: Option<u64>,
    /// Maximum copies entering any one zone.
    pub into_zone: Option<f64>,
    /// Maximum 99th percentile of the survivors' times, as a multiple of the lower bound.
    pub p99: Option<f64>,
    /// Maximum virtual seconds from the first start to the last finish.
    pub seconds: Option<f64>,
    /// Whether every liar must be isolated by at least one node.
    pub catches_liars: bool,
}

impl Case {
    pub(crate) fn new(name: &'static str, copies: f64, scenario: Scenario) -> Self {
        Self {
            name,
            scenario,
            copies,
            lost: None,
            requests: None,
            into_zone: None,
            p99: None,
            seconds: None,
            catches_liars: false,
        }
    }

    pub(crate) fn within(self, p99: f64) -> Self {
        Self {
            p99: Some(p99),
            ..self
        }
    }

    pub(crate) fn losing(self, lost: f64) -> Self {
        Self {
            lost: Some(lost),
            ..self
        }
    }

    pub(crate) fn with_requests(self, requests: u64) -> Self {
        Self {
            requests: Some(requests),
            ..self
        }
    }

    pub(crate) fn into_zone(self, copies: f64) -> Self {
        Self {
            into_zone: Some(copies),
            ..self
        }
    }

    pub(crate) fn in_seconds(self, seconds: f64) -> Self {
        Self {
            seconds: Some(seconds),
            ..self
        }
    }

    pub(crate) fn catching_liars(self) -> Self {
        Self {
            catches_liars: true,
            ..self
        }
    }

    /// Returns the same case with another seed.
    #[must_use]
    pub fn with_seed(mut self, seed: u64) -> Self {
        self.scenario.seed = seed;
        self
    }

    /// Describes each criterion that the run failed. Empty if it passed.
    pub fn judge(&self, report: &Report) -> Vec<String> {
        let mut problems = check_invariants(&self.scenario, report);
        let mut check = |holds: bool, problem: String| {
            if !holds {
                problems.push(problem);
            }
        };
        check(
            report.finished == report.survivors,
            format!("{} of {} finish", report.finished, report.survivors),
        );
        let copies = self.copies + self.lost.map_or(0.0, |_| report.lost);
        check(
            report.copies <= copies,
            format!("{:.4} copies, at most {copies:.4}", report.copies),
        );
        if let Some(most) = self.lost {
            check(
                report.lost <= most,
                format!("{:.4} of the file is lost, at most {most}", report.lost),
            );
        }
        if let Some(most) = self.requests {
            let requests = report.source_requests;
            check(
                requests <= most,
                format!("{requests} requests to the source, at most {most}"),
            );
        }
        if let Some(most) = self.into_zone {
            let worst = report.copies_into_zone.iter().copied().fold(0.0, f64::max);
            check(
                worst <= most,
                format!("{worst:.4} copies into a zone, at most {most}"),
            );
        }
        if let Some(p99) = self.p99 {
            check(
                report.p99 <= p99,
                format!("p99 {:.4} bounds, at most {p99}", report.p99),
            );
        }
        if self.catches_liars {
            let (caught, liars) = (report.liars_isolated, report.liars);
            check(
                liars > 0 && caught == liars,
                format!("{caught} of {liars} liars are isolated"),
            );
        }
        if let Some(seconds) = self.seconds {
            check(
                report.virtual_s <= seconds,
                format!("{:.3} s, at most {seconds}", report.virtual_s),
            );
        }
        problems
    }
}

/// Checks the invariants common to all scenarios and describes each violation.
pub fn check_invariants(scenario: &Scenario, report: &Report) -> Vec<String> {
    let mut problems = report.violations.clone();
    if report.wrong_blocks > 0 {
        problems.push(format!("{} wrong blocks are kept", report.wrong_blocks));
    }
    if report.finished + report.failed != report.survivors {
        problems.push(format!(
            "{} finished and {} failed of {}",
            report.finished, report.failed, report.survivors
        ));
    }
    if report.longest_burst > BURST + 4 * scenario.nodes {
        problems.push(format!("a burst of {} outputs", report.longest_burst));
    }
    problems
}
