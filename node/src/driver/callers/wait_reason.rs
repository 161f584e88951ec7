//! Computes what each download waits for. `get`, `tasks`, the status page and the log all show this result.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::{SourceFailure, TaskId, WaitReason};
use futures::FutureExt as _;
use tracing::info;

use crate::driver::Driver;
use crate::driver::access::AccessDecision;
use crate::driver::tasks::{Entry, FileState, Waiting};

/// How often callers are told the reason.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// A task that gains no block for this long is logged. The time doubles with each line.
const FIRST_LOG_AFTER: Duration = Duration::from_secs(5);
/// The number of failed reads in a row after which a coordinator gives up.
const SOURCE_ATTEMPTS: u32 = 5;

/// Measures how long a task with callers has gained no block.
pub(in crate::driver) struct Stall {
    bytes: u64,
    since: Now,
    log_after: Duration,
}

impl Stall {
    pub(in crate::driver) const fn new(now: Now, bytes: u64) -> Self {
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

impl Driver {
    /// What the callers of a task wait for. `None` if it has none, or they only have to read the cache.
    pub(in crate::driver) fn wait_reason(
        &self,
        task: &TaskId,
        entry: &Entry,
    ) -> Option<WaitReason> {
        if entry.callers.is_empty() {
            return None;
        }
        if matches!(entry.file, FileState::Reserving) {
            return Some(WaitReason::Room);
        }
        let Some(reason) = self.tracker.wait_reason(task) else {
            let mut callers = entry.callers.values();
            let is_pending = callers.any(|one| *one.access.borrow() == AccessDecision::Pending);
            return is_pending.then_some(WaitReason::Validation);
        };
        // A transfer may be slow for a local reason.
        if matches!(reason, WaitReason::Source | WaitReason::Peers) {
            if self.context.store.room().now_or_never().is_none() {
                return Some(WaitReason::Room);
            }
            if entry.limiter.is_exhausted() || self.context.limits.download.is_exhausted() {
                return Some(WaitReason::Limit);
            }
        }
        Some(reason)
    }

    /// Tells the callers of `task` that the source is sending.
    pub(in crate::driver) fn publish_source_bytes(&self, task: &TaskId) {
        for caller in self.callers_of(task) {
            caller.wait_reason.reset_source();
        }
    }

    /// Tells the callers of `task` that a request to the source has failed.
    pub(in crate::driver) fn publish_source_failure(&self, task: &TaskId, failure: &SourceFailure) {
        for caller in self.callers_of(task) {
            let (wait, url) = (&caller.wait_reason, &caller.request.url);
            wait.note_failure(url, failure, SOURCE_ATTEMPTS);
        }
    }

    fn callers_of(&self, task: &TaskId) -> impl Iterator<Item = &Waiting> {
        let entry = self.tasks.entries.get(task);
        entry.into_iter().flat_map(|entry| entry.callers.values())
    }

    /// When [`Self::publish_wait_reasons`] is due. An idle node does not wake up for it.
    pub(in crate::driver) fn wait_reasons_due(&self) -> Option<Now> {
        (!self.tasks.active.is_empty()).then(|| self.wait_reasons_published + PUBLISH_INTERVAL)
    }

    /// Tells callers what they wait for, and logs the tasks that make no progress.
    pub(in crate::driver) fn publish_wait_reasons(&mut self, now: Now) {
        self.wait_reasons_published = now;
        let mut active = std::mem::take(&mut self.tasks.active);
        for (task, stall) in &mut active {
            // The limit changes when a caller leaves, and a low one can hold back a read's first bytes for long.
            self.report_limit(now, task);
            let Some(entry) = self.tasks.entries.get(task) else {
                continue;
            };
            let reason = self.wait_reason(task, entry);
            for caller in entry.callers.values() {
                caller.wait_reason.set(reason);
            }
            let stalled = stall.update(now, self.context.store.readable_bytes(*task));
            if let (Some(reason), Some(stalled)) = (reason, stalled) {
                let host = entry.url.as_ref().and_then(|url| url.host_str());
                info!(task = %task.short(), host, seconds = stalled.as_secs(), "a download is waiting for {reason}");
            }
        }
        self.tasks.active = active;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_logged_with_backoff() {
        let at = |second: u64| Now::from_micros(second * 1_000_000);
        let mut stall = Stall::new(at(0), 0);
        // A block arrives after 30 s.
        let is_logged = |second: &u64| stall.update(at(*second), second / 30).is_some();
        assert_eq!(
            (0..45).filter(is_logged).collect::<Vec<_>>(),
            [5, 10, 20, 35, 40]
        );
    }
}
