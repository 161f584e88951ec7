//! The trait [`Tracker`], as each node implements it.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, MAX_TASKS, context};
use crate::file::ids::TaskId;
use crate::output::{BlameReason, Verdict};
use crate::task::{DownloadRequest, Task};
use crate::tracker::{PiecePull, PieceReport, Tracker};

impl Tracker for LocalTracker {
    fn register(&mut self, now: Now, id: TaskId, wish: DownloadRequest) {
        self.register_waiting(now, id, wish, now);
    }

    fn register_waiting(&mut self, now: Now, id: TaskId, wish: DownloadRequest, came: Now) {
        if self.tasks.len() >= MAX_TASKS && !self.tasks.contains(&id) {
            self.tasks.times_full += 1;
            if let Some(idle) = self.tasks.idle() {
                self.tasks.remove(&idle);
                self.slots.forget(&idle);
            }
        }
        let task = self.tasks.get_or_create(now, id);
        let mut cx = context!(self, now);
        task.register(&mut cx, wish, came);
        self.settle(now);
    }

    fn pull_piece(&mut self, now: Now, id: &TaskId) -> Option<PiecePull> {
        // An idle task has nothing to pull, and stays compact.
        self.tasks.get_open(id)?;
        let mut cx = context!(self, now);
        let next = self.tasks.get_mut(id)?.session.next_pull(&mut cx);
        self.settle(now);
        next
    }

    fn report_piece(&mut self, now: Now, report: PieceReport) -> Verdict {
        self.note_flow(now, &report.from);
        let mut cx = context!(self, now);
        let PieceReport {
            from,
            task: id,
            version,
            block,
            digest,
        } = report;
        let verdict = if let Some(task) = self.tasks.get_mut(&id) {
            task.handle_block(&mut cx, from, version, block, digest)
        } else {
            Verdict::Useless
        };
        self.start_file_uploads(id);
        self.settle(now);
        verdict
    }

    fn service_down(&mut self, now: Now, id: &TaskId) {
        if self.tasks.get(id).is_some_and(Task::holds_nothing) {
            // The task has no data, so no eviction would ever remove it.
            self.forget(now, id);
            return;
        }
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.service_down(&mut cx);
        }
        self.settle(now);
    }

    fn report_error(&mut self, now: Now, peer: PeerId, reason: BlameReason) {
        self.set_isolated(now, peer, Some(reason));
    }
}
