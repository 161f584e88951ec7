//! The tracker's interface for rate limits. The driver enforces them; the tracker keeps them from binding other hosts.

use std::num::NonZeroU64;

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::{BlockIndex, TaskId};
use crate::protocol::message::Message;
use crate::protocol::rate_limit::{DiskLimit, RateLimit};

impl LocalTracker {
    /// Sets the bytes per second that this node may receive of a task, and whether that limit is delaying them. Other
    /// hosts then read the source instead, if they can do so much faster.
    pub fn set_limit(&mut self, now: Now, id: &TaskId, rate: Option<u64>, is_reached: bool) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.set_limit(now, rate, is_reached);
        }
        self.settle(now);
    }

    /// Sets the rate of the disk while it holds up a task. To other hosts, that is like a rate limit.
    #[doc(hidden)]
    pub fn set_disk_limit(&mut self, now: Now, id: &TaskId, limit: Option<DiskLimit>) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.set_disk_limit(now, limit);
        }
        self.settle(now);
    }

    /// Sets the bytes per second at which the driver sends blocks, over all tasks.
    #[doc(hidden)]
    pub const fn set_upload_limit(&mut self, rate: Option<NonZeroU64>) {
        self.slots.upload_limit = rate;
    }

    /// The bytes that the driver should take from a task's download limit, and report with [`Self::handle_paid`]. They
    /// grow when a `Want` is sent.
    #[doc(hidden)]
    pub fn unpaid_bytes(&self, id: &TaskId) -> u64 {
        let task = self.tasks.get_open(id);
        task.map_or(0, |task| task.session.unpaid_bytes())
    }

    /// Reports that a task's download limit has let `bytes` through.
    #[doc(hidden)]
    pub fn handle_paid(&mut self, now: Now, id: &TaskId, bytes: u64) {
        let mut cx = context!(self, now);
        if let Some(task) = self.tasks.get_mut(id) {
            task.session.handle_paid(&mut cx, bytes);
        }
        self.settle(now);
    }

    /// Whether a block that has arrived must wait for the download limit. If so, its request no longer times out, and
    /// the driver asks again after the next payment.
    #[doc(hidden)]
    pub fn hold_if_unpaid(&mut self, from: &PeerId, id: &TaskId, block: BlockIndex) -> bool {
        let task = self.tasks.get_mut(id);
        task.is_some_and(|task| task.session.hold_if_unpaid(from, block))
    }

    /// Sets whether so many reads share this node that each gets only a block at a time. Blocks that no neighbour waits
    /// for are then signed in full batches, because each batch costs a signature and stays in memory.
    pub const fn set_many_reads(&mut self, has_many: bool) {
        self.has_many_reads = has_many;
    }

    /// The limit to send just after `message`, to the same peer, if any.
    pub fn rate_limit(&self, message: &Message) -> Option<RateLimit> {
        let goes_to_coordinator = matches!(message, Message::Register(_) | Message::LeaseReport(_));
        let id = message.task().filter(|_| goes_to_coordinator)?;
        let task = self.tasks.get_open(&id).filter(|task| task.is_wanted())?;
        task.lowest_limit()
    }

    /// Handles a registrant's limit.
    pub fn handle_rate_limit(&mut self, now: Now, from: PeerId, limit: &RateLimit) {
        self.note_rate_limit(now, from, limit);
        self.settle(now);
    }

    pub(super) fn note_rate_limit(&mut self, now: Now, from: PeerId, limit: &RateLimit) {
        let mut cx = context!(self, now);
        self.coordinators.handle_limit(&mut cx, from, limit);
    }
}
