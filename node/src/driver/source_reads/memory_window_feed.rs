//! Lets a read go on into a [window](crate::driver::memory_windows) when the store has refused its file.
//!
//! The source has sent the bytes or is sending them, so a new request would cost them twice. Such a read decides nothing
//! about the task or its callers. If it fails, they go on as if it had been stopped.
//!
//! A read from the middle of a file would be of no use to a window, so it starts only after the store has decided.

use std::sync::atomic::Ordering;

use dfnode_tracker::{Extent, Lease, ReadPlan, TaskId};

use super::SourceReads;
use super::requests::{ReadKey, Report};
use crate::driver::tasks::{EarlyBlocks, Tasks};

impl SourceReads {
    /// Returns the lease if its read may start now.
    pub(in crate::driver) fn unless_deferred(
        &mut self,
        tasks: &Tasks,
        task: TaskId,
        lease: Lease,
    ) -> Option<Lease> {
        if matches!(&lease.extent, Extent::Blocks { run, .. } if run.start > 0)
            && tasks.awaits_room(task)
        {
            self.deferred.insert(
                ReadKey {
                    task,
                    lease: lease.id,
                },
                lease,
            );
            return None;
        }
        Some(lease)
    }

    /// The next lease that has waited for the store's decision, and has not been stopped.
    pub(in crate::driver) fn poll_deferred(&mut self, tasks: &Tasks) -> Option<(TaskId, Lease)> {
        let key = *self
            .deferred
            .keys()
            .find(|key| !tasks.awaits_room(key.task))?;
        Some((key.task, self.deferred.remove(&key)?))
    }

    /// Gives a new window the `early` blocks, and takes the read that continues them away from the tracker.
    pub(in crate::driver) fn feed_window(
        &mut self,
        tasks: &Tasks,
        task: TaskId,
        early: EarlyBlocks,
    ) {
        let of_task = |lease| ReadKey { task, lease };
        let reads = self.running.range(of_task(0)..=of_task(u64::MAX));
        let rests = reads.filter_map(|(key, read)| Some((*key, read.rest.clone()?)));
        if let Some(key) = tasks.adopt_read(task, early, rests)
            && let Some(read) = self.running.remove(&key)
        {
            read.pace.set(None);
            read.read_ahead_limit.store(u64::MAX, Ordering::Relaxed);
            self.feeding.insert(key, read);
        }
    }

    /// Stops the reads whose window has closed.
    pub(in crate::driver) fn stop_needless_feeds(&mut self, tasks: &Tasks) {
        self.feeding
            .retain(|key, _| tasks.window(key.task).is_some());
    }

    /// Handles the reports of a read that feeds a window. Returns any other report.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the caller handles all other reports"
    )]
    pub(super) fn handle_feed_report(&mut self, tasks: &Tasks, report: Report) -> Option<Report> {
        let feeds = |key: ReadKey| self.feeding.contains_key(&key);
        match report {
            Report::Head { key, plan, .. } if feeds(key) => {
                let meta = tasks.meta(key.task)?.clone();
                let run = self.feeding.get(&key)?.rest.clone()?;
                // The read may have been cancelled.
                let _ = plan.send(Some(ReadPlan { meta, run }));
            }
            Report::Block { key, cut } if feeds(key) => {
                if !self.feeding.get(&key)?.is_pack {
                    self.context.stats.from_source.add(cut.bytes.len() as u64);
                }
                tasks.window(key.task)?.bring(cut.block, cut.bytes);
            }
            Report::IsLocal { key } | Report::Varies { key, .. } | Report::End { key, .. }
                if feeds(key) =>
            {
                self.feeding.remove(&key);
                tasks.window(key.task)?.end_read();
            }
            other => return Some(other),
        }
        None
    }
}
