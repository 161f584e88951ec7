//! Hears and publishes gossip events.

use dfnode_gossip::{Event, EventKind, Now, PeerId, Subject};

use super::{LocalTracker, context};
use crate::file::ids::TaskId;

/// A recovered file is not announced if this many other members have announced all of it.
const ENOUGH_HOLDERS: usize = 2;

impl LocalTracker {
    /// Handles a gossip event.
    pub fn handle_event(&mut self, now: Now, event: &Event) {
        let task = TaskId::from_bytes(*event.subject.as_bytes());
        self.announced.note_heard(now, self.view.others());
        match event.kind {
            EventKind::DownloadStart
            | EventKind::Progress
            | EventKind::Length
            | EventKind::Recover => {
                self.holders.hear(event, &self.view);
            }
            EventKind::FileRemove => {
                self.holders.forget_task(&task);
                self.index.forget_file(&task);
                self.coordinators.forget(&task);
            }
            EventKind::Isolate => {
                self.accused(PeerId::from_bytes(*event.subject.as_bytes()), event.origin);
            }
        }
        self.settle(now);
    }

    /// Handles the removal of a gossip event that was withdrawn or has expired.
    pub fn handle_removed(&mut self, origin: &PeerId, subject: &Subject, kind: EventKind) {
        if kind == EventKind::Isolate {
            self.accusation_ends(&PeerId::from_bytes(*subject.as_bytes()), origin);
        } else {
            let task = TaskId::from_bytes(*subject.as_bytes());
            self.holders.remove(&task, origin, kind);
        }
    }

    /// Publishes the events that are due.
    pub(super) fn tell_cluster(&mut self, now: Now) {
        let mut cx = context!(self, now);
        while let Some(id) = cx.announced.poll_news(now) {
            if let Some(task) = self.tasks.get(&id) {
                task.tell_cluster(&mut cx, false);
            }
        }
        while let Some(id) = cx.announced.poll_recovered(now) {
            if cx.holders.of(&id, cx.view).count() < ENOUGH_HOLDERS
                && let Some(task) = self.tasks.get(&id)
            {
                task.tell_cluster(&mut cx, true);
            }
        }
    }
}
