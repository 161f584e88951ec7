//! Counters for the size of a tracker's state.

use super::LocalTracker;

/// The size of a tracker's state. All counters return to zero once no node wants or holds anything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Tasks that this node wants or holds.
    pub tasks: usize,
    /// Tasks that this node coordinates, at any rank.
    pub tables: usize,
    /// Leases on sources that its tables know of.
    pub leases: usize,
    /// Nodes that its tables know to want or hold a task.
    pub registrants: usize,
    /// Tasks with holders known from gossip.
    pub announced: usize,
    /// Peers with pending accusations.
    pub accused: usize,
    /// Queued outputs and pending signatures.
    pub waiting: usize,
}

impl LocalTracker {
    /// The size of this tracker's state. Uploads and downloads have their own methods.
    pub fn footprint(&self) -> Footprint {
        Footprint {
            tasks: self.tasks.len(),
            tables: self.coordinators.len(),
            leases: self.coordinators.leases(),
            registrants: self.coordinators.registrants(),
            announced: self.holders.tasks(),
            accused: self.accusations.len(),
            waiting: self.outputs.len() + self.signing.len(),
        }
    }

    /// How often a new entry has found each of the tracker's large tables full, by the table's name.
    #[doc(hidden)]
    pub const fn times_full(&self) -> [(&'static str, u64); 3] {
        [
            ("coordinator", self.coordinators.times_full()),
            ("holders", self.index.times_full),
            ("tasks", self.tasks.times_full),
        ]
    }
}
