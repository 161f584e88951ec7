//! Announces complete files to the cluster by gossip.

use dfnode_gossip::{EventKind, Subject};

use super::Task;
use crate::announced::Admission;
use crate::context::Context;
use crate::events::Progress;
use crate::ids::TaskId;
use crate::output::Output;

impl Task {
    /// Announces the complete file, if the coordinator made this node an announcer and the file's priority is high
    /// enough.
    pub(super) fn announce(&mut self, cx: &mut Context<'_>) {
        if !self.announces || cx.view.leech() || !self.session.is_complete() {
            return;
        }
        let Some(meta) = &self.session.meta else {
            return;
        };
        if self.announced == Some(meta.version) {
            return;
        }
        let bytes = meta.layout.length().unwrap_or_default();
        let members = cx.view.others();
        match cx
            .announced
            .admit(self.session.last_gain, self.id, bytes, members)
        {
            Admission::Refused => return,
            Admission::Admitted => {}
            Admission::Replaces(other) => withdraw(cx, &other),
        }
        self.announced = Some(meta.version);
        let body = Progress {
            version: meta.version,
            quarters: Progress::COMPLETE,
        }
        .encode();
        cx.out.push_back(Output::Publish {
            subject: Subject::from_bytes(*self.id.as_bytes()),
            kind: EventKind::Progress,
            body,
        });
    }

    /// Withdraws the announcement, so that this node is no longer listed as a holder.
    pub(super) fn withdraw_announcement(&mut self, cx: &mut Context<'_>) {
        self.announced = None;
        if cx.announced.remove(&self.id) {
            withdraw(cx, &self.id);
        }
    }
}

fn withdraw(cx: &mut Context<'_>, task: &TaskId) {
    cx.out.push_back(Output::Withdraw {
        subject: Subject::from_bytes(*task.as_bytes()),
        kind: EventKind::Progress,
    });
}
