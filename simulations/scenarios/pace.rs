//! Neither a slow peer nor a slow first byte sets the pace, and equal hosts still cost one copy.

use std::time::Duration;

use dfnode_simulations::{
    Fault, FaultTrigger, PullDuringPreheat, Scenario, SourceKind, Zones, crowd, run_preheat,
};

use crate::trial::{Trial, seed};

const MB: u64 = 1_000_000;
const MBIT: u64 = 1_000_000;

/// Hosts of 100 Mbit/s, and a source that could serve ten of them at once.
fn equals(nodes: usize, file_bytes: u64) -> Scenario {
    Scenario {
        source_bits_per_sec: 1000 * MBIT,
        seed: seed(7),
        ..crowd(nodes, file_bytes, Vec::new())
    }
}

/// The first host has `rate` times the others' link, and begins `seconds` before them.
fn behind(rate: f64, seconds: u64, mut scenario: Scenario) -> Scenario {
    scenario.head_start = Duration::from_secs(seconds);
    scenario.faults = vec![Fault::SlowFirst { rate }];
    scenario
}

/// Checks the copies, and that no host with the usual link needs over 10 s more than twice a plain client's time.
fn keeps_pace(name: &'static str, scenario: &Scenario, copies: f64) -> Trial {
    let trial = Trial::of(name, scenario);
    let report = &trial.report;
    let plain = report.bound_s + scenario.first_byte.as_secs_f64();
    let took = report.max * report.bound_s;
    trial.all_finish(copies);
    trial.check(
        took <= 2.0 * plain + 10.0,
        format_args!("{took} s, where a plain client needs {plain} s: {scenario:?}"),
    );
    trial
}

#[test]
fn one_host_reads_past_a_slow_holder() {
    for (nodes, megabytes, rate) in [
        (2, 40, 0.02),
        (9, 40, 0.02),
        (20, 25, 0.1),
        (6, 60, 0.2),
        (2, 500, 0.3),
        (3, 1, 0.002),
    ] {
        let scenario = behind(rate, 200, equals(nodes, megabytes * MB));
        keeps_pace("one_host_reads_past_a_slow_holder", &scenario, 2.02);
    }
}

#[test]
fn a_distant_source_beats_a_slow_holder() {
    for (millis, tcp) in [(20, true), (900, false), (25_000, false)] {
        let scenario = Scenario {
            first_byte: Duration::from_millis(millis),
            latency: Duration::from_millis(20),
            tcp,
            ..behind(0.05, 125, equals(4, 40 * MB))
        };
        keeps_pace("a_distant_source_beats_a_slow_holder", &scenario, 2.02);
    }
}

#[test]
fn a_slow_reader_is_overtaken_at_any_source() {
    for (ranges, validator) in [(true, true), (false, true), (true, false)] {
        for (megabytes, rate, seconds) in [(25, 0.1, 1), (3, 0.01, 1), (60, 0.1, 30), (25, 0.1, 30)]
        {
            let scenario = Scenario {
                source: SourceKind {
                    ranges,
                    validator,
                    tells_length: true,
                },
                ..behind(rate, seconds, equals(4, megabytes * MB))
            };
            keeps_pace("a_slow_reader_is_overtaken_at_any_source", &scenario, 2.05);
        }
    }
}

#[test]
fn a_failed_race_leaves_the_download_to_peers() {
    let at = Duration::from_secs(25);
    let gone = Fault::SourceGone {
        when: FaultTrigger::At(at),
    };
    for fault in [gone, Fault::SourceChanges { at }] {
        for validator in [true, false] {
            let mut scenario = behind(0.1, 30, equals(3, 25 * MB));
            scenario.source.validator = validator;
            scenario.faults.push(fault);
            Trial::of("a_failed_race_leaves_the_download_to_peers", &scenario).all_finish(1.02);
        }
    }
}

#[test]
fn equal_hosts_cost_one_copy_however_slow() {
    let zones = Zones {
        count: 2,
        trunk_bits_per_sec: 5 * MBIT,
        latency: Duration::from_millis(1),
        labelled: true,
    };
    for nodes in [2, 6] {
        let slow_links = Scenario {
            host_bits_per_sec: 10 * MBIT,
            ..equals(nodes, 40 * MB)
        };
        let slow_source = Scenario {
            source_bits_per_sec: 10 * MBIT,
            ..equals(nodes, 40 * MB)
        };
        let single = SourceKind {
            validator: false,
            ..SourceKind::default()
        };
        for scenario in [
            slow_links.clone(),
            behind(1.0, 40, slow_links.clone()),
            Scenario {
                spread: Duration::from_secs(50),
                ..slow_links.clone()
            },
            Scenario {
                zones: Some(zones),
                ..slow_links.clone()
            },
            Scenario {
                source: single,
                ..slow_links
            },
            slow_source.clone(),
            Scenario {
                source: single,
                ..slow_source
            },
        ] {
            keeps_pace("equal_hosts_cost_one_copy_however_slow", &scenario, 1.02);
        }
    }
}

#[test]
fn hosts_on_shared_processors_cost_one_copy() {
    for (nodes, seconds) in [(2, 0), (2, 30), (4, 30)] {
        let scenario = Scenario {
            machine_bits_per_sec: Some(50 * MBIT),
            ..behind(1.0, seconds, equals(nodes, 100 * MB))
        };
        let trial = Trial::of("hosts_on_shared_processors_cost_one_copy", &scenario);
        trial.all_finish(1.02);
    }
}

#[test]
fn many_files_at_once_cost_one_copy() {
    for (nodes, files, megabytes) in [(2, 8, 100), (3, 16, 25)] {
        let report = run_preheat(&PullDuringPreheat {
            nodes,
            files,
            file_bytes: megabytes * MB,
            pull_bytes: None,
            has_priorities: false,
            all_read: true,
            awaits_preheat: true,
            seed: seed(1),
        });
        assert!(
            report.violations.is_empty() && report.copies <= 1.02,
            "{report:?}"
        );
    }
}

#[test]
fn a_slow_first_byte_is_paid_only_twice() {
    for (nodes, megabytes, seconds) in [
        (1, 100, 60),
        (4, 12, 20),
        (4, 200, 5),
        (4, 200, 25),
        (9, 50, 60),
    ] {
        let scenario = Scenario {
            first_byte: Duration::from_secs(seconds),
            ..equals(nodes, megabytes * MB)
        };
        let trial = keeps_pace("a_slow_first_byte_is_paid_only_twice", &scenario, 1.02);
        // Two probes, a share for each host, and perhaps a race.
        let requests = trial.report.source_requests;
        trial.check(
            requests <= nodes as u64 + 4,
            format_args!("{requests} requests"),
        );
    }
}
