//! Rollouts of many files, with processors and queues.

use dfnode_simulations::{RolloutParams, StopKind, Workload, run_rollout};

use crate::trial::seed;

fn folder() -> RolloutParams {
    RolloutParams::new(8, vec![Workload::files(40, 10_000, 8)], seed(1))
}

#[test]
fn a_rollout_can_be_replayed() {
    let plan = folder();
    let report = run_rollout(&plan);
    assert!(report.kinds.contains_key("file: ask"), "seed {}", plan.seed);
    assert!(report == run_rollout(&plan), "seed {}", plan.seed);
}

#[test]
fn a_stopped_coordinator_stops_no_download() {
    let mut plan = folder();
    let usual = run_rollout(&plan).time;
    for stop in [StopKind::Killed, StopKind::Frozen] {
        plan.stop = Some((stop, usual / 10));
        assert_eq!(run_rollout(&plan).abort, None, "{plan:?}");
    }
}

#[test]
fn the_layers_of_an_image_share_few_links() {
    let plan = RolloutParams {
        source_mbit: 1000,
        ..RolloutParams::new(100, vec![Workload::layers(30, 3_000_000, 3)], seed(1))
    };
    let report = run_rollout(&plan);
    assert!(
        report.abort.is_none() && report.copies <= 1.02,
        "{report:?}"
    );
    assert!(report.links[plan.hosts / 2] <= 32, "{:?}", report.links);
}
