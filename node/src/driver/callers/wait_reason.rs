//! Computes what each download waits for. `get`, `tasks`, the status page and the log all show this result.

use std::time::Duration;

use dfnode_api::access::Decision;
use dfnode_gossip::Now;
use dfnode_tracker::source_retries::MAX_FAILURES;
use dfnode_tracker::{LocalTracker, TaskId, WaitReason};
use futures::FutureExt as _;
use tracing::info;

use super::Callers;
use crate::driver::source_reads::SourceStatus;
use crate::driver::tasks::Tasks;

/// How often callers are told the reason.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// A task that gains no block for this long is logged. The time doubles with each line.
const FIRST_LOG_AFTER: Duration = Duration::from_secs(5);

/// Measures how long a task with callers has gained no block.
pub(super) struct StallTimer {
    bytes: u64,
    since: Now,
    log_after: Duration,
}

impl StallTimer {
    pub(super) const fn new(now: Now, bytes: u64) -> Self {
        Self {
            bytes,
            since: now,
            log_after: FIRST_LOG_AFTER,
        }
    }

    /// Records the task's size. Returns the length of the stall when a log line is due.
    fn update(&mut self, now: Now, bytes: u64) -> Option<Duration> {
        if bytes != self.bytes {
            *self = Self::new(now, bytes);
        }
        let stalled = now.saturating_since(self.since);
        if stalled < self.log_after {
            return None;
        }
        self.log_after = stalled * 2;
        Some(stalled)
    }
}

impl Callers {
    /// What the callers of a task wait for. `None` if it has none, or they only have to read the cache.
    pub(in crate::driver) fn wait_reason(
        &self,
        tracker: &LocalTracker,
        tasks: &Tasks,
        task: TaskId,
    ) -> Option<WaitReason> {
        self.active.get(&task)?;
        if tasks.is_reserving(task) {
            return Some(WaitReason::Room);
        }
        let readers = self.context.windows.readers_of(task);
        let reason =
            readers.map_or_else(|| tracker.wait_reason(&task), |readers| readers.wait_reason);
        let Some(reason) = reason else {
            let mut callers = self.callers_of(task);
            let is_pending = callers.any(|(_, one)| *one.decision.borrow() == Decision::Pending);
            if is_pending {
                return Some(WaitReason::Validation);
            }
            let is_writing = self.context.store.is_writing(task);
            return is_writing.then_some(WaitReason::Room);
        };
        if reason == WaitReason::Source && self.context.source.is_queued(task.as_bytes()) {
            return Some(WaitReason::Limit);
        }
        // A transfer may be slow for a local reason.
        if matches!(reason, WaitReason::Source | WaitReason::Peers) {
            if self.context.store.write_capacity().now_or_never().is_none() {
                return Some(WaitReason::Room);
            }
            if tasks.limiter(&task).is_exhausted() || self.context.limits.download.is_exhausted() {
                return Some(WaitReason::Limit);
            }
        }
        Some(reason)
    }

    /// Tells the callers of a task what its source does.
    pub(in crate::driver) fn publish_notice(&self, notice: &SourceStatus) {
        let (SourceStatus::Sending(task) | SourceStatus::Failed(task, _)) = notice;
        let mut names = self.callers_of(*task).map(|(_, it)| &it.request.content);
        let first = names.next();
        let has_one_source = names.all(|name| Some(name) == first);
        for (_, caller) in self.callers_of(*task) {
            let (wait, url) = (&caller.wait_reason, &caller.request.url);
            match notice {
                SourceStatus::Sending(_) => wait.note_source_data(),
                // The failure may be that of another caller's source, and may name it.
                SourceStatus::Failed(..) if !has_one_source => {}
                SourceStatus::Failed(_, failure) => wait.note_failure(url, failure, MAX_FAILURES),
            }
        }
    }

    /// When [`Self::publish_wait_reasons`] is due. An idle node does not wake up for it.
    pub(in crate::driver) fn wait_reasons_due(&self) -> Option<Now> {
        (!self.active.is_empty()).then(|| self.wait_reasons_published + PUBLISH_INTERVAL)
    }

    /// Tells callers what they wait for, and logs the tasks that make no progress.
    pub(in crate::driver) fn publish_wait_reasons(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &Tasks,
    ) {
        self.wait_reasons_published = now;
        let active: Vec<TaskId> = self.active.keys().copied().collect();
        for task in active {
            // The limit changes when a caller leaves, and a low one can hold back a read's first bytes for long.
            tasks.report_limit(now, tracker, &task);
            let reason = self.wait_reason(tracker, tasks, task);
            for (_, caller) in self.callers_of(task) {
                let own = caller
                    .awaits_digest(tasks, task)
                    .then_some(WaitReason::Digest);
                caller.wait_reason.set(own.or(reason));
            }
            let readers = self.context.windows.readers_of(task).unwrap_or_default();
            let bytes = self.context.store.readable_bytes(task) + readers.passed_bytes;
            let stalled = self
                .active
                .get_mut(&task)
                .and_then(|stall| stall.update(now, bytes));
            if let (Some(reason), Some(stalled)) = (reason, stalled) {
                info!(url = %tasks.url(task), seconds = stalled.as_secs(), task = %task.short(), "a download is waiting for {reason}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_logged_with_backoff() {
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        let mut stall = StallTimer::new(at(0), 0);
        // A block arrives after 30 s.
        let is_logged = |second: &u64| stall.update(at(*second), second / 30).is_some();
        assert_eq!(
            (0..45).filter(is_logged).collect::<Vec<_>>(),
            [5, 10, 20, 35, 40]
        );
    }
}
