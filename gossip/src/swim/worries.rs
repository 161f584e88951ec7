//! Tracks other members' suspicions to detect a missed outcome.
//!
//! In foca, only the node that raised a suspicion times it out. A node that loses the packets with the outcome would
//! consider the suspect alive until it probes the suspect itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use foca::Incarnation;

use super::identity::Identity;
use crate::{Now, PeerId};

/// Typical upper bound on the time for a suspicion's outcome to spread.
const SPREADING: Duration = Duration::from_millis(1500);
/// Delay before asking another member.
const ASK_AGAIN: Duration = Duration::from_secs(3);

/// A suspicion.
#[derive(Clone, Debug)]
pub(super) struct Worry {
    pub(super) id: Identity,
    pub(super) incarnation: Incarnation,
    due: Now,
    overdue: bool,
}

#[derive(Debug, Default)]
pub(super) struct Worries {
    by_peer: BTreeMap<PeerId, Worry>,
    by_due: BTreeSet<(Now, PeerId)>,
}

impl Worries {
    /// Records that another member suspects `id` and will decide after `timeout`.
    pub(super) fn heard(
        &mut self,
        now: Now,
        id: Identity,
        incarnation: Incarnation,
        patience: Duration,
    ) {
        let same = |worry: &Worry| worry.id == id && worry.incarnation == incarnation;
        if !self.by_peer.get(&id.peer).is_some_and(same) {
            let due = now + patience + SPREADING;
            self.put(Worry {
                id,
                incarnation,
                due,
                overdue: false,
            });
        }
    }

    /// A suspicion whose outcome is overdue; the caller drops it or [asks](Self::asked).
    pub(super) fn pop_due(&mut self, now: Now) -> Option<Worry> {
        let (due, peer) = *self.by_due.first()?;
        if due > now {
            return None;
        }
        self.by_due.pop_first();
        self.by_peer.remove(&peer)
    }

    /// Marks a suspicion as overdue and schedules a retry.
    pub(super) fn asked(&mut self, now: Now, worry: Worry) {
        self.put(Worry {
            due: now + ASK_AGAIN,
            overdue: true,
            ..worry
        });
    }

    /// Whether this suspicion's outcome is overdue, so that the next down record is accepted.
    pub(super) fn is_overdue(&self, id: &Identity, incarnation: Incarnation) -> bool {
        self.by_peer.get(&id.peer).is_some_and(|worry| {
            worry.overdue && worry.id == *id && worry.incarnation == incarnation
        })
    }

    pub(super) fn next(&self) -> Option<Now> {
        self.by_due.first().map(|(due, _)| *due)
    }

    fn put(&mut self, worry: Worry) {
        let due = worry.due;
        let peer = worry.id.peer;
        if let Some(before) = self.by_peer.insert(peer, worry) {
            self.by_due.remove(&(before.due, peer));
        }
        self.by_due.insert((due, peer));
    }
}
