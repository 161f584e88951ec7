//! Sources of every kind: without ranges, without a length, without a validator, and with content that changes.

use std::time::Duration;

use dfnode_simulations::{Fault, FaultTrigger, Scenario, SourceKind, crowd};

use crate::trial::{Trial, cases, seed};

const FILE: u64 = 20_000_000;

cases! {
    a_lone_reader_sends_two_requests => "far-source",
    late_readers_share_what_the_first_began => "far-source-of-6" trace "67bb28bbdbe1c6e8",
    a_reader_that_gets_nothing_holds_nobody_up => "reader-cut-off",
}

fn from(source: SourceKind, faults: Vec<Fault>) -> Scenario {
    Scenario {
        source,
        seed: seed(7),
        ..crowd(10, FILE, faults)
    }
}

#[test]
fn a_source_without_ranges_is_read_once() {
    let source = SourceKind {
        ranges: false,
        ..SourceKind::default()
    };
    let trial = Trial::of(
        "a_source_without_ranges_is_read_once",
        &from(source, Vec::new()),
    );
    trial.all_finish(1.02);
}

#[test]
fn a_stream_of_unknown_length_is_read_once() {
    for validator in [true, false] {
        let source = SourceKind {
            tells_length: false,
            ranges: false,
            validator,
        };
        let trial = Trial::of(
            "a_stream_of_unknown_length_is_read_once",
            &from(source, Vec::new()),
        );
        trial.all_finish(1.02);
    }
}

#[test]
fn a_source_without_a_validator_is_read_once() {
    let source = SourceKind {
        validator: false,
        ..SourceKind::default()
    };
    let trial = Trial::of(
        "a_source_without_a_validator_is_read_once",
        &from(source, Vec::new()),
    );
    trial.all_finish(1.02);
}

#[test]
fn a_stream_restarts_when_its_reader_dies() {
    let source = SourceKind {
        tells_length: false,
        ranges: false,
        validator: false,
    };
    let at = Duration::from_millis(800);
    let trial = Trial::of(
        "a_stream_restarts_when_its_reader_dies",
        &from(source, vec![Fault::ReaderDies { at }]),
    );
    trial.all_finish(2.0);
}

#[test]
fn nobody_mixes_old_and_new_content() {
    for millis in [100, 700, 1500] {
        let at = Duration::from_millis(millis);
        let trial = Trial::of(
            "nobody_mixes_old_and_new_content",
            &from(SourceKind::default(), vec![Fault::SourceChanges { at }]),
        );
        trial.all_finish(2.1);
    }
}

/// Waiting hosts register twice a second, so with delay a registration may cross the coordinator's failure.
#[test]
fn a_lost_source_fails_all_hosts_in_one_round() {
    for usual in 1..=10 {
        let when = FaultTrigger::At(Duration::from_millis(700));
        let scenario = Scenario {
            seed: seed(usual),
            latency: Duration::from_millis(40),
            ..crowd(30, FILE, vec![Fault::SourceGone { when }])
        };
        let trial = Trial::of("a_lost_source_fails_all_hosts_in_one_round", &scenario);
        let (failed, seconds) = (trial.report.failed, trial.report.virtual_s);
        trial.check(
            failed == 30 && seconds < 20.0,
            format_args!("all fail after 15 s of retries, not {failed} after {seconds} s"),
        );
    }
}
