//! The tracker's interface for [priorities](crate::load::priority). A driver that never calls it has only foreground callers.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::TaskId;
use crate::load::priority::{Priority, PriorityClass};
use crate::protocol::message::Message;

/// The least rate of a read that yields, in bytes per second. At this rate neither end takes it for silent.
const LEAST_READ_RATE: u64 = 16 * 1024;

impl LocalTracker {
    /// Sets whether all local callers of a task are background. Set it before they register, and clear it after the
    /// last has left.
    pub fn set_background(&mut self, now: Now, id: &TaskId, is_background: bool) {
        let has_changed = if is_background {
            self.priorities.background.insert(*id)
        } else {
            self.priorities.background.remove(id)
        };
        if has_changed && let Some(task) = self.tasks.get_mut(id) {
            task.change_priority(&mut context!(self, now));
            self.settle(now);
        }
    }

    /// The priority to send just before `message`, to the same peer, if any.
    pub fn priority(&self, message: &Message) -> Option<Priority> {
        let precedes_hello = matches!(message, Message::Hello(_));
        let has_priority = precedes_hello || matches!(message, Message::Register(_));
        let task = message.task().filter(|_| has_priority)?;
        let hops = self.tasks.get_open(&task)?.session.hops;
        (hops > 0).then_some(Priority {
            task,
            precedes_hello,
            hops,
        })
    }

    /// Handles a peer's priority, which applies to the message that follows it.
    pub fn handle_priority(&mut self, from: PeerId, priority: Priority) {
        self.priorities.note(from, priority);
    }

    /// The source reads that yield at the moment, by task and lease, and the bytes per second that each may receive.
    pub fn read_limits(&self, now: Now) -> Vec<((TaskId, u64), u64)> {
        let downloads = &self.slots.downloads;
        if !downloads.yields(now, PriorityClass::Background) {
            return Vec::new();
        }
        let mut limits = Vec::new();
        for id in &self.priorities.background {
            if let Some(task) = self.tasks.get_open(id) {
                limits.extend(task.background_reads().map(|lease| ((*id, lease), 0)));
            }
        }
        let rate = downloads.background_rate() / limits.len().max(1) as u64;
        for (_, limit) in &mut limits {
            *limit = rate.max(LEAST_READ_RATE);
        }
        limits
    }
}
