//! The tracker's interface for [races](crate::back_to_source::races). With a driver that never calls it, no race begins.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::back_to_source::races::{RaceMessage, RaceMessageBody};
use crate::file::ids::{TaskId, prefix_of};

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
        match message.step {
            RaceMessageBody::Ask { .. }
            | RaceMessageBody::Lost { .. }
            | RaceMessageBody::StartOver => {
                self.coordinators.handle_race(&mut cx, from, message);
            }
            RaceMessageBody::Granted { .. } => {
                if let Some(task) = self.tasks.get_mut(&message.task) {
                    task.begin_race(&mut cx, from, message);
                }
            }
            step @ (RaceMessageBody::ZoneTrial
            | RaceMessageBody::Verdict(_)
            | RaceMessageBody::ReadsForZone) => {
                if let Some(task) = self.tasks.get_mut(&message.task) {
                    task.handle_zone_step(&mut cx, &from, step);
                }
            }
        }
        self.settle(now);
    }

    /// Names the server of a task's callers. What a race shows of a server holds for all its tasks.
    #[doc(hidden)]
    pub fn set_source(&mut self, now: Now, id: &TaskId, authority: &str) {
        if let Some(task) = self.tasks.get_mut(id) {
            let hash = blake3::hash(authority.as_bytes());
            task.source = u64::from_le_bytes(prefix_of(hash.as_bytes()));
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

    /// Whether `peer` is known to be in another zone.
    #[doc(hidden)]
    pub fn is_far(&self, peer: &PeerId) -> bool {
        self.view.is_far(peer)
    }

    /// This node's id.
    #[doc(hidden)]
    pub const fn me(&self) -> PeerId {
        self.view.me()
    }
}
