//! Slow processors and links cost a rollout only time.

use std::time::Duration;

use dfnode_simulations::{Overload, RolloutParams, Slowdown, Workload, run_rollout};
use dfnode_testkit::sizes::{rounds, skips_long_form};

fn check(seeds: &[u64]) {
    for &seed in seeds {
        let violations = Overload::of_seed(seed).violations();
        assert!(
            violations.is_empty(),
            "{violations:?}: cargo run --release -p dfnode-simulations -- overload --seed {seed}"
        );
    }
}

#[test]
fn overload_costs_only_time() {
    check(&[2, 4, 15, 19, 22, 25, 36, 59, 175, 240]);
}

#[test]
fn consecutive_seeds_cost_only_time() {
    if !skips_long_form() {
        check(&(1..=rounds(0, 100)).collect::<Vec<_>>());
    }
}

#[test]
fn full_queues_drive_nobody_from_a_peer() {
    check(&[305, 671, 690]);
}

#[test]
fn waiting_for_blocks_adds_few_neighbours() {
    check(&[346, 465, 860]);
}

#[test]
fn slow_blocks_share_their_messages() {
    check(&[6, 206, 400]);
}

#[test]
fn files_that_share_a_link_gather_their_blocks() {
    check(&[971]);
}

#[test]
fn a_starved_crowd_costs_one_copy() {
    let mut plan = RolloutParams::new(12, vec![Workload::files(1, 8_000_000, 1)], 1);
    plan.slowdown = Some(Slowdown {
        hosts: plan.hosts,
        processors: 200,
        links: 1,
        from: Duration::ZERO,
        until: None,
    });
    let report = run_rollout(&plan);
    assert!(
        report.abort.is_none() && report.copies <= 1.02,
        "{:?}",
        report.reads
    );
}

/// The model's links have no bursts, with which such a race would win.
#[test]
fn short_layers_on_thin_links_are_not_raced() {
    let report = run_rollout(&RolloutParams {
        host_mbit: 2,
        source_mbit: 20,
        first_byte: Duration::from_millis(2),
        ..RolloutParams::new(8, vec![Workload::layers(30, 5_000_000, 3)], 1)
    });
    assert!(
        report.abort.is_none() && !report.reads.contains_key("race"),
        "{:?}",
        report.reads
    );
}
