//! Waits for conditions.

use std::thread;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(1);
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// Waits until `ready` or panics.
pub fn wait_until(what: &str, mut ready: impl FnMut() -> bool) {
    let give_up = Instant::now() + TIMEOUT;
    while !poll(&mut ready) {
        assert!(
            Instant::now() < give_up,
            "{what} did not happen in {TIMEOUT:?}"
        );
    }
}

/// Asks `ready` once, and pauses if it says no.
///
/// The pause grows with the time that the question took, so that one which starts a program occupies no processor.
pub fn poll(ready: impl FnOnce() -> bool) -> bool {
    let began = Instant::now();
    let is_ready = ready();
    if !is_ready {
        thread::sleep((4 * began.elapsed()).clamp(MIN_PAUSE, MAX_PAUSE));
    }
    is_ready
}
