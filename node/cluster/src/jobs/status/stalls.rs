//! Notices the jobs with a file that gains nothing on this host.
//!
//! The journal of downloads cannot tell that. It has no copies from peers, and sees each retry as a new download.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_node::internal_api::STALLED_AFTER;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

const POLL_PERIOD: Duration = Duration::from_secs(2);

/// The job of each stalled file. An entry lives until its file gains bytes or its transfer ends.
#[derive(Default)]
pub(in crate::jobs) struct Stalls(Mutex<Vec<Weak<u32>>>);

impl Stalls {
    /// Runs the `transfer` of one file of a job. `bytes` says how far it is, or `None` while it need not grow.
    pub(in crate::jobs) async fn watch<T>(
        &self,
        job: u32,
        bytes: impl Fn() -> Option<u64>,
        transfer: impl Future<Output = T>,
    ) -> T {
        let mut transfer = pin!(transfer);
        let (mut known, mut gained, mut entry) = (Some(0), Instant::now(), None);
        loop {
            if let Ok(outcome) = timeout(POLL_PERIOD, &mut transfer).await {
                return outcome;
            }
            let current = bytes();
            if current.is_none() || current != known {
                known = current;
                gained = Instant::now();
                entry = None;
            } else if entry.is_none() && gained.elapsed() >= STALLED_AFTER {
                entry = Some(self.add(job));
            }
        }
    }

    fn add(&self, job: u32) -> Arc<u32> {
        let (entry, mut all) = (Arc::new(job), self.0.lock());
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&entry));
        entry
    }

    pub(in crate::jobs) fn jobs(&self) -> BTreeSet<u32> {
        let all = self.0.lock();
        all.iter().filter_map(Weak::upgrade).map(|it| *it).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_ends_with_progress_or_the_transfer() {
        let (stalls, bytes) = (Stalls::default(), Cell::new(None));
        let transfer = async {
            for (now, seconds, is_stalled) in [
                (Some(0), 55, false),
                (Some(0), 10, true),
                (Some(1), 5, false),
                (None, 100, false),
                (Some(2), 65, true),
            ] {
                bytes.set(now);
                sleep(Duration::from_secs(seconds)).await;
                assert_eq!(stalls.jobs().contains(&7), is_stalled, "{now:?}");
            }
        };
        stalls.watch(7, || bytes.get(), transfer).await;
        assert!(stalls.jobs().is_empty());
    }
}
