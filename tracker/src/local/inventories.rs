//! Sends this node's inventories and indexes those of other nodes.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::TaskId;
use crate::inventory::{RebalanceFilter, Round, SCAN_BATCH, SCAN_SCORES, TOLD_COORDINATORS};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Inventory, Message, Outcome, Register, Registered};

/// How many holders are referred to a new coordinator.
const REFERRED_HOLDERS: usize = 3;

impl LocalTracker {
    /// Schedules the inventories for a member that joined or restarted.
    pub(super) fn note_join(&mut self, now: Now, peer: PeerId) {
        self.rounds.welcome(now, peer);
        if self.ready {
            self.churn.joined.note(now, peer);
        }
    }

    /// Schedules the inventories for the members that take the ranks of a departed one.
    pub(super) fn note_departure(&mut self, now: Now, peer: &PeerId) {
        self.rounds.replace(now, peer);
        self.outbox.forget(peer);
        self.churn.left.note(now, *peer);
    }

    /// Advances the running or due round and sends pending inventories.
    pub(super) fn take_inventory(&mut self, now: Now) {
        if let Some((mut round, begins)) = self.rounds.take(now) {
            if begins && round.is_for_all() {
                self.outbox.begin_round();
            } else if begins {
                round.sieve = Some(self.sieve(now, &round));
            }
            // A leech never uploads, so it lists nothing.
            if !self.view.leech() && self.scan(now, &mut round) {
                self.rounds.put_back(round);
            } else {
                self.outbox.flush();
            }
        }
        self.outbox.release(now, |id| self.tasks.is_at_rest(id));
        self.send_inventories(now);
    }

    fn sieve(&self, now: Now, round: &Round) -> RebalanceFilter {
        let changed = round.newcomers.iter().chain(self.churn.left.recent(now));
        let uploaders = self.view.uploaders();
        let eligible = uploaders.filter(|peer| !self.isolated.contains_key(peer));
        RebalanceFilter::new(changed.copied().collect(), eligible)
    }

    /// Queues the next batch of a round's files. Returns whether more may follow.
    fn scan(&mut self, now: Now, round: &mut Round) -> bool {
        let me = self.view.me();
        let mut cx = context!(self, now);
        let (mut looked_at, mut scores) = (0, 0);
        for (id, is_at_rest) in self.tasks.after(round.after, SCAN_BATCH) {
            if scores >= SCAN_SCORES {
                return true;
            }
            looked_at += 1;
            round.after = Some(id);
            let sieve = round.sieve.as_ref();
            if !is_at_rest || sieve.is_some_and(|sieve| !sieve.passes(&id, &mut scores)) {
                continue;
            }
            scores += cx.view.others();
            let coordinators = cx.coordinators(&id);
            let has_moved = cx.churn.has_lost_rank(now, &id, &coordinators);
            for coordinator in coordinators.iter().take(TOLD_COORDINATORS) {
                if *coordinator == me || !has_moved && !round.is_for(coordinator) {
                    continue;
                }
                if !self.outbox.is_unanswered(coordinator) {
                    match round.wave_of(cx.view, coordinator).filter(|_| !has_moved) {
                        Some(at) => self.outbox.add_later(at, *coordinator, id),
                        None => self.outbox.add(*coordinator, id),
                    }
                } else if coordinators.first() == Some(coordinator)
                    && let Some(task) = self.tasks.get(&id)
                {
                    let request = cx.rng.draw() | 1;
                    task.register_at(&mut cx, *coordinator, request);
                }
            }
        }
        looked_at == SCAN_BATCH
    }

    fn send_inventories(&mut self, now: Now) {
        let due = self.outbox.take_due(now, &mut self.rng);
        let mut cx = context!(self, now);
        for (to, inventory) in due.messages {
            cx.send(to, Message::Inventory(inventory));
        }
        for (coordinator, id) in due.unlisted {
            let is_first = cx.coordinators(&id).first() == Some(&coordinator);
            if let Some(task) = self.tasks.get(&id).filter(|_| is_first) {
                let request = cx.rng.draw() | 1;
                task.register_at(&mut cx, coordinator, request);
            }
        }
    }

    /// Indexes a member's inventory, even if this node is not the files' coordinator in its own view.
    pub(super) fn handle_inventory(&mut self, now: Now, from: PeerId, inventory: &Inventory) {
        for file in &inventory.files {
            self.index.note(now, &from, *file);
        }
        let mut cx = context!(self, now);
        cx.send(from, Message::InventoryNoted(inventory.request));
    }

    /// Updates the index from a registration, so that the holder stays known after the table expires.
    pub(super) fn note_register(&mut self, now: Now, from: &PeerId, register: &Register) {
        let file = register.task.prefix();
        if !register.wants && register.holds == Holds::All && *from != self.view.me() {
            self.index.note(now, from, file);
        } else {
            self.index.forget(from, file);
        }
    }

    /// Indexes the holders of a task without a table, unless others are known. No inventory lists a file that is partial
    /// or has a caller.
    pub(super) fn note_displaced(&mut self, now: Now, id: &TaskId, holders: &[PeerId]) {
        if self.holders_of(id).is_empty() {
            for holder in holders {
                self.index.note(now, holder, id.prefix());
            }
        }
    }

    /// Tells known holders to register with `coordinator`, if that is rank 1 or stands in because this node is full.
    /// That coordinator may not have their inventories yet.
    ///
    /// Returns whether the coordinator's probe should stay unanswered. An answer without a table would let it read the
    /// source before the holders arrive. Without an answer, it waits for the holders and searches for them.
    pub(super) fn refer_holders(&mut self, now: Now, id: &TaskId, coordinator: PeerId) -> bool {
        let holders = self.holders_of(id);
        let mut cx = context!(self, now);
        let ranks = cx.coordinators(id);
        if ranks.first() != Some(&coordinator) && self.coordinators.has_room_for(now, id) {
            return false;
        }
        let may_be_held = !holders.is_empty() || cx.churn.has_lost_rank(now, id, &ranks);
        for holder in holders.into_iter().take(REFERRED_HOLDERS) {
            let redirect = Registered {
                task: *id,
                request: 0,
                outcome: Outcome::Redirect { coordinator },
            };
            cx.send(holder, Message::Registered(redirect));
        }
        may_be_held && !self.coordinators.has_table(id) && self.churn.is_newcomer(now, &coordinator)
    }

    /// The members known to hold the task, possibly including this node.
    pub(super) fn holders_of(&self, id: &TaskId) -> Vec<PeerId> {
        // This node comes first, because it is certainly alive.
        let is_here = !self.view.leech() && self.tasks.is_at_rest(id);
        let mut holders = Vec::from_iter(is_here.then(|| self.view.me()));
        let announced = self.holders.of(id, &self.view);
        for holder in announced.chain(self.index.holders(id, &self.view)) {
            if !holders.contains(&holder) {
                holders.push(holder);
            }
        }
        holders
    }
}
