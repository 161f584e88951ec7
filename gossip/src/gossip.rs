//! The top-level state machine, which connects the other modules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

use crate::broadcast::BroadcastQueue;
use crate::member::advertised;
use crate::outbox::Outbox;
use crate::roster::Roster;
use crate::slots::{Key, Slots};
use crate::swim::Swim;
use crate::wire::Datagram;
use crate::{
    Config, Event, EventKind, Member, Now, Output, PeerId, PublishError, Rival, SignRequestId,
    Subject, Violation,
};

mod event_dissemination;
mod footprint;
mod hybrid_clock;
mod member_metadata;
mod membership;
mod sync;
mod sync_schedule;

pub use footprint::Footprint;
use hybrid_clock::HybridClock;
use sync_schedule::SyncSchedule;

/// Capacity that the output queue keeps when it is empty.
const RETAINED_OUTPUTS: usize = 32;

/// Membership and events of one node.
///
/// Input methods (`handle_*`, `publish`, `sync_*` and so on) take the current time. After each of them, drain
/// [`poll_output`](Self::poll_output), then call [`poll_timeout`](Self::poll_timeout).
///
/// A node joins by dialling a member and running a push/pull with it. It does not announce itself by datagram.
pub struct Gossip {
    config: Config,
    swim: Swim,
    /// The members that are alive, without ourselves.
    roster: Roster,
    slots: Slots,
    broadcasts: BroadcastQueue,
    /// When the next batch of events is gossiped.
    next_broadcast: Option<Now>,
    outbox: Outbox,
    /// Our slots that were written since the last restart.
    written: BTreeSet<Key>,
    /// Our slots from before the last restart, and when each is withdrawn unless it is written again.
    inherited: BTreeMap<Key, Now>,
    own_card: Option<Bytes>,
    has_card_news: bool,
    clock: HybridClock,
    schedule: SyncSchedule,
    /// Counts membership changes and events that gossip missed. Shows whether a push/pull was useful.
    learnt: u64,
    rng: Xoshiro256PlusPlus,
    outputs: VecDeque<Output>,
    left: bool,
}

impl Gossip {
    /// Creates a node that knows no members. `me` needs at least one address that others can use, or they will refuse
    /// its packets; the first [`MAX_ADDRS`](crate::MAX_ADDRS) such addresses are advertised. Equal seeds and inputs
    /// give equal runs.
    pub fn new(config: Config, mut me: Member, seed: u64, now: Now) -> Self {
        me.addrs = advertised(&me.addrs);
        let config = config.workable();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let clock = HybridClock::new(me.generation, now);
        Self {
            swim: Swim::new(config.clone(), me, rng.next_u64()),
            roster: Roster::new(),
            slots: Slots::new(config.keep_slots_of_down, config.keep_tombstones),
            broadcasts: BroadcastQueue::default(),
            next_broadcast: None,
            outbox: Outbox::new(&config, now),
            written: BTreeSet::new(),
            inherited: BTreeMap::new(),
            own_card: None,
            has_card_news: false,
            clock,
            schedule: SyncSchedule::new(now),
            learnt: 0,
            rng,
            outputs: VecDeque::new(),
            left: false,
            config,
        }
    }

    /// The record that this node advertises.
    pub fn me(&self) -> &Member {
        self.swim.me()
    }

    /// The members that are alive, without ourselves, ordered by [`PeerId`].
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.roster.iter()
    }

    /// Looks up a live member.
    pub fn member(&self, peer: &PeerId) -> Option<&Member> {
        self.roster.get(peer)
    }

    /// Whether a member is down because it has [left](Self::leave), and not because it has stopped answering.
    pub fn has_left(&self, peer: &PeerId) -> bool {
        self.swim.has_left(peer)
    }

    /// Sets how long the members' answers wait in queues, so that an overloaded cluster does not take them for dead.
    #[doc(hidden)]
    pub const fn set_delay(&mut self, delay: std::time::Duration) {
        self.swim.set_delay(delay);
    }

    /// Takes the newest rival of this node's record that has arrived since the last call.
    pub fn take_rival(&mut self) -> Option<Rival> {
        self.swim.take_rival()
    }

    /// The events about `subject`, our own included.
    pub fn events<'a>(&'a self, subject: &Subject) -> impl Iterator<Item = &'a Event> + use<'a> {
        self.slots.events(subject)
    }

    /// Whether at least one push/pull was done.
    pub fn synced(&self) -> bool {
        self.schedule.synced()
    }

    /// Returns the next output. Drain it after each input method.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() {
            // Release the capacity that a burst allocated.
            self.outputs.shrink_to(RETAINED_OUTPUTS);
        }
        output
    }

    /// When [`handle_timeout`](Self::handle_timeout) is due. Calling it late is safe.
    pub fn poll_timeout(&self) -> Option<Now> {
        if self.left {
            return None;
        }
        let inherited = self.inherited.values().copied();
        inherited
            .chain([self.schedule.next()])
            .chain(self.swim.poll_timeout())
            .chain(self.slots.poll_timeout())
            .chain(self.outbox.poll_timeout())
            .chain(self.next_broadcast)
            .min()
    }

    /// Fires the timers that are due.
    pub fn handle_timeout(&mut self, now: Now) {
        if self.left {
            return;
        }
        self.swim.handle_timeout(now);
        self.slots.expire(now);
        self.withdraw_inherited(now);
        self.settle(now);
        self.broadcast_if_due(now);
        self.sync_if_due(now);
    }

    /// Handles a datagram from `from`. The caller must have verified its seal.
    ///
    /// # Errors
    ///
    /// If any part of it is invalid. The valid parts are still applied.
    pub fn handle_datagram(
        &mut self,
        now: Now,
        from: PeerId,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        if self.left {
            return Ok(());
        }
        let handled = match Datagram::read(bytes)? {
            Datagram::Swim(packet) => {
                self.schedule.in_contact_with(from);
                self.swim.handle_packet(now, from, packet)
            }
            Datagram::Events { sender, items } => {
                if sender != from || from == self.me().peer {
                    return Err(Violation::SenderMismatch);
                }
                self.apply_items(now, items)
            }
        };
        self.settle(now);
        handled
    }

    /// Changes our advertised addresses. Other members learn them without marking us down.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "keeps the public signature stable"
    )]
    pub fn set_addrs(&mut self, now: Now, addrs: Vec<SocketAddr>) {
        let addrs = advertised(&addrs);
        if self.left || addrs == self.me().addrs {
            return;
        }
        let me = Member {
            addrs,
            ..self.me().renewed()
        };
        self.swim.change_me(now, me.clone());
        self.outputs.push_back(Output::Renewed(me));
        self.settle(now);
    }

    /// Writes one of our slots. Publishing unchanged content does nothing.
    ///
    /// The write is gossiped after the coalescing delay, subject to the rate limit. A signed kind first produces an
    /// [`Output::Sign`] and takes effect when the signature arrives.
    ///
    /// # Errors
    ///
    /// If a limit is reached or the node has left. Nothing changes in that case.
    pub fn publish(
        &mut self,
        now: Now,
        subject: Subject,
        kind: EventKind,
        body: Bytes,
    ) -> Result<(), PublishError> {
        let key = self.admit_own(subject, kind, &body)?;
        let is_unchanged = |event: &Event| event.body == body && self.written.contains(&key);
        if self.slots.event(&key).is_some_and(is_unchanged) {
            return Ok(());
        }
        self.rewrite(now, &key, Some(body))?;
        self.written.insert(key);
        self.inherited.remove(&key);
        self.settle(now);
        Ok(())
    }

    /// Handles the signature for an [`Output::Sign`]. Invalid and unrequested signatures are dropped.
    pub fn handle_signature(&mut self, now: Now, request: SignRequestId, signature: [u8; 64]) {
        let Some(write) = self.outbox.take_unsigned(request) else {
            return;
        };
        let item = write.finish_signed(&signature);
        if item.is_genuine() && !self.left {
            self.commit(now, item);
            self.settle(now);
        }
    }

    /// Empties one of our slots.
    pub fn withdraw(&mut self, now: Now, subject: Subject, kind: EventKind) {
        if self.left {
            return;
        }
        let key = Key {
            subject,
            origin: self.me().peer,
            kind: kind.into(),
        };
        self.written.remove(&key);
        self.inherited.remove(&key);
        self.outbox.forget_unsigned(&key);
        self.empty_own(now, &key);
        self.settle(now);
    }

    /// Announces that this node leaves. Drain [`poll_output`](Self::poll_output) once more; nothing is sent after that.
    pub fn leave(&mut self, now: Now) {
        if self.left {
            return;
        }
        self.swim.leave(now);
        self.settle(now);
        self.left = true;
    }
}

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip")
            .field("me", self.me())
            .field("members", &self.roster.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
