//! Runs a scenario, checks the invariants and prints a replay command on failure.

use std::fmt::Display;

use dfnode_simulations::{Case, Report, Scenario, catalogue, check_invariants, run};

/// A scenario's name, seed and report.
pub(crate) struct Trial {
    name: &'static str,
    seed: u64,
    pub(crate) report: Report,
}

/// The seed of a run: `DFNODE_SEED`, or `usual`.
pub(crate) fn seed(usual: u64) -> u64 {
    std::env::var("DFNODE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(usual)
}

/// Runs and checks a catalogue case with its default seed or `DFNODE_SEED`.
pub(crate) fn holds(name: &str) -> Report {
    let case: Option<Case> = catalogue().into_iter().find(|case| case.name == name);
    let case = case.unwrap_or_else(|| panic!("the catalogue has no scenario `{name}`"));
    let seed = seed(case.scenario.seed);
    let case = case.with_seed(seed);
    let report = run(&case.scenario);
    let problems = case.judge(&report);
    assert!(
        problems.is_empty(),
        "{name}: {problems:#?}\nreplay: cargo run --release -p dfnode-simulations -- run {name} --seed {seed} --log"
    );
    report
}

/// Like [`holds`]. With the default seed, the run must also have the trace hash `trace`, if one is given.
pub(crate) fn holds_with_trace(name: &str, trace: Option<&str>) {
    let report = holds(name);
    if let (Some(trace), None) = (trace, std::env::var_os("DFNODE_SEED")) {
        assert_eq!(
            report.trace_hash, trace,
            "{name}: the state machines decide differently; pin the new hash only if that is intended"
        );
    }
}

/// Defines a test for each named catalogue case. `trace` pins its hash, which a refactoring must not change.
macro_rules! cases {
    (long forms: $($test:ident => $name:literal),* $(,)?) => {
        $(
            #[test]
            fn $test() {
                if !dfnode_testkit::sizes::skips_long_form() {
                    $crate::trial::holds($name);
                }
            }
        )*
    };
    ($($test:ident => $name:literal $(trace $trace:literal)?),* $(,)?) => {
        $(
            #[test]
            fn $test() {
                $crate::trial::holds_with_trace($name, None$(.or(Some($trace)))?);
            }
        )*
    };
}
pub(crate) use cases;

impl Trial {
    /// Runs a scenario and checks the common invariants.
    pub(crate) fn of(name: &'static str, scenario: &Scenario) -> Self {
        let trial = Self {
            name,
            seed: scenario.seed,
            report: run(scenario),
        };
        let problems = check_invariants(scenario, &trial.report);
        trial.check(problems.is_empty(), format_args!("{problems:#?}"));
        trial
    }

    /// Asserts a condition and prints the replay command on failure.
    pub(crate) fn check(&self, holds: bool, what: impl Display) {
        assert!(
            holds,
            "{what}\nreplay: DFNODE_SEED={} cargo test -p dfnode-simulations --test scenarios {}",
            self.seed, self.name
        );
    }

    /// Asserts that all survivors have the file and that the source sent at most `copies` copies.
    pub(crate) fn all_finish(&self, copies: f64) {
        let report = &self.report;
        let why: Vec<_> = report
            .outcomes
            .iter()
            .filter_map(|one| one.failed.as_ref())
            .collect();
        self.check(
            report.finished == report.survivors,
            format_args!(
                "all finish, not {} of {}: {why:?}",
                report.finished, report.survivors
            ),
        );
        self.check(
            report.copies <= copies,
            format_args!(
                "at most {copies} copies leave the source, not {}",
                report.copies
            ),
        );
    }
}
