//! Waits for conditions.

use std::thread;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Waits until `ready` or panics.
pub fn wait_until(what: &str, mut ready: impl FnMut() -> bool) {
    let give_up = Instant::now() + TIMEOUT;
    while !ready() {
        assert!(
            Instant::now() < give_up,
            "{what} did not happen in {TIMEOUT:?}"
        );
        thread::sleep(Duration::from_millis(10));
    }
}
