//! State shared with the codec to filter incoming records and rewrite outgoing ones.

use std::collections::{BTreeMap, BTreeSet};

use foca::{Incarnation, State};

use super::identity::{Identity, from_record};
use crate::wire::{MemberState, Record};
use crate::{MAX_MEMBERS, PeerId, Rival};

/// Our own identity and all known peers.
pub(super) struct RecordFilter {
    me: Identity,
    leaving: bool,
    known: BTreeSet<PeerId>,
    /// Members that went down, with their incarnation at that time.
    down: BTreeMap<PeerId, (Identity, Incarnation)>,
    /// Records which prove that a down member is alive.
    proofs: Vec<foca::Member<Identity>>,
    /// Suspicions raised by other members.
    suspicions: Vec<(Identity, Incarnation)>,
    /// Whether another member suspects us.
    suspected: bool,
    /// The highest generation seen in a record of ours other than the current one.
    other_generation: Option<u64>,
    /// The newest live record that has our id but is not our current record.
    rival: Option<Rival>,
}

impl RecordFilter {
    pub(super) fn new(me: Identity) -> Self {
        Self {
            me,
            leaving: false,
            known: BTreeSet::new(),
            down: BTreeMap::new(),
            proofs: Vec::new(),
            suspicions: Vec::new(),
            suspected: false,
            other_generation: None,
            rival: None,
        }
    }

    pub(super) fn me(&self) -> &Identity {
        &self.me
    }

    pub(super) fn set_me(&mut self, me: Identity) {
        self.me = me;
    }

    pub(super) fn leave(&mut self) {
        self.leaving = true;
    }

    /// Whether `peer` is known or is this node.
    pub(super) fn knows(&self, peer: &PeerId) -> bool {
        *peer == self.me.peer || self.known.contains(peer)
    }

    /// Whether there is room for `peer`; remembers it if so.
    pub(super) fn admit(&mut self, peer: &PeerId) -> bool {
        if self.known.contains(peer) {
            return true;
        }
        if self.is_full() {
            return false;
        }
        self.known.insert(*peer)
    }

    pub(super) fn forget(&mut self, peer: &PeerId) {
        self.known.remove(peer);
        self.down.remove(peer);
    }

    /// Forgets all peers.
    pub(super) fn forget_all(&mut self) {
        self.known.clear();
        self.down.clear();
        self.proofs.clear();
        self.suspicions.clear();
    }

    pub(super) fn went_down(&mut self, id: Identity, incarnation: Incarnation) {
        self.down.insert(id.peer, (id, incarnation));
    }

    pub(super) fn came_up(&mut self, peer: &PeerId) {
        self.down.remove(peer);
    }

    /// Takes the down members that were seen alive with a higher incarnation.
    pub(super) fn take_proofs(&mut self) -> Vec<foca::Member<Identity>> {
        std::mem::take(&mut self.proofs)
    }

    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= MAX_MEMBERS
    }

    pub(super) fn recount(&mut self, known: BTreeSet<PeerId>) {
        self.known = known;
    }

    pub(super) fn take_suspected(&mut self) -> bool {
        std::mem::take(&mut self.suspected)
    }

    /// Takes the suspicions received from other members.
    pub(super) fn take_suspicions(&mut self) -> Vec<(Identity, Incarnation)> {
        std::mem::take(&mut self.suspicions)
    }

    /// The generation of another record of ours, if the cluster could prefer it to the current one.
    pub(super) fn newer_generation(&mut self) -> Option<u64> {
        self.other_generation
            .take_if(|other| *other < self.me.generation)
            .map_or(self.other_generation, |_older| None)
    }

    pub(super) const fn take_rival(&mut self) -> Option<Rival> {
        self.rival.take()
    }

    /// Filters an incoming record. Drops our other generations, because foca would declare them down and confuse other
    /// members. Drops unknown peers when the cluster is full.
    pub(super) fn incoming(&mut self, record: Record) -> Option<foca::Member<Identity>> {
        if record.member.peer != self.me.peer {
            let known = self
                .admit(&record.member.peer)
                .then(|| from_record(record))?;
            if known.state() == State::Suspect {
                self.suspicions
                    .push((known.id().clone(), known.incarnation()));
            }
            self.proofs
                .extend(self.proves_alive(&known).then(|| known.clone()));
            return Some(known);
        }
        if record.member == *self.me.member() {
            self.suspected |= record.state == MemberState::Suspect;
            return Some(from_record(record));
        }
        let other = record.member.generation;
        // The same record may arrive again before we have moved past it.
        let is_ahead = other >= self.me.generation && self.other_generation < Some(other);
        self.other_generation = self.other_generation.max(Some(other));
        let is_newest = |known: &Rival| known.member.generation < other;
        if record.state != MemberState::Down && self.rival.as_ref().is_none_or(is_newest) {
            let member = record.member;
            self.rival = Some(Rival { member, is_ahead });
        }
        None
    }

    fn proves_alive(&self, record: &foca::Member<Identity>) -> bool {
        record.state() != State::Down
            && self
                .down
                .get(&record.id().peer)
                .is_some_and(|(id, incarnation)| {
                    id == record.id() && record.incarnation() > *incarnation
                })
    }

    /// Rewrites an outgoing record.
    ///
    /// When our record changes, foca announces that the old one is down, and other members would drop us until they
    /// receive the new one. We send the new one instead.
    pub(super) fn outgoing(&self, record: Record) -> Record {
        if record.member.peer != self.me.peer {
            return record;
        }
        if self.leaving {
            // The highest incarnation cannot be refuted.
            return Record {
                incarnation: Incarnation::MAX,
                ..record
            };
        }
        // foca renews its identity before it notifies us, so the down record may still be our current one.
        let renewing = record.state == MemberState::Down && record.member == *self.me.member();
        let me = self.me.member();
        Record {
            member: if renewing { me.renewed() } else { me.clone() },
            incarnation: 0,
            state: MemberState::Alive,
        }
    }
}
