//! Crowds in which every host has a rate limit.

use std::num::NonZeroU64;
use std::time::Duration;

use super::{crowd, with_zones};
use crate::case::Case;
use crate::scenario::Scenario;

const MB: u64 = 1_000_000;
const GB: u64 = 1000 * MB;
const COPIES: f64 = 1.02;

/// Hosts on fast links, each with a limit of `rate`.
fn limited(nodes: usize, rate: u64, file_bytes: u64) -> Scenario {
    Scenario {
        total_limit: NonZeroU64::new(rate),
        host_bits_per_sec: GB,
        source_bits_per_sec: 10 * GB,
        tcp: true,
        ..crowd(nodes, file_bytes, Vec::new())
    }
}

/// One host has the file before the `receivers` ask for it.
fn held(receivers: usize, rate: u64, file_bytes: u64) -> Scenario {
    Scenario {
        head_start: Duration::from_secs(file_bytes / rate + 5),
        ..limited(receivers + 1, rate, file_bytes)
    }
}

pub(super) fn cases() -> Vec<Case> {
    let zones = with_zones(2, 1000, limited(8, 5 * MB, 300 * MB));
    vec![
        Case::new("limit-1m-crowd", COPIES, limited(8, MB, 10 * MB)).within(1.2),
        Case::new("limit-5m-crowd", COPIES, limited(20, 5 * MB, 100 * MB)).within(1.1),
        Case::new("limit-5m-zones", COPIES, zones)
            .within(1.1)
            .into_zone(1.1),
        Case::new("limit-5m-holder", COPIES, held(4, 5 * MB, 1400 * MB)).within(1.1),
        Case::new("limit-40m-6gb", COPIES, held(5, 40 * MB, 6 * GB)).within(1.1),
        Case::new("limit-1m-6gb", COPIES, held(5, MB, 6 * GB)).within(1.1),
        Case::new("limit-1m-6gb-crowd", COPIES, limited(5, MB, 6 * GB)).within(1.1),
        Case::new("limit-1m-100gb", COPIES, held(1, MB, 100 * GB)).within(1.1),
        Case::new("limit-5m-100gb", COPIES, held(3, 5 * MB, 100 * GB)).within(1.1),
        Case::new(
            "limit-40m-100gb-crowd",
            COPIES,
            limited(5, 40 * MB, 100 * GB),
        )
        .within(1.1),
    ]
}
