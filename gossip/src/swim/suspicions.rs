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
const PROPAGATION_TIME: Duration = Duration::from_millis(1500);
/// Delay before asking another member.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// A suspicion.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    pub(super) id: Identity,
    pub(super) incarnation: Incarnation,
    due: Now,
    overdue: bool,
}

#[derive(Debug, Default)]
pub(super) struct Suspicions {
    by_peer: BTreeMap<PeerId, Suspicion>,
    by_due: BTreeSet<(Now, PeerId)>,
}

impl Suspicions {
    /// Records that another member suspects `id` and will decide after `timeout`.
    pub(super) fn heard(
        &mut self,
        now: Now,
        id: Identity,
        incarnation: Incarnation,
        timeout: Duration,
    ) {
        let same =
            |suspicion: &Suspicion| suspicion.id == id && suspicion.incarnation == incarnation;
        if !self.by_peer.get(&id.peer).is_some_and(same) {
            let due = now + timeout + PROPAGATION_TIME;
            self.put(Suspicion {
                id,
                incarnation,
                due,
                overdue: false,
            });
        }
    }

    /// A suspicion whose outcome is overdue; the caller drops it or [asks](Self::asked).
    pub(super) fn pop_due(&mut self, now: Now) -> Option<Suspicion> {
        let (due, peer) = *self.by_due.first()?;
        if due > now {
            return None;
        }
        self.by_due.pop_first();
        self.by_peer.remove(&peer)
    }

    /// Marks a suspicion as overdue and schedules a retry.
    pub(super) fn asked(&mut self, now: Now, suspicion: Suspicion) {
        self.put(Suspicion {
            due: now + RETRY_DELAY,
            overdue: true,
            ..suspicion
        });
    }

    /// Whether this suspicion's outcome is overdue, so that the next down record is accepted.
    pub(super) fn is_overdue(&self, id: &Identity, incarnation: Incarnation) -> bool {
        self.by_peer.get(&id.peer).is_some_and(|suspicion| {
            suspicion.overdue && suspicion.id == *id && suspicion.incarnation == incarnation
        })
    }

    pub(super) fn next(&self) -> Option<Now> {
        self.by_due.first().map(|(due, _)| *due)
    }

    fn put(&mut self, suspicion: Suspicion) {
        let due = suspicion.due;
        let peer = suspicion.id.peer;
        if let Some(before) = self.by_peer.insert(peer, suspicion) {
            self.by_due.remove(&(before.due, peer));
        }
        self.by_due.insert((due, peer));
    }
}
