//! Reconciles conflicting views of which members are down.
//!
//! foca treats down as final: a member wrongly declared down must rejoin with a newer generation. That works for
//! gossip, which reaches the member within a second. When a partition heals, it would take down all members at once.
//! Therefore a down record from a push/pull only raises a suspicion, a refutation revives the member, and a node that
//! has lost all members resets its state.

use std::collections::{BTreeMap, BTreeSet};

use foca::{Incarnation, State, Timer};

use super::identity::Identity;
use super::suspicions::Suspicions;
use super::timers::Timers;
use super::{Swim, SwimOutput, new_foca, timing};
use crate::wire::{MemberState, Record};
use crate::{Now, PeerId};

impl Swim {
    /// Merges another node's records, and gossips the new ones if `relay` is set.
    ///
    /// Down records of unknown members are skipped; otherwise nodes that forget the dead at different times would keep
    /// reintroducing them. A down record of a member that we see alive becomes a suspicion, because the other node may
    /// have been partitioned. A live member refutes it.
    pub(crate) fn apply(&mut self, now: Now, records: Vec<Record>, relay: bool) {
        if self.left {
            return;
        }
        self.recount_if_full(now);
        let mut usable = Vec::with_capacity(records.len());
        let mut contested = BTreeMap::new();
        for record in records {
            let vetted = {
                let mut filter = self.filter();
                let known = filter.knows(&record.member.peer);
                let usable = known || record.state != MemberState::Down;
                usable.then(|| filter.incoming(record)).flatten()
            };
            match vetted {
                Some(dead)
                    if dead.state() == State::Down && dead.incarnation() < Incarnation::MAX =>
                {
                    contested.insert(dead.id().peer, dead);
                }
                other => usable.extend(other),
            }
        }
        let suspects = self.turn_into_suspects(&mut contested);
        usable.extend(contested.into_values());
        // Only a broken codec could fail here, and ours cannot.
        let _infallible = self
            .foca
            .apply_many(usable.into_iter(), relay, &mut self.runtime);
        let accused: BTreeSet<PeerId> = suspects.iter().map(|suspect| suspect.id().peer).collect();
        let _infallible = self
            .foca
            .apply_many(suspects.into_iter(), true, &mut self.runtime);
        self.drain(now);
        self.start_suspicion_timers(now, &accused);
        self.after(now);
    }

    /// Takes the members that we see alive from `dead`. They become suspects unless we accept that they are down.
    fn turn_into_suspects(
        &self,
        dead: &mut BTreeMap<PeerId, foca::Member<Identity>>,
    ) -> Vec<foca::Member<Identity>> {
        if dead.is_empty() {
            return Vec::new();
        }
        let contested = self
            .records()
            .filter(|record| record.state() != State::Down);
        contested
            .filter_map(|record| {
                let claim = dead.remove(&record.id().peer)?;
                let state = if self.believes(&claim, record) {
                    State::Down
                } else {
                    State::Suspect
                };
                Some(foca::Member::new(
                    claim.id().clone(),
                    claim.incarnation(),
                    state,
                ))
            })
            .collect()
    }

    /// Whether to accept a down record of a member that we see alive. We do if it is about another generation or
    /// resolves an overdue suspicion.
    fn believes(&self, claim: &foca::Member<Identity>, ours: &foca::Member<Identity>) -> bool {
        let awaited = || {
            ours.state() == State::Suspect
                && claim.incarnation() >= ours.incarnation()
                && self.suspicions.is_overdue(ours.id(), ours.incarnation())
        };
        claim.id() != ours.id() || awaited()
    }

    /// Tracks the suspicions raised by other members.
    pub(super) fn track_suspicions(&mut self, now: Now) {
        let suspicions = self.filter().take_suspicions();
        if suspicions.is_empty() {
            return;
        }
        let timeout = timing::suspicion_timeout(&self.config, self.size());
        for (id, incarnation) in suspicions {
            self.suspicions.heard(now, id, incarnation, timeout);
        }
    }

    /// Requests a push/pull for suspicions whose outcome is overdue.
    pub(super) fn check_overdue_suspicions(&mut self, now: Now) {
        while let Some(suspicion) = self.suspicions.pop_due(now) {
            if self.is_suspect(&suspicion.id, suspicion.incarnation) {
                self.news.push_back(SwimOutput::SuspicionOverdue);
                self.suspicions.asked(now, suspicion);
            }
        }
    }

    /// Starts the timers for suspicions that we raised. In foca, only the node that raised a suspicion times it out.
    fn start_suspicion_timers(&mut self, now: Now, accused: &BTreeSet<PeerId>) {
        let Some(token) = self.token else { return };
        if accused.is_empty() {
            return;
        }
        let timeout = timing::suspicion_timeout(&self.config, self.size());
        let waiting: Vec<_> = self
            .records()
            .filter(|record| {
                record.state() == State::Suspect && accused.contains(&record.id().peer)
            })
            .map(|record| Timer::ChangeSuspectToDown {
                member_id: record.id().clone(),
                incarnation: record.incarnation(),
                token,
            })
            .collect();
        for timer in waiting {
            self.timers
                .add(now + self.health.stretch(&timer, timeout), timer);
        }
    }

    /// Revives down members that have since refuted the suspicion. foca itself treats down as final.
    pub(super) fn revive(&mut self, now: Now) {
        let proofs = self.filter().take_proofs();
        for proof in proofs {
            let _infallible = self
                .foca
                .handle_timer(Timer::RemoveDown(proof.id().clone()), &mut self.runtime);
            let _infallible = self
                .foca
                .apply_many(std::iter::once(proof), true, &mut self.runtime);
        }
        self.drain(now);
    }

    /// Resets the membership state when no live member is left. We were probably partitioned, and our down records
    /// would take down the whole cluster when the partition heals.
    pub(super) fn start_over_if_cut_off(&mut self) {
        if !std::mem::take(&mut self.is_cut_off) || self.foca.num_members() > 0 || self.left {
            return;
        }
        let known = self
            .records()
            .map(|record| (record.id().peer, record.id().member().clone()));
        self.lost = known.collect();
        self.goodbyes.retain(|peer| self.lost.contains_key(peer));
        let me = self.me().renewed();
        let id = Identity::new(me.clone());
        self.filter().forget_all();
        self.filter().set_me(id.clone());
        self.foca = new_foca(&self.config, id, &mut self.seeds, &self.filter);
        self.timers = Timers::default();
        self.suspicions = Suspicions::default();
        self.token = None;
        self.configured_size = 1;
        self.news.push_back(SwimOutput::Renewed(me));
    }
}
