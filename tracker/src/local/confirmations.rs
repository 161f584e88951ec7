//! The tracker's interface to the [rule for versions](crate::file::version_rule).

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::{TaskId, VersionId};
use crate::file::meta::Freshness;
use crate::file::version_rule::{Need, Ruling};
use crate::protocol::confirmation::Confirmation;
use crate::protocol::message::{Message, Outcome, Registered};

impl LocalTracker {
    /// Decides whether a caller may get its first byte of the version that this node has, and names that version.
    ///
    /// Ask again after [`TaskEvent::Current`](crate::TaskEvent::Current) and [`Meta`](crate::TaskEvent::Meta).
    pub fn ruling(&self, id: &TaskId, need: Need) -> (Ruling, Option<VersionId>) {
        let task = self.tasks.get(id);
        task.map_or((Ruling::Wait, None), |task| {
            (task.ruling(need), task.version())
        })
    }

    /// The evidence to send to `to` just before `message`, if any.
    ///
    /// A node that does not get it asks the source itself, which costs the source one small request per host.
    pub fn confirmation(&self, now: Now, to: &PeerId, message: &Message) -> Option<Confirmation> {
        let Message::Registered(Registered {
            task,
            outcome: Outcome::Welcome {
                meta: Some(meta), ..
            },
            ..
        }) = message
        else {
            return None;
        };
        self.coordinators.confirmation(now, task, to, meta.version)
    }

    /// Handles a coordinator's evidence. It takes effect with the message that follows.
    pub fn handle_confirmation(&mut self, now: Now, confirmation: &Confirmation) {
        if let Some(task) = self.tasks.get_mut(&confirmation.task) {
            task.handle_confirmation(now, confirmation);
        }
    }

    /// Like [`Self::handle_source_unchanged`], with the reply to a request that was made at `asked`, before the read.
    pub fn handle_earlier_reply(
        &mut self,
        now: Now,
        id: &TaskId,
        lease: u64,
        freshness: Freshness,
        asked: Now,
    ) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.handle_source_unchanged(&mut cx, lease, freshness, Some(asked));
        }
        self.settle(now);
    }

    /// How long ago the source last confirmed the version that this node has, if that is known.
    pub fn confirmation_age(&self, now: Now, id: &TaskId) -> Option<Duration> {
        self.tasks.get(id)?.confirmation_age(now)
    }

    /// Whether the version that this node has may be older than `other`, which the source named `age` ago.
    pub fn may_precede(&self, now: Now, id: &TaskId, other: VersionId, age: Duration) -> bool {
        let task = self.tasks.get(id);
        task.is_some_and(|task| task.may_precede(now, other, age))
    }

    /// Ends the task's reads without a failure, because no remaining caller lets this node read the source.
    pub fn stop_reading(&mut self, now: Now, id: &TaskId) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.stop_reading(&mut cx);
        }
        self.settle(now);
    }

    /// Restores a [confirmation age](Self::confirmation_age) from the store. It orders versions and admits no caller.
    pub fn restore_confirmation(
        &mut self,
        now: Now,
        id: TaskId,
        version: VersionId,
        age: Duration,
    ) {
        self.tasks
            .get_or_create(now, id)
            .remember(now, version, age);
        self.settle(now);
    }
}
