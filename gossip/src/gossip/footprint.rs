//! Sizes of the retained state.

use super::Gossip;

/// Sizes of the state retained besides the live members. All of them return to zero in a cluster in which nothing is
/// published and nobody comes or goes, within the longest of the times in [`Config`](crate::Config).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Event slots, those withdrawn included; at most [`MAX_SLOTS`](crate::MAX_SLOTS).
    pub slots: usize,
    /// Origins that are gone and whose slots are kept for a while, or refused.
    pub gone: usize,
    /// Members that are remembered to be down; at most [`MAX_MEMBERS`](crate::MAX_MEMBERS).
    pub down: usize,
    /// Queued broadcasts, local writes and outputs. Broadcasts are limited to twice
    /// [`MAX_BACKLOG`](crate::MAX_BACKLOG).
    pub waiting: usize,
}

impl Gossip {
    /// Returns the sizes of the retained state.
    pub fn footprint(&self) -> Footprint {
        Footprint {
            slots: self.slots.len(),
            gone: self.slots.gone(),
            down: self.swim.down().count(),
            waiting: self.broadcasts.len() + self.outbox.len() + self.outputs.len(),
        }
    }
}
