//! Receiving, publishing and relaying events.
//!
//! An *item* is an event on the wire. Items spread by these rules:
//!
//! - Local writes wait 200 ms for a newer one, and are limited to 5 a second, with a burst of 20. Unchanged values send
//!   nothing.
//! - Items go to three members after 50 ms and then every 200 ms, 4·⌈log10(N+1)⌉ times, signed and local ones first.
//! - Items use their own packets. foca's queue (see `gossip/src/swim.rs`) delays an event by 16 s while a third of
//!   3,000 nodes restart.
//! - Items older than 10 minutes spread only by push/pull, because datagrams carry no age.
//! - Withdrawn slots and removals are kept for 24 h, which forwarding does not extend.
//! - A dead origin's slots, except removals, are dropped after 5 minutes and rejected for an hour.
//! - A node withdraws an evicted file's announcement, and claims that it does not repeat within a minute of a restart.

use std::time::Duration;

use bytes::Bytes;
use rand::seq::IteratorRandom;

use super::Gossip;
use crate::slots::{Change, Key, MAX_SLOTS_PER_ORIGIN, expires_on_restart};
use crate::swim::transmissions;
use crate::wire::{Item, KindCode, MAX_EVENTS_BYTES, Unsigned, events_datagram, split_items};
use crate::{EventKind, MAX_BODY_BYTES, Member, Now, Output, PublishError, Subject, Violation};

/// Number of members that each gossip round sends to.
const FANOUT: usize = 3;
/// How long the first pending event waits for others to share its packet.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Older items spread by push/pull only. Datagrams carry no age, so relaying an old tombstone would reset its expiry.
const MAX_RELAY_AGE: Duration = Duration::from_mins(10);
/// An unknown item of at least this age counts as missed by gossip.
const MISSED_AGE: Duration = Duration::from_secs(5);
/// How long a restarted node has to republish its events from before the restart.
const REPUBLISH_TIMEOUT: Duration = Duration::from_mins(1);

impl Gossip {
    /// Applies the items of a datagram and returns the first violation.
    pub(super) fn apply_items(&mut self, now: Now, items: &[u8]) -> Result<(), Violation> {
        let mut verdict = Ok(());
        for item in split_items(items) {
            let taken = item.and_then(|item| self.apply_item(now, item, Duration::ZERO, true));
            verdict = verdict.and(taken);
        }
        verdict
    }

    /// Applies one item written `age` ago, and gossips it if `relay` is set.
    pub(super) fn apply_item(
        &mut self,
        now: Now,
        item: &[u8],
        age: Duration,
        relay: bool,
    ) -> Result<(), Violation> {
        let item = Item::read(item)?;
        if !self.slots.wants(&item, age) {
            return Ok(());
        }
        if !item.is_genuine() {
            return Err(Violation::BadSignature);
        }
        let key = Key::of(&item.event);
        let is_own = key.origin == self.me().peer;
        if is_own && !self.may_inherit(now, &key, &item) {
            return Ok(());
        }
        let (raw, claims) = (item.raw.clone(), item.event.content.is_some());
        if !self.slots.write(now, item, age) {
            return Ok(());
        }
        if is_own && claims && expires_on_restart(key.kind) && !self.written.contains(&key) {
            self.inherited.insert(key, now + REPUBLISH_TIMEOUT);
        }
        self.has_card_news |= key.kind == KindCode::CARD;
        self.learnt += u64::from(age >= MISSED_AGE);
        self.report_changes();
        if key.origin != self.me().peer && self.roster.get(&key.origin).is_none() {
            self.slots.origin_down(now, &key.origin);
        }
        if relay && age < MAX_RELAY_AGE {
            let urgent = key.kind.known().is_some_and(EventKind::is_signed);
            self.queue_broadcast(now, key, raw, urgent);
        }
        Ok(())
    }

    /// Whether to accept a write that names us as its origin but was not made since the last restart.
    fn may_inherit(&mut self, now: Now, key: &Key, item: &Item) -> bool {
        if !self.clock.is_plausible(now, item.event.clock) {
            // The timestamp is implausible. Adopting it could exhaust the clock's range and block our later writes.
            return false;
        }
        if key.kind == KindCode::CARD
            && let Some(card) = self.own_card.clone()
        {
            self.clock.tick(now, item.event.clock);
            let _infallible = self.rewrite(now, key, Some(card));
            return false;
        }
        if self.written.contains(key) && !key.kind.is_signed() {
            // Our clock was further ahead before the restart. Rewrite the current content so that it wins.
            self.clock.tick(now, item.event.clock);
            let content = self.slots.event(key).map(|own| own.body.clone());
            // Only signed kinds can fail here.
            let _infallible = self.rewrite(now, key, content);
            return false;
        }
        true
    }

    /// Withdraws events from before the last restart that were not republished in time.
    pub(super) fn withdraw_inherited(&mut self, now: Now) {
        let due: Vec<Key> = self
            .inherited
            .iter()
            .filter(|(_, until)| **until <= now)
            .map(|(key, _)| *key)
            .collect();
        for key in due {
            self.inherited.remove(&key);
            self.empty_own(now, &key);
        }
    }

    /// Validates a publish request and returns its slot's key.
    pub(super) fn admit_own(
        &self,
        subject: Subject,
        kind: EventKind,
        body: &Bytes,
    ) -> Result<Key, PublishError> {
        if self.left {
            return Err(PublishError::Left);
        }
        if body.len() > MAX_BODY_BYTES {
            return Err(PublishError::BodyTooLarge { length: body.len() });
        }
        let origin = self.me().peer;
        let key = Key {
            subject,
            origin,
            kind: kind.into(),
        };
        if !self.slots.is_filled(&key) && self.slots.filled_by(&origin) >= MAX_SLOTS_PER_ORIGIN {
            return Err(PublishError::TooManySlots);
        }
        Ok(key)
    }

    /// Writes one of our slots, requesting a signature first if needed. `None` empties the slot.
    pub(super) fn rewrite(
        &mut self,
        now: Now,
        key: &Key,
        content: Option<Bytes>,
    ) -> Result<(), PublishError> {
        if key.kind.is_signed() && !self.outbox.takes_unsigned() {
            return Err(PublishError::TooManyUnsigned);
        }
        let write = Unsigned {
            origin: key.origin,
            subject: key.subject,
            kind: key.kind,
            clock: self.clock.tick(now, self.slots.clock_of(&key.subject)),
            content,
        };
        if key.kind.is_signed() {
            let bytes = write.bytes_to_sign();
            let request = self.outbox.await_signature(write);
            self.outputs.push_back(Output::Sign { request, bytes });
        } else {
            self.commit(now, write.finish());
        }
        Ok(())
    }

    pub(super) fn empty_own(&mut self, now: Now, key: &Key) {
        if self.slots.is_filled(key) && self.rewrite(now, key, None).is_err() {
            // Too many writes are waiting for a signature. Retry later.
            self.inherited.insert(*key, now + REPUBLISH_TIMEOUT);
        }
    }

    /// Stores a local write and queues it for gossip.
    pub(super) fn commit(&mut self, now: Now, item: Item) {
        let key = Key::of(&item.event);
        if !self.slots.wants(&item, Duration::ZERO) || !self.slots.write(now, item, Duration::ZERO)
        {
            return;
        }
        if !self.roster.is_empty() {
            self.outbox.add(now, key);
        }
    }

    pub(super) fn flush_outbox(&mut self, now: Now) {
        while let Some(key) = self.outbox.pop_due(now) {
            if let Some(raw) = self.slots.raw(&key).cloned() {
                self.queue_broadcast(now, key, raw, true);
            }
        }
    }

    /// Reports slot changes to the driver, except for its own writes.
    pub(super) fn report_changes(&mut self) {
        let me = self.me().peer;
        for change in self.slots.take_changes() {
            match change {
                Change::Written(event) if event.origin != me => {
                    self.outputs.push_back(Output::Event(event));
                }
                Change::Written(_) => {}
                Change::Emptied { key, kind } => self.report_emptied(key, kind),
            }
        }
    }

    fn report_emptied(&mut self, key: Key, kind: EventKind) {
        self.broadcasts.cancel(&key);
        if key.origin == self.me().peer {
            if self.slots.raw(&key).is_some() {
                // We withdrew it ourselves, so the slot holds our tombstone.
                return;
            }
            self.written.remove(&key);
            self.inherited.remove(&key);
        }
        let Key {
            origin, subject, ..
        } = key;
        self.outputs.push_back(Output::Removed {
            origin,
            subject,
            kind,
        });
    }

    fn queue_broadcast(&mut self, now: Now, key: Key, raw: Bytes, urgent: bool) {
        if self.roster.is_empty() {
            return;
        }
        let times = transmissions(self.roster.len() + 1);
        self.broadcasts.add(key, raw, times, urgent);
        self.next_broadcast.get_or_insert(now + BATCH_DELAY);
    }

    /// Gossips pending events in their own datagrams. In SWIM packets they would queue behind membership updates.
    pub(super) fn broadcast_if_due(&mut self, now: Now) {
        if self.next_broadcast.is_none_or(|due| now < due) {
            return;
        }
        let sender = self.me().peer;
        let targets: Vec<Member> = self
            .roster
            .iter()
            .sample(&mut self.rng, FANOUT)
            .into_iter()
            .cloned()
            .collect();
        for to in targets {
            if self.broadcasts.is_empty() {
                break;
            }
            let items = self.broadcasts.fill(MAX_EVENTS_BYTES);
            let bytes = events_datagram(&sender, &items).into();
            self.outputs.push_back(Output::Datagram { to, bytes });
        }
        self.next_broadcast =
            (!self.broadcasts.is_empty()).then(|| now + self.config.gossip_period);
    }
}
