//! A preheat yields to a pull, and is neither starved nor slowed otherwise.

use dfnode_simulations::{PreheatReport, PullDuringPreheat, run_preheat};

use crate::trial::seed;

fn run(change: impl FnOnce(&mut PullDuringPreheat)) -> PreheatReport {
    let mut plan = PullDuringPreheat {
        nodes: 16,
        files: 20,
        file_bytes: 2_000_000,
        pull_bytes: Some(100_000_000),
        has_priorities: true,
        all_read: false,
        awaits_preheat: true,
        seed: seed(1),
    };
    change(&mut plan);
    let report = run_preheat(&plan);
    assert!(report.violations.is_empty(), "{plan:?}: {report:?}");
    report
}

#[test]
fn a_pull_loses_little_beside_a_preheat() {
    let alone = run(|plan| plan.files = 0).pull_p99_s;
    let (beside, equal) = (run(|_| ()), run(|plan| plan.has_priorities = false));
    assert!(beside.pull_p99_s < 1.05 * alone, "{alone}: {beside:?}");
    assert!(equal.pull_p99_s > 1.2 * alone, "{alone}: {equal:?}");
    assert!(beside.preheat_progress < 0.5, "{beside:?}");
    assert!(beside.preheat_s.is_some(), "{beside:?}");
    assert!(beside.copies <= 1.01, "{beside:?}");
}

#[test]
fn a_preheat_goes_on_under_a_long_pull() {
    let report = run(|plan| (plan.nodes, plan.pull_bytes) = (8, Some(500_000_000)));
    assert!((0.015..0.035).contains(&report.preheat_share), "{report:?}");
    assert!(report.copies <= 1.01, "{report:?}");
}

#[test]
fn a_preheat_alone_runs_at_full_speed() {
    let [background, foreground] = [true, false].map(|has_priorities| {
        let report = run(|plan| (plan.pull_bytes, plan.has_priorities) = (None, has_priorities));
        report.preheat_s.expect("the preheat ends")
    });
    assert!(background < 1.02 * foreground, "{background} {foreground}");
}
