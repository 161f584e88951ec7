//! Hosts, coordinators and sources fail. The survivors must finish with few extra source reads.

use std::time::Duration;

use dfnode_simulations::{Fault, FaultTrigger, Scenario, crowd};
use dfnode_testkit::sizes::skips_long_form;

use crate::trial::{Trial, cases, holds, seed};

const FILE: u64 = 20_000_000;

cases! {
    a_tenth_dies_at_half_time => "tenth-dies",
    half_die_at_half_time => "half-dies",
    a_tenth_dies_and_gossip_tells => "tenth-dies-with-gossip" trace "9a2bcddc14b9eba9",
    a_tenth_dies_while_the_source_is_read => "tenth-dies-early",
    two_of_eight_die_at_half_time => "two-of-eight-die" trace "b970eb0a46c109c9",
    every_coordinator_dies_one_after_the_other => "coordinators-die" trace "8860e31d3a21e831",
    the_coordinator_dies_at_once => "coordinator-dies-5ms",
    the_coordinator_dies_when_the_source_answers => "coordinator-dies-25ms",
    the_coordinator_dies_early => "coordinator-dies-100ms",
    the_coordinator_dies_while_the_source_is_read => "coordinator-dies-400ms",
    the_first_reader_dies => "reader-dies-30ms",
    a_reader_dies_early => "reader-dies-300ms",
    a_reader_dies_later => "reader-dies-900ms",
    the_source_vanishes_after_its_last_block => "source-gone-read",
    the_source_vanishes_after_blocks_are_replicated => "source-gone-on-two",
    three_of_twenty_are_partitioned => "three-cut-off" trace "0a5fadee75d4bbd9",
    two_halves_are_cut_off_for_a_while => "halves-cut-off",
    a_third_is_cut_off_and_nobody_notices => "cut-off-unnoticed",
    half_of_a_hundred_die_at_half_time => "crash-50-of-100",
}

cases! {
    long forms:
    ten_of_a_hundred_die_halfway => "crash-10-of-100",
    a_hundred_hosts_lose_the_source_after_replication => "source-gone-of-100",
    ten_of_a_hundred_die_during_source_reads => "crash-while-read-of-100",
}

#[test]
fn half_of_a_thousand_die_at_half_time() {
    if skips_long_form() {
        return;
    }
    holds("crash-50");
}

#[test]
fn the_source_vanishes_too_early() {
    let when = FaultTrigger::At(Duration::from_millis(600));
    let trial = Trial::of(
        "the_source_vanishes_too_early",
        &seeded(crowd(10, FILE, vec![Fault::SourceGone { when }])),
    );
    let report = &trial.report;
    trial.check(report.failed == 10, "all fail");
    trial.check(
        report.virtual_s < 30.0,
        format_args!("soon, not in {} s", report.virtual_s),
    );
    for outcome in &report.outcomes {
        trial.check(
            outcome.failed.as_deref() == Some("the source is gone"),
            format_args!("each is told why, not {:?}", outcome.failed),
        );
    }
}

#[test]
fn views_that_differ_cost_little() {
    let faults = vec![Fault::Split {
        share: 0.1,
        until: Duration::from_millis(300),
    }];
    let scenario = Scenario {
        spread: Duration::from_secs(2),
        ..seeded(crowd(20, FILE, faults))
    };
    let trial = Trial::of("views_that_differ_cost_little", &scenario);
    // Two nodes that know only each other are expected to read the source until they learn of the rest.
    trial.all_finish(1.3);
}

#[test]
fn two_halves_that_meet_late_both_finish() {
    let faults = vec![Fault::Split {
        share: 0.5,
        until: Duration::from_millis(500),
    }];
    let trial = Trial::of(
        "two_halves_that_meet_late_both_finish",
        &seeded(crowd(20, FILE, faults)),
    );
    trial.all_finish(2.0);
}

fn seeded(scenario: Scenario) -> Scenario {
    Scenario {
        seed: seed(scenario.seed),
        ..scenario
    }
}
