//! Hands the packets and messages of peers to the state machines.

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlameReason, LocalTracker, Tracker as _, wire};
use dfnode_transport::{Close, PacketKind};
use tracing::{debug, trace};

use super::Mesh;

impl Mesh {
    /// Dispatches a decrypted packet.
    pub(in crate::driver) fn handle_packet(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        kind: PacketKind,
        from: PeerId,
        bytes: &Bytes,
    ) {
        match kind {
            PacketKind::Gossip => {
                self.context.stats.gossip_received.add(bytes.len() as u64);
                if let Err(violation) = self.gossip.handle_datagram(now, from, bytes) {
                    self.note_violation(from, &violation);
                }
            }
            PacketKind::Tracker => self.handle_packet_message(now, tracker, from, bytes),
            PacketKind::Glance => self.handle_state_hash(from, bytes),
            PacketKind::Address => self.handle_address_report(now, bytes),
        }
    }

    /// Handles a tracker message that arrived in a packet.
    ///
    /// Any member can forge `from`, so messages that require a link are ignored and violations are not attributed.
    fn handle_packet_message(
        &self,
        now: Now,
        tracker: &mut LocalTracker,
        from: PeerId,
        bytes: &[u8],
    ) {
        self.context.stats.messages_received.add(1);
        match wire::decode(bytes) {
            Ok(Some(message)) if message.needs_link() => {
                trace!(peer = %from.short(), ?message, "a message without its link");
            }
            Ok(Some(message)) => {
                trace!(peer = %from.short(), ?message, "message in a packet");
                if let Err(violation) = tracker.handle_message(now, from, message) {
                    debug!(peer = %from.short(), %violation, "a packet was dropped");
                }
            }
            Ok(None) => handle_other_kind(now, tracker, from, bytes, false),
            Err(error) => debug!(peer = %from.short(), %error, "a packet was dropped"),
        }
    }

    /// Handles a tracker message that arrived over a link.
    pub(in crate::driver) fn handle_message(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        from: PeerId,
        bytes: &[u8],
    ) {
        self.context.stats.messages_received.add(1);
        self.links.touch(now, &from);
        match wire::decode(bytes) {
            Ok(Some(message)) => {
                trace!(peer = %from.short(), ?message, "message");
                if let Err(violation) = tracker.handle_message(now, from, message) {
                    // The sender may be honest, and have been told another length of the file than this node.
                    self.note_violation(from, &violation);
                    self.context.transport.close(&from, Close::Violation);
                }
            }
            Ok(None) => match wire::decode_file_message(bytes) {
                Ok(Some(message)) => tracker.handle_file_message(now, from, message),
                Ok(None) | Err(_) => handle_other_kind(now, tracker, from, bytes, true),
            },
            Err(error) => {
                self.note_violation(from, &error);
                // The messages that a closed link has left in the queue do not count again.
                let is_first = self.links.open(&from).is_some();
                self.context.transport.close(&from, Close::Violation);
                if is_first && self.violations.add(now, from) {
                    tracker.report_error(now, from, BlameReason::Violation);
                }
            }
        }
    }

    pub(super) fn note_violation(&self, from: PeerId, violation: &dyn std::fmt::Display) {
        self.context.stats.violations.add(1);
        debug!(peer = %from.short(), %violation, "a peer broke the protocol");
    }
}

/// Handles a priority, a step of a race, a confirmation or a rate limit, and skips a message of any other kind.
fn handle_other_kind(
    now: Now,
    tracker: &mut LocalTracker,
    from: PeerId,
    bytes: &[u8],
    is_on_link: bool,
) {
    if let Ok(Some(priority)) = wire::decode_priority(bytes) {
        if is_on_link || !priority.needs_link() {
            tracker.handle_priority(from, priority);
        }
        return;
    }
    if let Ok(Some(message)) = wire::decode_race_message(bytes) {
        trace!(peer = %from.short(), ?message, "message");
        return tracker.handle_race_message(now, from, &message);
    }
    match (
        wire::decode_confirmation(bytes),
        wire::decode_rate_limit(bytes),
    ) {
        (Ok(Some(confirmation)), _) => {
            trace!(peer = %from.short(), ?confirmation, "message");
            tracker.handle_confirmation(now, &confirmation);
        }
        (_, Ok(Some(limit))) => tracker.handle_rate_limit(now, from, &limit),
        (Ok(None), Ok(None)) => trace!(peer = %from.short(), "a message of an unknown kind"),
        (Err(error), _) | (_, Err(error)) => {
            debug!(peer = %from.short(), %error, "a message was dropped");
        }
    }
}
