//! Finds a moment at which the proxy can close without breaking a download.
//!
//! A download consists of many requests, so a client counts as busy for a short pause after each. A draining proxy serves
//! everybody until no client is busy. Then all listeners and connections close together.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The longest pause between two requests of one download.
pub(crate) const DOWNLOAD_PAUSE: Duration = Duration::from_secs(1);
/// The time that a client needs for another connection, as after a redirect.
const RECONNECTION_PAUSE: Duration = Duration::from_millis(100);

/// What the clients of all listeners are doing.
pub(crate) struct Drain {
    /// All requests.
    pub(crate) requests: InFlightCounter,
    /// The requests of engines that depend on the proxy. Some keep no connection open between two of them.
    pub(crate) pulls: InFlightCounter,
    connections: Mutex<Vec<Weak<Mutex<CounterState>>>>,
    /// Cancelled when the proxy closes.
    pub(crate) closing: CancellationToken,
}

impl Default for Drain {
    fn default() -> Self {
        Self {
            requests: InFlightCounter::new(RECONNECTION_PAUSE),
            pulls: InFlightCounter::new(DOWNLOAD_PAUSE),
            connections: Mutex::default(),
            closing: CancellationToken::new(),
        }
    }
}

impl Drain {
    /// Returns the activity of a new connection, which is busy until it is dropped or has had no work for `pause`.
    pub(crate) fn connection(&self, pause: Duration) -> InFlightCounter {
        let activity = InFlightCounter::new(pause);
        activity.touch();
        let mut all = self.connections.lock();
        if all.len() == all.capacity() {
            all.retain(|work| work.strong_count() > 0);
        }
        all.push(Arc::downgrade(&activity.0));
        activity
    }

    /// Whether no client is busy.
    pub(crate) fn is_idle(&self) -> bool {
        let connections = self.connections.lock();
        let lasting = [&self.requests, &self.pulls].map(|it| Arc::clone(&it.0));
        let mut all = connections.iter().filter_map(Weak::upgrade).chain(lasting);
        all.all(|work| work.lock().is_idle())
    }
}

/// Counts unfinished units of work, such as requests or bytes.
#[derive(Clone)]
pub(crate) struct InFlightCounter(Arc<Mutex<CounterState>>);

struct CounterState {
    unfinished: usize,
    last_finished: Option<Instant>,
    pause: Duration,
}

impl CounterState {
    fn is_idle(&self) -> bool {
        let has_paused = |since: Instant| since.elapsed() >= self.pause;
        self.unfinished == 0 && self.last_finished.is_none_or(has_paused)
    }
}

impl InFlightCounter {
    fn new(pause: Duration) -> Self {
        Self(Arc::new(Mutex::new(CounterState {
            unfinished: 0,
            last_finished: None,
            pause,
        })))
    }

    pub(crate) fn begin(&self, units: usize) {
        self.0.lock().unfinished += units;
    }

    pub(crate) fn finish(&self, units: usize) {
        let mut work = self.0.lock();
        work.unfinished -= units;
        work.last_finished = Some(Instant::now());
    }

    /// Starts the pause again.
    pub(crate) fn touch(&self) {
        self.finish(0);
    }

    /// Begins one unit, which finishes when the guard is dropped.
    pub(crate) fn guard(&self) -> InFlightGuard {
        self.begin(1);
        InFlightGuard(self.clone())
    }
}

/// One unfinished unit of an [`InFlightCounter`].
pub(crate) struct InFlightGuard(InFlightCounter);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.finish(1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_busy_until_silent_or_closed() {
        let drain = Drain::default();
        let connection = drain.connection(DOWNLOAD_PAUSE);
        let request = connection.guard();
        advance(2 * DOWNLOAD_PAUSE).await;
        assert!(!drain.is_idle());
        drop(request);
        assert!(!drain.is_idle());
        advance(DOWNLOAD_PAUSE).await;
        assert!(drain.is_idle());
        connection.touch();
        drop(connection);
        assert!(drain.is_idle());
    }
}
