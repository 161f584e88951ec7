//! The state of one side's surroundings: which version the source has, and which faults are in effect.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use crate::content::Version;
use crate::story::{Fault, Stage, Story};
use crate::strictness::Ledger;

pub(crate) struct World {
    pub(crate) story: Story,
    /// The previous version and the current one.
    pub(crate) versions: [Version; 2],
    pub(crate) state: Mutex<State>,
    /// Closes the source's connections.
    pub(crate) restarts: Notify,
    /// The stores commit nothing while this is locked.
    pub(crate) commits: tokio::sync::Mutex<()>,
    pub(crate) ledger: Arc<Ledger>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) is_published: bool,
    pub(crate) has_faults: bool,
    /// When each of the registry's tokens was issued.
    pub(crate) tokens: Vec<Instant>,
    /// The faults that happen once and have begun.
    begun: Vec<(Fault, Range<Instant>)>,
}

impl World {
    pub(crate) fn new(story: Story, versions: [Version; 2]) -> Self {
        Self {
            commits: tokio::sync::Mutex::new(()),
            ledger: Arc::default(),
            story,
            versions,
            state: Mutex::default(),
            restarts: Notify::new(),
        }
    }

    pub(crate) fn faults(&self) -> &[Fault] {
        if self.state.lock().has_faults {
            &self.story.faults
        } else {
            &[]
        }
    }

    /// Begins the fault of `stage`, and returns how long the stage takes from now on.
    pub(crate) fn reach(&self, stage: Stage) -> Duration {
        let Some(&fault) = self.faults().iter().find(|it| it.stage() == Some(stage)) else {
            return Duration::ZERO;
        };
        match fault {
            Fault::Slow(_, delay) => delay,
            Fault::SlowOnce(_, length) => self.begin(fault, length) - Instant::now(),
            Fault::LinkDown(_, length) | Fault::Restart(_, length) => {
                self.begin(fault, length);
                Duration::ZERO
            }
            Fault::DeadAddresses(_) | Fault::StuckRequest(_) => Duration::ZERO,
        }
    }

    /// Waits until `stage` is over and its packets have arrived.
    pub(crate) async fn pass(&self, stage: Stage) {
        self.link().await;
        sleep(self.reach(stage) + Duration::from_millis(1)).await;
        self.link().await;
    }

    /// Waits while the link is down.
    pub(crate) async fn link(&self) {
        while let Some(end) = self.end_of(|it| matches!(it, Fault::LinkDown(..))) {
            sleep_until(end).await;
        }
    }

    pub(crate) fn refuses(&self) -> bool {
        self.end_of(|it| matches!(it, Fault::Restart(..))).is_some()
    }

    /// The times in which no connection to the source could be made.
    pub(crate) fn outages(&self) -> Vec<Range<Instant>> {
        let mut begun = self.state.lock().begun.clone();
        begun.retain(|(fault, _)| matches!(fault, Fault::LinkDown(..) | Fault::Restart(..)));
        begun.into_iter().map(|(_, time)| time).collect()
    }

    /// Begins `fault` unless it has begun, and returns its end.
    fn begin(&self, fault: Fault, length: Duration) -> Instant {
        let begun = &mut self.state.lock().begun;
        if let Some((_, time)) = begun.iter().find(|it| it.0 == fault) {
            return time.end;
        }
        info!("{fault:?} begins");
        if matches!(fault, Fault::Restart(..)) {
            self.restarts.notify_waiters();
        }
        let now = Instant::now();
        begun.push((fault, now..now + length));
        now + length
    }

    fn end_of(&self, is_meant: fn(Fault) -> bool) -> Option<Instant> {
        let begun = &self.state.lock().begun;
        let current = begun
            .iter()
            .find(|(fault, time)| is_meant(*fault) && time.contains(&Instant::now()));
        current.map(|(_, time)| time.end)
    }
}
