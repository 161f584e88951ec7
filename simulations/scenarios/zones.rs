//! Hosts in several zones: about one copy enters each zone, even when hosts die.

use std::time::Duration;

use dfnode_simulations::{Scenario, Zones, usual};

use crate::trial::{Trial, cases, seed};

cases! {
    forty_hosts_in_four_zones => "zones-of-40" trace "336e7332f1644bca",
    forty_hosts_in_four_zones_with_gossip => "zones-with-gossip",
    every_host_in_a_zone_of_its_own => "each-its-own-zone",
    zones_finish_over_slow_trunks => "zones-thin",
    zones_survive_the_death_of_their_readers => "zones-readers-die",
    half_of_all_zones_dies => "zones-half-dies",
}

cases! {
    long forms:
    a_hundred_hosts_in_four_zones => "zones-of-100",
}

#[test]
fn unlabelled_hosts_ignore_zones() {
    let blind = Scenario {
        zones: Some(Zones {
            count: 4,
            trunk_bits_per_sec: 1_000_000_000_000,
            latency: Duration::from_millis(1),
            labelled: false,
        }),
        file_bytes: 20_000_000,
        seed: seed(7),
        ..usual(40, Vec::new())
    };
    let trial = Trial::of("unlabelled_hosts_ignore_zones", &blind);
    trial.all_finish(1.0);
    let into = &trial.report.copies_into_zone;
    trial.check(
        into.iter().all(|copies| *copies > 2.0),
        format_args!("the labels are what keeps blocks within a zone, or {into:?} says little"),
    );
}
