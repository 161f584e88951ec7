//! Selects small or full-size runs.

use std::env;

/// Returns whether `DFNODE_FULL=1` selects the README's sizes and times, which need an idle machine. Otherwise tests
/// use small sizes and check results, not times.
pub fn full() -> bool {
    env::var("DFNODE_FULL").as_deref() == Ok("1")
}
