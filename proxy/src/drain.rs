//! Stops taking pulls, while those under way finish.
//!
//! A pull consists of many requests. containerd sends each one to the registry if its mirror refuses it, but other
//! clients depend on the proxy until their last layer. A drain therefore has two steps:
//!
//! 1. While such a client is pulling, the proxy serves the requests that continue a pull and refuses all others.
//! 2. The listener closes, and each connection closes after its last response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// The longest pause between two requests of one pull.
const PULL_PAUSE: Duration = Duration::from_secs(1);

/// How far the proxy is with stopping.
#[derive(Default)]
pub(crate) struct Drain {
    has_begun: AtomicBool,
    /// The registry requests of clients that depend on the proxy.
    pub(crate) pulls: Activity,
    /// Cancelled at the second step.
    pub(crate) closing: CancellationToken,
}

impl Drain {
    /// Whether new pulls are refused.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Runs the first step, and starts the second.
    pub(crate) async fn finish_pulls(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
        self.pulls.idle_for(PULL_PAUSE).await;
        self.closing.cancel();
    }
}

/// Counts unfinished units of work, such as requests or bytes.
#[derive(Clone, Default)]
pub(crate) struct Activity(watch::Sender<Work>);

#[derive(Clone, Copy, Default)]
struct Work {
    unfinished: usize,
    last_finished: Option<Instant>,
}

impl Activity {
    pub(crate) fn begin(&self, units: usize) {
        self.0.send_modify(|work| work.unfinished += units);
    }

    pub(crate) fn finish(&self, units: usize) {
        self.0.send_modify(|work| {
            work.unfinished -= units;
            work.last_finished = Some(Instant::now());
        });
    }

    /// Begins one unit, which finishes when the guard is dropped.
    pub(crate) fn guard(&self) -> ActivityGuard {
        self.begin(1);
        ActivityGuard(self.clone())
    }

    /// Resolves once there has been no work for `pause`, which includes the time before the call.
    pub(crate) async fn idle_for(&self, pause: Duration) {
        let mut changes = self.0.subscribe();
        loop {
            let idle = changes.wait_for(|work| work.unfinished == 0);
            let Ok(Some(since)) = idle.await.map(|work| work.last_finished) else {
                return;
            };
            if timeout_at(since + pause, changes.changed()).await.is_err() {
                return;
            }
        }
    }
}

/// One unfinished unit of an [`Activity`].
pub(crate) struct ActivityGuard(Activity);

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        self.0.finish(1);
    }
}
