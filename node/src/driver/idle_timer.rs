//! Tracks how long the node has been idle, so that an embedded node knows when to exit.

use std::time::Duration;

use dfnode_gossip::Now;
use parking_lot::Mutex;

/// The time at which the node became idle, or `None` while it is busy.
#[derive(Debug)]
pub(crate) struct Activity(Mutex<Option<Now>>);

impl Activity {
    /// Starts in the idle state.
    pub(crate) const fn new(now: Now) -> Self {
        Self(Mutex::new(Some(now)))
    }

    /// Marks the node as busy.
    pub(crate) fn busy(&self) {
        *self.0.lock() = None;
    }

    /// Marks the node as busy or idle.
    pub(crate) fn set(&self, now: Now, is_busy: bool) {
        let mut since = self.0.lock();
        if is_busy {
            *since = None;
        } else {
            since.get_or_insert(now);
        }
    }

    /// How long the node has been idle; `None` while it is busy.
    pub(crate) fn idle_for(&self, now: Now) -> Option<Duration> {
        self.0.lock().map(|since| now - since)
    }
}
