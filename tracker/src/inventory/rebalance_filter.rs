//! Finds the files whose coordinators a change of the membership may have moved, without ranking all members for each.
//!
//! A member that joins or leaves concerns a file only if fewer than two others score higher. The search for those two
//! ends after about `2 ln(members)` scores on average, which is 15 for 1,000 members, and needs no state for each file.

use std::collections::BTreeSet;

use dfnode_gossip::PeerId;

use super::TOLD_COORDINATORS;
use crate::file::ids::TaskId;
use crate::peers::membership::score;

/// The membership when a round began. A later change gets a round of its own.
#[derive(Debug)]
pub(crate) struct RebalanceFilter {
    changed: Vec<PeerId>,
    unchanged: Vec<PeerId>,
}

impl RebalanceFilter {
    /// `eligible` are the members that upload and are not isolated.
    pub(crate) fn new(changed: BTreeSet<PeerId>, eligible: impl Iterator<Item = PeerId>) -> Self {
        Self {
            unchanged: eligible.filter(|peer| !changed.contains(peer)).collect(),
            changed: changed.into_iter().collect(),
        }
    }

    /// Whether a changed member may be, or have been, one to which `task` is listed. Adds its work to `scores`.
    pub(crate) fn passes(&self, task: &TaskId, scores: &mut usize) -> bool {
        let Some(best) = self.changed.iter().map(|peer| score(task, peer)).max() else {
            return false;
        };
        let mut higher = 0;
        let settled = self.unchanged.iter().position(|peer| {
            higher += usize::from(score(task, peer) > best);
            higher == TOLD_COORDINATORS
        });
        *scores += self.changed.len() + settled.map_or(self.unchanged.len(), |at| at + 1);
        settled.is_none()
    }
}
