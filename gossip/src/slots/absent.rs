//! Tracks absent origins. Their slots are kept for a while, then dropped and refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{MAX_MEMBERS, Now, PeerId};

/// How long dropped slots are refused. By then every node has dropped them, so none can reintroduce them.
const REFUSE: Duration = Duration::from_hours(1);

#[derive(Debug)]
enum Absence {
    /// The origin's slots are kept until this time.
    Kept(Now),
    /// The origin's slots with a clock up to `horizon` are refused until the time `until`.
    Refused { horizon: u64, until: Now },
}

#[derive(Debug)]
pub(super) struct AbsentOrigins {
    absences: BTreeMap<PeerId, Absence>,
    due: BTreeSet<(Now, PeerId)>,
    keep: Duration,
}

impl AbsentOrigins {
    pub(super) fn new(keep: Duration) -> Self {
        Self {
            absences: BTreeMap::new(),
            due: BTreeSet::new(),
            keep,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.absences.len()
    }

    /// Whether a slot of `origin` with this clock may still be taken in.
    pub(super) fn accepts(&self, origin: &PeerId, clock: u64) -> bool {
        match self.absences.get(origin) {
            Some(Absence::Refused { horizon, .. }) => clock > *horizon,
            Some(Absence::Kept(_)) | None => true,
        }
    }

    pub(super) fn mark_present(&mut self, origin: &PeerId) {
        self.forget(origin);
    }

    /// Starts the expiry timer for the origin's slots, unless it is already running.
    pub(super) fn mark_absent(&mut self, now: Now, origin: PeerId) {
        if !matches!(self.absences.get(&origin), Some(Absence::Kept(_))) {
            let until = now + self.keep;
            self.set(origin, Absence::Kept(until), until);
        }
    }

    pub(super) fn refuse(&mut self, now: Now, origin: PeerId, horizon: u64) {
        let until = now + REFUSE;
        if self.absences.len() < MAX_MEMBERS || self.absences.contains_key(&origin) {
            self.set(origin, Absence::Refused { horizon, until }, until);
        }
    }

    /// The origins whose slots are to be dropped now.
    pub(super) fn take_due(&mut self, now: Now) -> Vec<PeerId> {
        let mut to_drop = Vec::new();
        while let Some((due, origin)) = self.due.first().copied()
            && due <= now
        {
            if matches!(self.absences.get(&origin), Some(Absence::Kept(_))) {
                to_drop.push(origin);
            }
            self.forget(&origin);
        }
        to_drop
    }

    pub(super) fn next(&self) -> Option<Now> {
        self.due.first().map(|(due, _)| *due)
    }

    fn set(&mut self, origin: PeerId, absence: Absence, until: Now) {
        self.forget(&origin);
        self.absences.insert(origin, absence);
        self.due.insert((until, origin));
    }

    fn forget(&mut self, origin: &PeerId) {
        if let Some(Absence::Kept(until) | Absence::Refused { until, .. }) =
            self.absences.remove(origin)
        {
            self.due.remove(&(until, *origin));
        }
    }
}
