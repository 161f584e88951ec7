//! Routes incoming messages to their handlers.

use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, Violation, context};
use crate::protocol::message::{Inventory, Message, Outcome};
use crate::task::ClaimState;

impl LocalTracker {
    /// Handles a message from a peer.
    ///
    /// # Errors
    ///
    /// Returns a [`Violation`] if the peer broke the protocol. The message is rejected, and the driver should penalize
    /// the peer or drop the link.
    pub fn handle_message(
        &mut self,
        now: Now,
        from: PeerId,
        message: Message,
    ) -> Result<(), Violation> {
        if self.isolated.contains_key(&from) {
            return Ok(());
        }
        let result = self.dispatch(now, from, message);
        self.settle(now);
        result
    }

    /// Processes the internal effects of an input: messages to this node, peers to isolate, pings and files in line.
    pub(super) fn settle(&mut self, now: Now) {
        loop {
            if let Some((id, holders)) = self.coordinators.poll_displaced() {
                self.note_displaced(now, &id, &holders);
            } else if let Some(message) = self.to_self.pop_front() {
                if let Some(confirmation) = self.confirmation(now, &self.view.me(), &message) {
                    self.handle_confirmation(now, &confirmation);
                }
                if let Some(priority) = self.priority(&message) {
                    self.handle_priority(self.view.me(), priority);
                }
                let limit = self.rate_limit(&message);
                // This node's own messages cannot be violations.
                let _ = self.dispatch(now, self.view.me(), message);
                if let Some(limit) = limit {
                    self.note_rate_limit(now, self.view.me(), &limit);
                }
            } else if let Some((peer, reason)) = self.blamed.pop() {
                self.isolate(now, peer, reason);
            } else if let Some((peer, request)) = self.detector.poll_ping(now) {
                let files = Vec::new();
                context!(self, now).send(peer, Message::Inventory(Inventory { request, files }));
            } else if let Some(id) = self.admission.poll(now, || self.detector.multiplier(now)) {
                if let Some(task) = self.tasks.get_mut(&id) {
                    task.start(&mut context!(self, now));
                }
            } else if self.tasks.is_compaction_due() {
                self.tasks.compact(&mut context!(self, now));
            } else {
                self.tasks.refresh();
                return;
            }
        }
    }

    pub(super) fn dispatch(
        &mut self,
        now: Now,
        from: PeerId,
        message: Message,
    ) -> Result<(), Violation> {
        self.detector.heard(now, &from);
        match message {
            Message::Register(register) => {
                self.note_register(now, &from, &register);
                let holders = self.holders_of(&register.task);
                let mut cx = context!(self, now);
                self.coordinators.handle_register(
                    &mut cx,
                    from,
                    register,
                    &holders,
                    self.index.times_full > 0,
                );
            }
            Message::LeaseReport(report) => {
                let mut cx = context!(self, now);
                self.coordinators.handle_report(&mut cx, from, report);
            }
            Message::ReadDetail(detail) => self.coordinators.handle_read_detail(from, &detail),
            Message::Leave(task) => {
                self.index.forget(&from, task.prefix());
                let mut cx = context!(self, now);
                self.coordinators.handle_leave(&mut cx, from, &task);
            }
            Message::CoordinatorProbe(probe) => {
                if !self.refer_holders(now, &probe.task, from) {
                    let mut cx = context!(self, now);
                    self.coordinators.handle_probe(&mut cx, from, &probe);
                }
            }
            Message::CoordinatorState(state) => {
                let mut cx = context!(self, now);
                self.coordinators.handle_state(&mut cx, from, state);
            }
            Message::Registered(registered) => {
                let mut cx = context!(self, now);
                let outcome = &registered.outcome;
                let counts_on_us = matches!(outcome, Outcome::Welcome { .. } | Outcome::Report);
                if let Some(task) = self.tasks.get_mut(&registered.task) {
                    let (id, acted) = (registered.task, task.acts_alone());
                    let claim = task.claim;
                    task.handle_registered(&mut cx, from, registered);
                    if claim == Some(ClaimState::Asked) && task.claim != claim {
                        let lease = task.claimed_lease().map(|lease| lease.id);
                        self.answered_claims.push_back((id, lease));
                    }
                    task.emit_alone(&mut cx);
                    if acted && !task.acts_alone() {
                        self.coordinators.stop_acting_alone(&mut cx, &id);
                    }
                } else if counts_on_us {
                    // Our `Leave` was lost or reordered. Repeat it, so that no lease waits for this node.
                    cx.send(from, Message::Leave(registered.task));
                }
            }
            Message::Border(border) => {
                let mut cx = context!(self, now);
                if let Some(task) = self.tasks.get_mut(&border.task) {
                    task.handle_border(&mut cx, from, &border);
                }
            }
            Message::Inventory(inventory) => self.handle_inventory(now, from, &inventory),
            Message::InventoryNoted(request) => {
                self.detector.handle_noted(now, &from, request);
                self.outbox.acknowledged(&from, request);
            }
            Message::Hello(_)
            | Message::Batches(_)
            | Message::Have(_)
            | Message::Offer(_)
            | Message::Want(_)
            | Message::Decline(_)
            | Message::Room(_)
            | Message::Cancel(_)
            | Message::Refuse(_)
            | Message::Bye(_)
            | Message::AskDigests(_) => return self.dispatch_session(now, from, message),
        }
        Ok(())
    }

    fn dispatch_session(
        &mut self,
        now: Now,
        from: PeerId,
        message: Message,
    ) -> Result<(), Violation> {
        let Some(id) = message.task() else {
            return Ok(());
        };
        let mut cx = context!(self, now);
        let Some(task) = self.tasks.get_mut(&id) else {
            if matches!(message, Message::Hello(_) | Message::Offer(_)) {
                cx.priorities.lose(from);
                cx.send(from, Message::Bye(id));
            }
            return Ok(());
        };
        let session = &mut task.session;
        session.heard(now, &from);
        match message {
            Message::Hello(hello) => {
                if let Some(meta) = &hello.meta {
                    task.consider_hello(&mut cx, &from, meta);
                }
                if !task.session.handle_hello(&mut cx, from, &hello) {
                    cx.send(from, Message::Bye(id));
                }
                // Like a `Have`, it may bring the length of a stream whose blocks are all held.
                task.finish_if_done(&mut cx);
            }
            Message::Batches(batches) => {
                session
                    .handle_batches(&mut cx, from, batches.batches)
                    .map_err(|_| Violation::BadBatch)?;
            }
            Message::AskDigests(ask) => {
                if !session.handle_ask_digests(&mut cx, from, &ask) {
                    return Err(Violation::NoSuchBlock);
                }
            }
            Message::Have(have) => {
                if !session.handle_have(&mut cx, from, &have) {
                    return Err(Violation::NoSuchBlock);
                }
                task.finish_if_done(&mut cx);
            }
            Message::Offer(offer) => session.handle_offer(&mut cx, from, &offer),
            Message::Want(want) => session.handle_want(&mut cx, from, &want),
            Message::Decline(decline) => {
                session.handle_decline(&mut cx, from, decline.grant, decline.reason);
            }
            Message::Room(_) => session.handle_room(&mut cx, from),
            Message::Cancel(cancel) => session.handle_cancel(&mut cx, from, cancel.block),
            Message::Refuse(refuse) => session.handle_lost(&mut cx, from, refuse.block, true),
            Message::Bye(_) => session.lose(&mut cx, &from),
            Message::Register(_)
            | Message::Registered(_)
            | Message::LeaseReport(_)
            | Message::Leave(_)
            | Message::CoordinatorProbe(_)
            | Message::CoordinatorState(_)
            | Message::Border(_)
            | Message::ReadDetail(_)
            | Message::Inventory(_)
            | Message::InventoryNoted(_) => {}
        }
        Ok(())
    }
}
