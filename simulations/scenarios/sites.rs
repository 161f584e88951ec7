//! Rollouts across distant zones: what enters each, and when a zone reads the source instead.

use std::time::Duration;

use dfnode_simulations::{RolloutParams, RolloutReport, Workload, ZoneLayout, run_rollout};

use crate::trial::seed;

const SIZE: u64 = 10_000_000;
const SITES: ZoneLayout = ZoneLayout::new(3, 20, Duration::from_millis(40));

fn file() -> Workload {
    Workload::files(1, SIZE, 1)
}

fn image() -> Workload {
    Workload::layers(30, SIZE, 3)
}

/// Four hosts at each site, with a fast source.
fn rollout(sites: ZoneLayout, works: Vec<Workload>) -> RolloutParams {
    RolloutParams {
        host_mbit: 1000,
        source_mbit: 1000,
        sites: Some(sites),
        processors: 2,
        is_linked: true,
        ..RolloutParams::new(4 * sites.count, works, seed(1))
    }
}

fn run(plan: &RolloutParams) -> RolloutReport {
    let report = run_rollout(plan);
    assert_eq!(report.abort, None, "{plan}, seed {}", plan.seed);
    report
}

#[test]
fn one_copy_enters_each_zone() {
    // The messages for a file of 10 kB weigh more than half as much as the file.
    let small_files = Workload::files(200, 10_000, 16);
    for (work, most) in [(file(), 1.2), (image(), 1.2), (small_files, 2.0)] {
        let plan = rollout(SITES, vec![work]);
        let copies = plan.copies_into_zone(&run(&plan));
        assert!(copies <= most, "{copies} for {plan}, seed {}", plan.seed);
    }
}

#[test]
fn a_source_that_is_the_bottleneck_sends_one_copy() {
    for work in [file(), image()] {
        let plan = RolloutParams {
            source_mbit: 10,
            ..rollout(SITES, vec![work])
        };
        let copies = run(&plan).copies;
        assert!(copies <= 1.1, "{copies} for {plan}, seed {}", plan.seed);
    }
}

#[test]
fn zones_with_thin_uplinks_read_the_source_once_each() {
    for work in [file(), image()] {
        let plan = rollout(
            ZoneLayout {
                up_mbit: 4,
                ..SITES
            },
            vec![work],
        );
        let RolloutReport { time, copies, .. } = run(&plan);
        // Without dfnode, four copies would pass each trunk.
        let share = time.div_duration_f64(4 * plan.bound());
        assert!(
            share <= 0.6 && copies <= 3.3,
            "{share} of the plain time and {copies} copies for {plan}, seed {}",
            plan.seed
        );
    }
}

#[test]
fn a_host_beside_the_source_learns_once_that_a_distant_holder_is_slower() {
    let sites = ZoneLayout {
        source_round_trip: None,
        ..ZoneLayout::new(2, 20, Duration::from_millis(100))
    };
    let (near, far, seconds) = (0, 1, Duration::from_secs);
    let works = vec![
        file().by_turns(&[(far, seconds(0)), (near, seconds(20))]),
        image().by_turns(&[(far, seconds(30)), (near, seconds(60))]),
    ];
    let plan = rollout(sites, works);
    let report = run(&plan);
    let took = |work, began| report.ends_of(work)[1].saturating_sub(seconds(began));
    let (first, second) = (took(0, 20), took(1, 60));
    assert!(
        first < plan.bound() / 3 && second < seconds(2),
        "{first:?} and {second:?}, seed {}",
        plan.seed
    );
}

#[test]
fn a_crowd_in_the_zones_of_a_cloud_costs_one_copy() {
    let cloud = ZoneLayout::new(3, 10_000, Duration::from_millis(1));
    let plan = RolloutParams {
        hosts: 45,
        is_linked: false,
        ..rollout(cloud, vec![Workload::layers(10, 40_000_000, 3)])
    };
    let report = run(&plan);
    let (read, entered) = (report.copies, plan.copies_into_zone(&report));
    assert!(
        read <= 1.05 && entered <= 1.15,
        "{read} from the source and {entered} into a zone, seed {}",
        plan.seed
    );
}
