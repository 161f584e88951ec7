//! Remembers the members that joined or left so recently that the inventories may not have caught up.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::TOLD_COORDINATORS;
use crate::file::ids::TaskId;
use crate::peers::membership::score;

/// Within this time every holder has heard of a change and has listed its files again.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// Maximum number of joins, and of departures, that are remembered.
const MAX_CHANGES: usize = 4096;

/// Recent changes of the membership.
#[derive(Debug, Default)]
pub(crate) struct Churn {
    pub(crate) joined: MemberChanges,
    pub(crate) left: MemberChanges,
}

/// Members with the time of their change, oldest first.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges(VecDeque<(Now, PeerId)>);

impl MemberChanges {
    pub(crate) fn note(&mut self, now: Now, peer: PeerId) {
        while let Some((at, _)) = self.0.front()
            && (now >= *at + SETTLING_TIME || self.0.len() >= MAX_CHANGES)
        {
            self.0.pop_front();
        }
        self.0.push_back((now, peer));
    }

    pub(crate) fn recent(&self, now: Now) -> impl Iterator<Item = &PeerId> {
        let newest_first = self.0.iter().rev();
        newest_first.map_while(move |(at, peer)| (now < *at + SETTLING_TIME).then_some(peer))
    }
}

impl Churn {
    /// Whether `peer` has just joined or restarted.
    pub(crate) fn is_newcomer(&self, now: Now, peer: &PeerId) -> bool {
        self.joined.recent(now).any(|other| other == peer)
    }

    /// Whether a member that got the inventories for `task` has just left. `ranks` are the present coordinators.
    pub(crate) fn has_lost_rank(&self, now: Now, task: &TaskId, ranks: &[PeerId]) -> bool {
        let last_told = ranks.get(TOLD_COORDINATORS - 1);
        let least = last_told.map_or(0, |rank| score(task, rank));
        let mut gone = self.left.recent(now);
        gone.any(|peer| score(task, peer) >= least && !ranks.contains(peer))
    }
}
