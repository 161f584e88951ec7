//! The tracker's interface for [races](crate::races). With a driver that never calls it, no race begins.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::ids::TaskId;
use crate::races::{RaceMessage, RaceStep};

impl LocalTracker {
    /// The next message about a race. Its receiver may be this node.
    #[doc(hidden)]
    pub fn poll_race_message(&mut self) -> Option<(PeerId, RaceMessage)> {
        self.races.poll_message()
    }

    /// Handles a message about a race.
    #[doc(hidden)]
    pub fn handle_race_message(&mut self, now: Now, from: PeerId, message: &RaceMessage) {
        if self.isolated.contains_key(&from) {
            return;
        }
        let mut cx = context!(self, now);
        if !matches!(message.step, RaceStep::Granted { .. }) {
            self.coordinators.handle_race(&mut cx, from, message);
        } else if let Some(task) = self.tasks.get_mut(&message.task) {
            task.begin_race(&mut cx, from, message);
        }
        self.settle(now);
    }

    /// Notes that the block which was just accepted came as a delta that was `saved` bytes shorter.
    #[doc(hidden)]
    pub fn note_delta(&mut self, now: Now, id: &TaskId, saved: u64) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.note_delta(saved);
        }
        self.settle(now);
    }

    /// Whether a read is a race. The download does not depend on it, so its failure concerns no caller.
    #[doc(hidden)]
    pub fn is_race(&self, id: &TaskId, lease: u64) -> bool {
        let task = self.tasks.get_open(id);
        task.is_some_and(|task| task.is_race(lease))
    }

    /// This node's id.
    #[doc(hidden)]
    pub const fn me(&self) -> PeerId {
        self.view.me()
    }
}
