//! The tracker's interface for slow peers and an overloaded host.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::back_to_source::budget::BackToSourceReason;
use crate::file::ids::TaskId;
use crate::peers::failure_detector::HostCheckResult;

impl LocalTracker {
    /// The next silent peer whose host the driver should check, by opening a TCP connection to its port. Drain this
    /// after [`LocalTracker::poll_output`]. Without checks, a peer that has paused is treated like a dead one.
    pub fn poll_host_check(&mut self) -> Option<PeerId> {
        self.detector.poll_check()
    }

    /// Reports that the host of a silent peer accepted the connection.
    pub fn handle_host_up(&mut self, peer: &PeerId) {
        self.detector.note_host(peer, HostCheckResult::Up);
    }

    /// Takes back [`Self::handle_host_up`]. A driver that may be slow calls that when a check begins, and this if it fails.
    #[doc(hidden)]
    pub fn handle_host_down(&mut self, peer: &PeerId) {
        self.detector.note_host(peer, HostCheckResult::Silent);
    }

    /// Like [`Self::handle_host_down`], for a host that has refused the connection.
    #[doc(hidden)]
    pub fn handle_host_refusal(&mut self, peer: &PeerId) {
        self.detector.note_host(peer, HostCheckResult::Refuses);
    }

    /// Reports by how much the driver has missed a deadline.
    #[doc(hidden)]
    pub fn note_lateness(&mut self, now: Now, late: Duration) {
        self.detector.note_lateness(now, late);
    }

    /// How long the answers of peers usually wait in queues, here or elsewhere.
    #[doc(hidden)]
    pub fn delay(&self, now: Now) -> Duration {
        self.detector.delay(now)
    }

    /// The factor by which waits for peers grow while answers are slow. It is 1 on a calm host.
    #[doc(hidden)]
    pub fn multiplier(&self, now: Now) -> u32 {
        self.detector.multiplier(now).factor()
    }

    /// Whether the source may be read without a lease, in place of the peers of `task` if that is given. If so, that counts
    /// against the host's budget.
    #[doc(hidden)]
    pub fn allow_back_to_source(
        &mut self,
        now: Now,
        task: Option<TaskId>,
        back_to_source: BackToSourceReason,
    ) -> bool {
        let task = task.and_then(|id| self.tasks.get(&id));
        let mut cx = context!(self, now);
        !task.is_some_and(|task| task.has_tried_source(&cx, back_to_source))
            && cx.allow_back_to_source(back_to_source)
    }
}
