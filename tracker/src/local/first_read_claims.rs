//! The tracker's interface for [claims](crate::task::ClaimState), with which a caller's own request becomes the probe.

use dfnode_gossip::Now;

use super::{LocalTracker, context};
use crate::file::ids::TaskId;
use crate::tracker::Tracker as _;

impl LocalTracker {
    /// Asks for the probe of a file on behalf of a caller that will make the request itself. Returns `false` if this
    /// node knows the task or is not ready. Otherwise [`Self::poll_claim`] answers, unless the task is forgotten first.
    pub fn claim(&mut self, now: Now, id: TaskId) -> bool {
        if !self.ready || self.tasks.contains(&id) {
            return false;
        }
        let mut cx = context!(self, now);
        self.tasks.get_or_create(now, id).begin_claim(&mut cx);
        self.settle(now);
        true
    }

    /// The next answered claim, with the id of its lease if it was granted. Each needs an [end](Self::end_claim).
    pub fn poll_claim(&mut self) -> Option<(TaskId, Option<u64>)> {
        self.answered_claims.pop_front()
    }

    /// Ends a claim. If a caller has registered, a granted probe starts; otherwise the node leaves the task.
    pub fn end_claim(&mut self, now: Now, id: &TaskId) {
        let mut cx = context!(self, now);
        let task = self.tasks.get_mut(id);
        if task.is_some_and(|task| task.end_claim(&mut cx)) {
            self.service_down(now, id);
        }
        self.settle(now);
    }
}
