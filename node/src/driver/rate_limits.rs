//! Tells the tracker of each task's rate limit, so that other hosts do not wait for a limited reader.

use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{TaskId, wire};
use tracing::{debug, trace};

use super::Driver;

impl Driver {
    /// Reports the lower of the task's and the host's limit, and whether either is delaying bytes.
    pub(super) fn report_limit(&mut self, now: Now, task: &TaskId) {
        let of_task = self.tasks.limiter(task);
        let both = [&of_task, &self.context.limits.download];
        let rate = both.into_iter().filter_map(Limiter::rate).min();
        let is_reached = both.into_iter().any(Limiter::is_exhausted);
        self.tracker
            .set_limit(now, task, rate.map(ByteRate::get), is_reached);
    }

    /// Handles a peer's rate limit, and skips a message of any other kind.
    pub(super) fn handle_rate_limit(&mut self, now: Now, from: PeerId, bytes: &[u8]) {
        match wire::decode_rate_limit(bytes) {
            Ok(Some(limit)) => self.tracker.handle_rate_limit(now, from, &limit),
            Ok(None) => trace!(peer = %from.short(), "a message of an unknown kind"),
            Err(error) => debug!(peer = %from.short(), %error, "a message was dropped"),
        }
    }
}
