//! Finds out whether this node is short of processor time.
//!
//! It is if most of its timers fire late for a while, although it uses little. A node that is busy with its own downloads
//! uses more, and a single pause delays only one timer. While timers are punctual, the check costs one in two seconds.

use std::time::Duration;

use dfnode_base::ambient::{processor_time, seed, unix_millis};
use dfnode_base::simulated;
use dfnode_view::problems::{Finding, ProblemKind};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::warning_findings::platform;

/// It has no measured figure, so that the findings of all hosts merge.
const SENTENCE: &str = "dfnode is short of processor time, which slows down this host's downloads and those of its peers";
/// The pause between two timers, until one is late.
const CALM_PAUSE: Duration = Duration::from_secs(2);
/// The pause between two timers of a measurement.
const PAUSE: Duration = Duration::from_millis(150);
/// Each pause is longer by up to the period of a cgroup's quota, so that the timers do not fall in step with that.
const JITTER_MS: u64 = 100;
/// A timer that is delayed by this much is late.
const LATE: Duration = Duration::from_millis(20);
/// A measurement lasts at least this long, and has at least so many timers. It ends after so many punctual ones in a row.
const SPAN: Duration = Duration::from_secs(10);
const MIN_TIMERS: u32 = 10;
/// A node that uses a processor divided by this is merely busy.
const BUSY_DIVISOR: u32 = 4;
/// The problem ends this long after the last measurement that has shown it.
const MEMORY_MS: u64 = 60_000;

/// When the node was last found short of processor time, in milliseconds since 1970.
#[derive(Default)]
pub(super) struct CpuPressureCheck(Mutex<Option<u64>>);

impl CpuPressureCheck {
    pub(super) fn finding(&self) -> Option<Finding> {
        let is_current = self
            .0
            .lock()
            .is_some_and(|it| unix_millis().abs_diff(it) < MEMORY_MS);
        is_current.then(|| Finding::saying(ProblemKind::CpuStarved, SENTENCE, platform()))
    }

    pub(super) async fn keep(&self) {
        // Simulated hosts share one process.
        let used = || simulated::host().map_or_else(processor_time, |_| Duration::ZERO);
        loop {
            if is_late(CALM_PAUSE).await && is_starved(|| is_late(PAUSE), used).await {
                if self.finding().is_none() {
                    warn!("{SENTENCE}; {}", ProblemKind::CpuStarved.remedy(platform()));
                }
                *self.0.lock() = Some(unix_millis());
            }
        }
    }
}

/// Sleeps for about `pause`, and returns whether the timer was late.
async fn is_late(pause: Duration) -> bool {
    let timer = sleep(pause + Duration::from_millis(seed() % JITTER_MS));
    let due = timer.deadline();
    timer.await;
    simulated::host().map_or_else(|| due.elapsed(), |host| host.processor_wait()) >= LATE
}

/// Makes one measurement. `used` reads the processor time of the process.
async fn is_starved<F: Future<Output = bool>>(
    mut is_late: impl FnMut() -> F,
    used: impl Fn() -> Duration,
) -> bool {
    let (began, used_before) = (Instant::now(), used());
    let (mut timers, mut late, mut last_late) = (0, 0, 0);
    while timers < MIN_TIMERS || began.elapsed() < SPAN {
        timers += 1;
        if is_late().await {
            (late, last_late) = (late + 1, timers);
        } else if timers - last_late >= MIN_TIMERS {
            return false;
        }
    }
    2 * late > timers && used().saturating_sub(used_before) * BUSY_DIVISOR < began.elapsed()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_or_paused_nodes_are_not_starved() {
        for (delays_ms, used_percent, expected) in [
            (&[60, 30, 0][..], 10, true),
            (&[60, 30, 0], 80, false),
            (&[60, 0, 0], 10, false),
            (&[60_000, 0, 0, 0, 0, 0], 0, false),
        ] {
            let (began, mut delays) = (Instant::now(), delays_ms.iter().cycle());
            let timer = || {
                let delay = Duration::from_millis(*delays.next().unwrap());
                sleep(PAUSE + delay).map(move |()| delay >= LATE)
            };
            let found = is_starved(timer, || began.elapsed() * used_percent / 100).await;
            assert_eq!(found, expected, "{delays_ms:?} at {used_percent}%");
        }
    }
}
