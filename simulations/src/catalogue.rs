//! The named scenarios that every change must pass, with their pass criteria.
//!
//! Tests run them with fixed seeds. The `sweep` command runs them over a range of seeds.

mod limits;

use std::time::Duration;

use crate::case::Case;
use crate::scenario::{Fault, FaultTrigger, Membership, Scenario, SourceKind, Zones};

/// Copies that a fault-free run may read from the source.
const ONE_COPY: f64 = 1.0;
/// A host that waits over ten seconds tries whether the source is faster than its peers.
const WITH_LOST_RACES: f64 = 1.02;

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// From this many nodes up, messages are only measured. Encoding takes a fifth of the time and changes no result.
const MANY: usize = 1000;

/// A crowd with full initial membership, 10 s failure detection, and 100 Mbit/s hosts and source.
pub fn crowd(nodes: usize, file_bytes: u64, faults: Vec<Fault>) -> Scenario {
    Scenario {
        nodes,
        file_bytes,
        membership: Membership::Told {
            detection: Duration::from_secs(10),
        },
        faults,
        codec: nodes < MANY,
        seed: 7,
        ..Scenario::default()
    }
}

/// The usual crowd: 200 MB, hosts of 200 Mbit/s, a source of 4 Gbit/s.
pub fn usual(nodes: usize, faults: Vec<Fault>) -> Scenario {
    Scenario {
        host_bits_per_sec: 200_000_000,
        source_bits_per_sec: 4_000_000_000,
        ..crowd(nodes, 200_000_000, faults)
    }
}

/// Every case, the small ones first.
pub fn catalogue() -> Vec<Case> {
    let mut cases = small_crowds();
    cases.extend(far_apart());
    cases.extend(deaths());
    cases.extend(sources());
    cases.extend(zones());
    cases.extend(large());
    cases.extend(limits::cases());
    cases
}

const SMALL: u64 = 20_000_000;

fn small_crowds() -> Vec<Case> {
    let fast = |scenario| Scenario {
        source_bits_per_sec: 1_000_000_000,
        ..scenario
    };
    let spread = |seconds| Scenario {
        spread: Duration::from_secs(seconds),
        ..fast(crowd(20, SMALL, Vec::new()))
    };
    let halved = Scenario {
        compressed_percent: 50,
        ..fast(crowd(8, 100_000_000, Vec::new()))
    };
    let at_once = Scenario {
        spread: Duration::ZERO,
        file_bytes: 1_000_000,
        ..usual(30, Vec::new())
    };
    vec![
        Case::new("lone", ONE_COPY, crowd(1, SMALL, Vec::new())).within(1.05),
        Case::new("two", ONE_COPY, crowd(2, SMALL, Vec::new())).within(1.15),
        Case::new("eight", ONE_COPY, crowd(8, SMALL, Vec::new())).within(1.1),
        Case::new("eight-5mb", ONE_COPY, crowd(8, 5_000_000, Vec::new())).within(1.3),
        Case::new("eight-100mb", ONE_COPY, crowd(8, 100_000_000, Vec::new())).within(1.04),
        Case::new("eight-compressed", ONE_COPY, halved).within(0.7),
        Case::new(
            "thirty-with-gossip",
            ONE_COPY,
            Scenario {
                membership: Membership::Gossip,
                ..fast(crowd(30, SMALL, Vec::new()))
            },
        )
        .within(1.1),
        Case::new("spread-1s", ONE_COPY, spread(1)).within(1.2),
        Case::new("spread-10s", ONE_COPY, spread(10)).within(1.35),
        Case::new("spread-60s", ONE_COPY, spread(60)).within(1.2),
        Case::new("one-block", ONE_COPY, crowd(30, 10_000, Vec::new())).in_seconds(0.5),
        Case::new("one-piece", ONE_COPY, crowd(30, 3_000_000, Vec::new())),
        // All hosts wait for the blocks that the slow host reads, at the speed of its link.
        Case::new(
            "one-weak-of-eight",
            WITH_LOST_RACES,
            crowd(
                8,
                100_000_000,
                vec![Fault::Slow {
                    share: 0.125,
                    rate: 0.1,
                }],
            ),
        )
        .within(1.25),
        // All hosts register while the coordinator is still querying its ranks, so it must push the version to them.
        Case::new("one-piece-at-once", ONE_COPY, at_once).in_seconds(0.3),
        Case::new("empty", 0.0, crowd(5, 0, Vec::new())).in_seconds(0.5),
    ]
}

/// Eight hosts with round trips of 40 ms. About 0.7 s pass in handshakes and slow start before the source's link is full.
fn far_apart() -> Vec<Case> {
    let of = |file_bytes, mbit: u64| Scenario {
        latency: millis(20),
        tcp: true,
        host_bits_per_sec: mbit * 1_000_000,
        source_bits_per_sec: mbit * 1_000_000,
        ..crowd(8, file_bytes, Vec::new())
    };
    vec![
        Case::new("far-apart", ONE_COPY, of(100_000_000, 100)).within(1.17),
        Case::new("far-apart-1gbit", ONE_COPY, of(1_000_000_000, 1000)).within(1.25),
        // Hosts without a lease start so late that their links look weak.
        Case::new("far-apart-20mb", ONE_COPY, of(SMALL, 100)).within(2.0),
    ]
}

fn deaths() -> Vec<Case> {
    let fast = |faults| Scenario {
        source_bits_per_sec: 1_000_000_000,
        ..crowd(20, SMALL, faults)
    };
    let crash = |at, share| Fault::Crash {
        at: millis(at),
        share,
    };
    let mut cases = vec![
        Case::new("tenth-dies", 1.03, fast(vec![crash(800, 0.1)])).within(1.9),
        // With so few hosts, the dead half may include every holder of a block, and in one run of ten all three ranks.
        // The bound of 1.6 s then grows by 0.5 s to notice the stall, 0.4 s for each silent rank, 0.9 s of search for
        // holders, and 0.3 s to read and spread the lost blocks.
        Case::new("half-dies", 1.15, fast(vec![crash(800, 0.5)])).within(4.5 / 1.6),
        Case::new(
            "tenth-dies-with-gossip",
            1.03,
            Scenario {
                membership: Membership::Gossip,
                ..fast(vec![crash(800, 0.1)])
            },
        ),
        // Both dead hosts may be readers, and each takes 2.6 % of the file with it.
        Case::new("tenth-dies-early", 1.06, fast(vec![crash(100, 0.1)])),
        Case::new(
            "two-of-eight-die",
            1.05,
            crowd(8, 16_000_000, vec![crash(640, 0.25)]),
        ),
        Case::new(
            "coordinators-die",
            1.02,
            crowd(
                10,
                SMALL,
                [50, 700, 1500]
                    .map(|at| Fault::CoordinatorDies { at: millis(at) })
                    .to_vec(),
            ),
        ),
    ];
    // Each side declares the other dead, and the partition heals before the download ends.
    for (name, share, copies) in [("three-cut-off", 0.15, 1.4), ("halves-cut-off", 0.5, 1.1)] {
        let (at, until) = (millis(800), millis(3000));
        let scenario = Scenario {
            membership: Membership::Told {
                detection: millis(1000),
            },
            ..fast(vec![Fault::Partition { share, at, until }])
        };
        cases.push(Case::new(name, copies, scenario).within(2.3));
    }
    // The partition heals before it is detected. Links stay up, and their messages arrive late.
    let unnoticed = Fault::Partition {
        share: 0.3,
        at: millis(500),
        until: millis(1500),
    };
    cases.push(Case::new("cut-off-unnoticed", 1.4, fast(vec![unnoticed])).within(2.3));
    for (name, at) in [
        ("coordinator-dies-5ms", 5),
        ("coordinator-dies-25ms", 25),
        ("coordinator-dies-100ms", 100),
        ("coordinator-dies-400ms", 400),
    ] {
        let scenario = crowd(10, SMALL, vec![Fault::CoordinatorDies { at: millis(at) }]);
        cases.push(Case::new(name, 1.02, scenario).in_seconds(1.6 * 1.25 + 2.5));
    }
    for (name, at) in [
        ("reader-dies-30ms", 30),
        ("reader-dies-300ms", 300),
        ("reader-dies-900ms", 900),
    ] {
        let scenario = crowd(10, SMALL, vec![Fault::ReaderDies { at: millis(at) }]);
        cases.push(Case::new(name, 1.02, scenario));
    }
    for (name, when) in [
        ("source-gone-read", FaultTrigger::Read),
        ("source-gone-on-two", FaultTrigger::OnTwo),
    ] {
        let scenario = crowd(10, SMALL, vec![Fault::SourceGone { when }]);
        cases.push(Case::new(name, ONE_COPY, scenario));
    }
    cases
}

fn sources() -> Vec<Case> {
    let from = |source| Scenario {
        source,
        ..crowd(10, SMALL, Vec::new())
    };
    let from_far = |nodes, seconds, faults| Scenario {
        first_byte: millis(200),
        source_bits_per_sec: 1_000_000_000,
        spread: Duration::from_secs(seconds),
        ..crowd(nodes, 200_000_000, faults)
    };
    // A host that came within the first half piece, 0.4 s, would make a crowd, which reads each of 48 pieces by itself.
    let one_ahead = Scenario {
        head_start: millis(500),
        ..from_far(6, 5, Vec::new())
    };
    let cut_off = vec![Fault::ReaderCutOff { at: millis(3000) }];
    vec![
        // One request for the first piece and one for the rest, which is under way before the first ends.
        Case::new("far-source", ONE_COPY, from_far(1, 0, Vec::new()))
            .with_requests(2)
            .within(1.02),
        // The first node has a lease on everything when the others start. Each takes over once or twice.
        Case::new("far-source-of-6", 1.01, one_ahead).with_requests(12),
        // The source stalls for one reader. Its range must soon be leased to another.
        Case::new("reader-cut-off", 1.05, from_far(4, 0, cut_off)).in_seconds(40.0),
        Case::new(
            "no-ranges",
            1.02,
            from(SourceKind {
                ranges: false,
                ..SourceKind::default()
            }),
        ),
        Case::new(
            "no-validator",
            1.02,
            from(SourceKind {
                validator: false,
                ..SourceKind::default()
            }),
        ),
    ]
}

/// Distributes the hosts over `count` zones with trunks of `trunk_mbit` Mbit/s.
fn with_zones(count: usize, trunk_mbit: u64, scenario: Scenario) -> Scenario {
    Scenario {
        zones: Some(Zones {
            count,
            trunk_bits_per_sec: trunk_mbit * 1_000_000,
            latency: millis(1),
            labelled: true,
        }),
        ..scenario
    }
}

fn zones() -> Vec<Case> {
    let few = |nodes, faults| Scenario {
        source_bits_per_sec: 1_000_000_000,
        ..crowd(nodes, SMALL, faults)
    };
    let crash = |share| Fault::Crash {
        at: millis(500),
        share,
    };
    let readers_die = [100, 300, 500, 700].map(|at| Fault::ReaderDies { at: millis(at) });
    let by_gossip = Scenario {
        membership: Membership::Gossip,
        ..few(40, Vec::new())
    };
    vec![
        Case::new(
            "zones-of-40",
            ONE_COPY,
            with_zones(4, 100, few(40, Vec::new())),
        )
        .into_zone(1.1),
        Case::new("zones-with-gossip", ONE_COPY, with_zones(4, 100, by_gossip)).into_zone(1.1),
        Case::new(
            "each-its-own-zone",
            ONE_COPY,
            with_zones(5, 100, few(5, Vec::new())),
        )
        .into_zone(1.01),
        // Large files do better over equally slow trunks; see docs/internals/simulation.md.
        //
        // A reader that shares its trunk is slow, so a second host reads the same blocks until a report shows who is
        // ahead. In those 250 ms a third of a trunk carries 0.5 % of the file, and there are four such leases.
        Case::new("zones-thin", 1.02, with_zones(4, 10, few(40, Vec::new())))
            .into_zone(1.25)
            .within(1.75),
        Case::new(
            "zones-readers-die",
            1.1,
            with_zones(4, 100, few(40, readers_die.to_vec())),
        ),
        Case::new(
            "zones-half-dies",
            1.2,
            with_zones(4, 100, few(40, vec![crash(0.5)])),
        ),
        // Each trunk has a tenth of the total bandwidth of its zone's hosts.
        Case::new(
            "zones-of-100",
            ONE_COPY,
            with_zones(4, 500, usual(100, Vec::new())),
        )
        .into_zone(1.1)
        .within(1.1),
        Case::new(
            "zones-of-1000",
            ONE_COPY,
            with_zones(4, 5000, usual(1000, Vec::new())),
        )
        .into_zone(1.1)
        .within(1.1),
    ]
}

/// Cases with 200 MB, hosts of 200 Mbit/s and a source of 4 Gbit/s.
fn large() -> Vec<Case> {
    let crash = |at, share| Fault::Crash {
        at: millis(at),
        share,
    };
    // After 0.3 s each of the 16 readers is the only holder of about one piece, 2.1 % of the file. Of a tenth of the
    // hosts, more than six are readers in one run of 2,000. Beyond what dies with them, little may be read twice.
    let while_read = |name, nodes| {
        Case::new(name, 1.01, usual(nodes, vec![crash(300, 0.1)])).losing(6.0 * 0.021)
    };
    let from = |nodes, mbit: u64| Scenario {
        source_bits_per_sec: mbit * 1_000_000,
        ..usual(nodes, Vec::new())
    };
    let spread = |seconds| Scenario {
        spread: Duration::from_secs(seconds),
        ..usual(1000, Vec::new())
    };
    let slow = |nodes| {
        let share = 0.01;
        usual(nodes, vec![Fault::Slow { share, rate: 0.1 }])
    };
    let sampled = Scenario {
        membership: Membership::Sampled {
            detection: Duration::from_secs(10),
            known: 64,
        },
        codec: false,
        ..usual(300, Vec::new())
    };
    let lossy = |nodes| Scenario {
        membership: Membership::Gossip,
        gossip_loss: 0.2,
        ..usual(nodes, Vec::new())
    };
    let gone = |nodes| {
        let when = FaultTrigger::OnTwo;
        usual(nodes, vec![Fault::SourceGone { when }])
    };
    // Gossip spreads the accusations. Without it, each node must detect the liar itself.
    let lies = |nodes| Scenario {
        membership: Membership::Gossip,
        ..usual(nodes, vec![Fault::Liars { share: 0.01 }])
    };
    // Lasts until each side has declared the other dead, and heals before the download ends.
    let partitioned = |nodes, at| Scenario {
        membership: Membership::Told {
            detection: Duration::from_secs(2),
        },
        ..usual(
            nodes,
            vec![Fault::Partition {
                share: 0.3,
                at: millis(at),
                until: millis(at + 3000),
            }],
        )
    };
    vec![
        Case::new("crowd-10", ONE_COPY, usual(10, Vec::new())).within(1.02),
        Case::new("crowd-100", ONE_COPY, usual(100, Vec::new())).within(1.04),
        Case::new("source-100-of-100", WITH_LOST_RACES, from(100, 100)).within(1.05),
        Case::new("source-200-of-100", ONE_COPY, from(100, 200)).within(1.13),
        Case::new("source-400-of-100", ONE_COPY, from(100, 400)).within(1.08),
        Case::new("crash-10-of-100", 1.02, usual(100, vec![crash(4000, 0.1)])).within(1.1),
        Case::new("crash-50-of-100", 1.02, usual(100, vec![crash(4000, 0.5)])).within(1.18),
        while_read("crash-while-read-of-100", 100).within(1.15),
        Case::new("slow-of-100", WITH_LOST_RACES, slow(100)).within(1.15),
        Case::new("gossip-loses-a-fifth", ONE_COPY, lossy(100)).within(1.06),
        Case::new("source-gone-of-100", ONE_COPY, gone(100)).within(1.05),
        Case::new("liars-of-100", ONE_COPY, lies(100))
            .within(1.1)
            .catching_liars(),
        Case::new("partition-of-100", 1.1, partitioned(100, 4000)).within(1.25),
        Case::new("partition-while-read-of-100", 2.0, partitioned(100, 1000)).within(1.3),
        Case::new("crowd-300", ONE_COPY, usual(300, Vec::new())).within(1.05),
        Case::new("crowd-300-sampled", ONE_COPY, sampled).within(1.05),
        Case::new("crowd-1000", ONE_COPY, usual(1000, Vec::new())).within(1.06),
        Case::new("source-100", WITH_LOST_RACES, from(1000, 100)).within(1.05),
        Case::new("source-200", ONE_COPY, from(1000, 200)).within(1.13),
        Case::new("source-400", ONE_COPY, from(1000, 400)).within(1.08),
        Case::new("spread-1s-of-1000", ONE_COPY, spread(1)).within(1.08),
        Case::new("spread-10s-of-1000", ONE_COPY, spread(10)).within(1.08),
        Case::new("spread-100s-of-1000", ONE_COPY, spread(100)).within(1.08),
        Case::new("crash-10", 1.02, usual(1000, vec![crash(4000, 0.1)])).within(1.1),
        Case::new("crash-50", 1.02, usual(1000, vec![crash(4000, 0.5)])).within(1.18),
        while_read("crash-while-read", 1000),
        Case::new("slow", WITH_LOST_RACES, slow(1000)).within(1.15),
        Case::new("source-gone", ONE_COPY, gone(1000)).within(1.08),
        Case::new("gossip-loss", ONE_COPY, lossy(1000)).within(1.08),
        Case::new("partition", 1.1, partitioned(1000, 4000)).within(1.3),
        Case::new("partition-while-read", 2.0, partitioned(1000, 1000)).within(1.3),
        Case::new("liars", ONE_COPY, lies(1000))
            .within(1.15)
            .catching_liars(),
    ]
}
