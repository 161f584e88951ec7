//! Copies of tasks that no local caller has asked for.

use std::time::Duration;

use dfnode_gossip::Now;

use super::LocalTracker;
use crate::file::ids::{TaskId, VersionId};
use crate::task::DownloadRequest;

impl LocalTracker {
    /// Registers for a copy from peers, even of a private version. It ends like a caller's download.
    ///
    /// The driver must authorize this task's callers by itself. `named` is for content that is named by its digest. With
    /// `wants_newest`, the version that this node has is compared with the cluster's.
    #[doc(hidden)]
    pub fn register_replica(
        &mut self,
        now: Now,
        id: TaskId,
        named: Option<VersionId>,
        wants_newest: bool,
    ) {
        let wish = DownloadRequest {
            can_read: false,
            credentialed: true,
            named,
            seen: None,
            max_age: if wants_newest {
                Duration::ZERO
            } else {
                ANY_AGE
            },
            part: None,
        };
        self.tasks.get_or_create(now, id).is_replica = true;
        self.register_since(now, id, wish, now);
    }
}

const ANY_AGE: Duration = Duration::from_hours(365 * 24);
