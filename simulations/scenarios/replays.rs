//! Equal seeds give equal runs.

use dfnode_simulations::{Membership, Report, Scenario};
use dfnode_testkit::sizes::full;

use crate::trial::{Trial, seed};

fn crowd(seed: u64) -> Report {
    let trial = Trial::of(
        "a_run_with_gossip_can_be_replayed",
        &Scenario {
            nodes: if full() { 200 } else { 50 },
            file_bytes: 5_000_000,
            host_bits_per_sec: 200_000_000,
            source_bits_per_sec: 4_000_000_000,
            membership: Membership::Gossip,
            seed,
            ..Scenario::default()
        },
    );
    trial.all_finish(1.0);
    trial.report
}

#[test]
fn a_run_with_gossip_can_be_replayed() {
    let seed = seed(42);
    let (once, again) = (crowd(seed), crowd(seed));
    assert_eq!(once, again, "seed {seed}: the same run twice");
    let other = crowd(seed + 1);
    assert_ne!(
        once.trace_hash, other.trace_hash,
        "another seed is another run"
    );
}
