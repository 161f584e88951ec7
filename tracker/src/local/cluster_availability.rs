//! Tells what the cluster has of a file, without registering for it.

use std::ops::Range;

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::TaskId;

/// The limit on the ranges of one answer. Later ones are left out.
const MAX_RANGES: usize = 1024;

impl LocalTracker {
    /// The ranges of bytes that members have or are fetching, as far as this node knows. A whole file ends at `u64::MAX`.
    #[doc(hidden)]
    pub fn supply(&self, id: &TaskId) -> Vec<Range<u64>> {
        let parts = self
            .holders_of(id)
            .is_empty()
            .then(|| self.coordinators.held_parts(id));
        match parts.flatten() {
            Some(parts) => parts.into_iter().take(MAX_RANGES).collect(),
            None => std::iter::once(0..u64::MAX).collect(),
        }
    }

    /// The member that knows a task's [supply](Self::supply) best, unless that is this node.
    #[doc(hidden)]
    pub fn remote_coordinator(&mut self, now: Now, id: &TaskId) -> Option<PeerId> {
        let first = context!(self, now).coordinators(id).first().copied();
        first.filter(|first| *first != self.view.me())
    }
}
