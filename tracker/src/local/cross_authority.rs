//! What a driver needs for content whose callers name different authorities.

use dfnode_gossip::Now;

use super::LocalTracker;
use crate::file::ids::{TaskId, VersionId};

impl LocalTracker {
    /// Says that a waiting caller may read `version` from its own authority, although a later caller has named another.
    #[doc(hidden)]
    pub fn allow_reading(&mut self, now: Now, id: &TaskId, version: VersionId) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.allow_reading(now, version);
        }
        self.settle(now);
    }

    /// The bytes that this node or its neighbours have, and whether the rest has yet to be read from the source.
    #[doc(hidden)]
    pub fn bytes_nearby(&self, now: Now, id: &TaskId) -> Option<(u64, bool)> {
        let task = self.tasks.get_open(id)?;
        let (session, layout) = (&task.session, task.session.meta.as_ref()?.layout);
        let mut nearby = session.nearby(now);
        nearby.unite(&session.have);
        let is_read = session.readers > 0 || task.readers() > 0;
        Some((
            u64::from(nearby.len()) * u64::from(layout.block_bytes()),
            is_read && layout.blocks() != Some(nearby.len()),
        ))
    }
}
