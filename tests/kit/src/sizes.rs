//! Selects small or full-size runs.

use std::env;

use crate::skip::skip;

/// Returns whether `DFNODE_FULL=1` selects the README's sizes and times, which need an idle machine. Otherwise tests
/// use small sizes and check results, not times.
pub fn full() -> bool {
    env::var("DFNODE_FULL").as_deref() == Ok("1")
}

/// Returns how many seeds, rounds or seconds a test plays. `DFNODE_ROUNDS=10` multiplies the `long` form's by ten.
pub fn rounds(short: u64, long: u64) -> u64 {
    let factor = env::var("DFNODE_ROUNDS").map_or(1, |text| {
        text.parse().expect("DFNODE_ROUNDS must be a whole number")
    });
    if full() { long * factor } else { short }
}

/// Returns whether a test that is only a long form must end, and reports it as skipped then.
pub fn skips_long_form() -> bool {
    if !full() {
        skip("needs DFNODE_FULL=1");
    }
    !full()
}
