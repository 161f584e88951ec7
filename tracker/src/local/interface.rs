//! The trait [`Tracker`], as each node implements it.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::ids::TaskId;
use crate::output::{BlameReason, Verdict};
use crate::task::{DownloadRequest, Task};
use crate::tracker::{PiecePull, PieceReport, Tracker};

impl Tracker for LocalTracker {
    fn register(&mut self, now: Now, id: TaskId, wish: DownloadRequest) {
        self.register_since(now, id, wish, now);
    }

    fn pull_piece(&mut self, now: Now, id: &TaskId) -> Option<PiecePull> {
        self.tasks
            .get_open(id)?
            .session
            .next_pull(&mut context!(self, now))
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
