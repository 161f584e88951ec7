//! A table's state for [races](super::race_admission).

use dfnode_gossip::{Now, PeerId};

/// A table's record of races.
#[derive(Debug, Default)]
pub(super) struct RaceHistory {
    /// Who has the turn, and until when.
    pub(super) current: Option<(PeerId, Now)>,
    pub(super) losses: Option<LostRaces>,
    /// When a single response may be dropped again. Downloads fail if they start over too often.
    pub(super) next_start_over: Now,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct LostRaces {
    pub(super) bytes: u64,
    pub(super) lowest_rate: u64,
    pub(super) until: Now,
}
