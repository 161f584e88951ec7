//! Network I/O for the gossip state machine: packets, push/pull exchanges and joining.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Member, Now, PeerId};
use dfnode_tracker::wire;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, info, trace, warn};

use super::{Driver, DriverContext, Report};
use crate::discovery::remembered::{self, MAX_REMEMBERED};
use crate::discovery::{Candidate, Discovery, FoundBy, Tried};
use crate::transport::{Close, ConnectError, Link, PacketKind, SyncReply};

/// Timeout of a push/pull. There is no retry, because push/pulls are periodic.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unanswered state hash requests. At the limit, all are forgotten.
const MAX_HASH_REQUESTS: usize = 64;
/// First byte of a state hash packet that requests the receiver's hash.
const HASH_REQUEST: u8 = 0;
/// First byte of a state hash packet that needs no response.
const HASH_RESPONSE: u8 = 1;
/// Maximum number of concurrent dials to members that answered a ping.
const MAX_ANSWERED: usize = 4;
/// How long the node waits for a configured join address to respond before it serves alone.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The join timeout when the only known addresses are those saved before the last restart.
pub(crate) const REJOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Extra time for resolving join addresses. The system resolver tries the second name server after five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
/// How long members whose names resolved late have to respond.
const LATE_JOIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of joining the cluster and synchronizing with it.
#[derive(Default)]
pub(super) struct Joining {
    /// Push/pulls under way.
    pub(super) syncing: BTreeSet<PeerId>,
    /// Members that were asked for their state hash.
    pub(super) hash_requests: BTreeSet<PeerId>,
    /// Addresses that answered a ping and are being dialled.
    answered: BTreeSet<SocketAddr>,
    /// The member addresses that were last saved.
    pub(super) remembered: Vec<SocketAddr>,
    /// When to start serving even if no member has responded.
    pub(super) give_up_at: Option<Now>,
    pub(super) ready: bool,
    /// The deadline for pending name lookups.
    names_until: Now,
}

impl Joining {
    /// `join_timeout` is `None` if there is no cluster to join.
    pub(super) fn new(now: Now, join_timeout: Option<Duration>) -> Self {
        let give_up_at = join_timeout.map(|join_timeout| now + join_timeout);
        Self {
            give_up_at,
            names_until: give_up_at.unwrap_or(now) + LOOKUP_TIMEOUT,
            ..Self::default()
        }
    }

    /// Extends the join timeout while names are still being resolved.
    pub(super) fn wait_for_names(&mut self, now: Now, discovery: &Discovery) {
        if let Some(at) = &mut self.give_up_at
            && *at <= now
            && now < self.names_until
            && discovery.is_looking_up()
        {
            *at = now + LATE_JOIN_TIMEOUT;
        }
    }
}

impl Driver {
    /// Dispatches a decrypted packet.
    pub(super) fn handle_packet(
        &mut self,
        now: Now,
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
            PacketKind::Tracker => self.handle_packet_message(now, from, bytes),
            PacketKind::Glance => self.handle_state_hash(from, bytes),
        }
    }

    /// Handles a tracker message that arrived in a packet.
    ///
    /// Any member can forge `from`, so messages that require a link are ignored and violations are not attributed.
    fn handle_packet_message(&mut self, now: Now, from: PeerId, bytes: &[u8]) {
        self.context.stats.messages_received.add(1);
        match wire::decode(bytes) {
            Ok(Some(message)) if message.needs_link() => {
                trace!(peer = %from.short(), ?message, "a message without its link");
            }
            Ok(Some(message)) => {
                trace!(peer = %from.short(), ?message, "message in a packet");
                if let Err(violation) = self.tracker.handle_message(now, from, message) {
                    debug!(peer = %from.short(), %violation, "a packet was dropped");
                }
            }
            Ok(None) => trace!(peer = %from.short(), "a message of an unknown kind"),
            Err(error) => debug!(peer = %from.short(), %error, "a packet was dropped"),
        }
    }

    /// Handles a tracker message that arrived over a link.
    pub(super) fn handle_message(&mut self, now: Now, from: PeerId, bytes: &[u8]) {
        self.context.stats.messages_received.add(1);
        self.links.touch(now, &from);
        match wire::decode(bytes) {
            Ok(Some(message)) => {
                trace!(peer = %from.short(), ?message, "message");
                if let Err(violation) = self.tracker.handle_message(now, from, message) {
                    self.note_violation(from, &violation);
                    self.context.transport.close(&from, Close::Violation);
                }
            }
            Ok(None) => trace!(peer = %from.short(), "a message of an unknown kind"),
            Err(error) => {
                self.note_violation(from, &error);
                self.context.transport.close(&from, Close::Violation);
            }
        }
    }

    fn note_violation(&self, from: PeerId, violation: &dyn std::fmt::Display) {
        self.context.stats.violations.add(1);
        debug!(peer = %from.short(), %violation, "a peer broke the protocol");
    }

    /// Compares state hashes with a member, to connect only if they differ.
    ///
    /// A handshake costs 7 kB, more than all other gossip of an idle node. The comparison is skipped if a link exists,
    /// the member is considered down, or this node has not joined yet.
    pub(super) fn compare_state_with(&mut self, member: &Member) {
        let peer = member.peer;
        let connected = self.context.transport.link(&peer).is_some();
        if connected || !self.gossip.synced() || self.gossip.member(&peer).is_none() {
            self.sync_with(member);
            return;
        }
        if self.joining.hash_requests.len() >= MAX_HASH_REQUESTS {
            self.joining.hash_requests.clear();
        }
        self.joining.hash_requests.insert(peer);
        self.send_state_hash(&peer, Some(&member.addrs), HASH_REQUEST);
    }

    /// Sends a packet so that the peer learns this node's current address.
    pub(super) fn announce_address(&self, peer: &PeerId) {
        self.send_state_hash(peer, None, HASH_RESPONSE);
    }

    fn send_state_hash(&self, peer: &PeerId, addrs: Option<&[SocketAddr]>, tag: u8) {
        self.send_packet(
            PacketKind::Glance,
            peer,
            addrs,
            &self.state_hash_packet(tag),
        );
    }

    fn state_hash_packet(&self, tag: u8) -> Vec<u8> {
        let mut packet = vec![tag];
        packet.extend_from_slice(&self.gossip.state_hash());
        packet
    }

    /// Handles a member's state hash.
    fn handle_state_hash(&mut self, from: PeerId, bytes: &[u8]) {
        let Some((tag, state_hash)) = bytes.split_first() else {
            return;
        };
        let same = state_hash == self.gossip.state_hash();
        if same {
            self.gossip.state_hash_matched(from);
        }
        if *tag == HASH_REQUEST {
            self.send_state_hash(&from, None, HASH_RESPONSE);
        } else if self.joining.hash_requests.remove(&from)
            && !same
            && let Some(member) = self.gossip.member(&from).cloned()
        {
            self.sync_with(&member);
        } else if self.is_alone() {
            self.handle_ping_answer(&from);
        }
    }

    /// Connects to a member and starts a push/pull.
    pub(super) fn sync_with(&mut self, member: &Member) {
        let peer = member.peer;
        let mut addrs = self.addrs_of(&peer, None);
        addrs.extend(
            member
                .addrs
                .iter()
                .filter(|addr| !addrs.contains(addr))
                .copied()
                .collect::<Vec<_>>(),
        );
        if !self.joining.syncing.insert(peer) {
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let result = match context.transport.connect(&addrs, Some(peer)).await {
                Ok(link) => exchange(&context, &link).await,
                Err(error) => Err(error.to_string()),
            };
            context.report(Report::SyncEnded { peer, result }).await;
        });
    }

    /// Starts a push/pull over an existing link.
    fn sync_over(&mut self, link: Link) {
        let peer = link.peer();
        if !self.joining.syncing.insert(peer) {
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let result = exchange(&context, &link).await;
            context.report(Report::SyncEnded { peer, result }).await;
        });
    }

    /// Produces the first message of a push/pull.
    pub(super) fn handle_sync_start(&mut self, now: Now, open: oneshot::Sender<Vec<u8>>) {
        // The push/pull may have been cancelled.
        let _ = open.send(self.gossip.sync_open(now));
    }

    /// Handles the response to our first message and produces the last one.
    pub(super) fn handle_sync_answer(
        &mut self,
        now: Now,
        from: PeerId,
        answer: &[u8],
        last: oneshot::Sender<Vec<u8>>,
    ) {
        match self.gossip.sync_finish(now, from, answer) {
            Ok(bytes) => {
                let _ = last.send(bytes);
            }
            Err(violation) => self.note_violation(from, &violation),
        }
        self.check_ready(now);
    }

    /// A push/pull that we began has ended.
    pub(super) fn handle_sync_ended(&mut self, now: Now, peer: PeerId, result: Result<(), String>) {
        self.joining.syncing.remove(&peer);
        if let Err(error) = result {
            debug!(peer = %peer.short(), error, "push/pull failed");
        }
        self.check_ready(now);
    }

    /// A peer began a push/pull.
    pub(super) fn handle_sync_open(
        &mut self,
        now: Now,
        from: PeerId,
        open: &[u8],
        reply: SyncReply,
    ) {
        let answer = match self.gossip.sync_answer(now, from, open) {
            Ok(answer) => answer,
            Err(violation) => return self.note_violation(from, &violation),
        };
        self.check_ready(now);
        let context = self.context.clone();
        self.context.spawn(async move {
            match timeout(SYNC_TIMEOUT, reply.answer(answer)).await {
                Ok(Ok(last)) => context.report(Report::SyncLast { from, last }).await,
                Ok(Err(error)) => debug!(peer = %from.short(), %error, "push/pull broke off"),
                Err(_) => debug!(peer = %from.short(), "push/pull took too long"),
            }
        });
    }

    /// The last message of a push/pull that a peer began.
    pub(super) fn handle_sync_last(&mut self, now: Now, from: PeerId, last: &[u8]) {
        if let Err(violation) = self.gossip.sync_close(now, from, last) {
            self.note_violation(from, &violation);
        }
    }

    /// Dials a discovered address unless it belongs to a known member.
    pub(super) fn handle_candidate(&mut self, discovery: &mut Discovery, candidate: Candidate) {
        let is_known = self
            .gossip
            .members()
            .any(|member| member.addrs.contains(&candidate.addr));
        if is_known {
            discovery.tried(candidate, Tried::Member);
            return;
        }
        self.dial(candidate);
    }

    /// Probes addresses for members. A state hash request is the smallest packet that every release answers.
    pub(super) fn ping(&self, addrs: Vec<SocketAddr>) {
        let packet = self.state_hash_packet(HASH_REQUEST);
        let transport = &self.context.transport;
        transport.send_packet(PacketKind::Glance, addrs, &packet);
    }

    /// Dials a member that answered a ping.
    fn handle_ping_answer(&mut self, from: &PeerId) {
        let Some(addr) = self.context.transport.places_of(from)[0] else {
            return;
        };
        if self.joining.answered.len() < MAX_ANSWERED && self.joining.answered.insert(addr) {
            self.dial(Candidate {
                addr,
                found_by: FoundBy::Join,
            });
        }
    }

    fn dial(&self, candidate: Candidate) {
        let context = self.context.clone();
        self.context.spawn(async move {
            let link = context.transport.connect(&[candidate.addr], None).await;
            context.report(Report::Joined { candidate, link }).await;
        });
    }

    /// Handles the result of dialling a candidate.
    pub(super) fn handle_joined(
        &mut self,
        discovery: &mut Discovery,
        candidate: Candidate,
        link: Result<Link, ConnectError>,
    ) {
        self.joining.answered.remove(&candidate.addr);
        let tried = match link {
            Ok(link) => {
                info!(peer = %link.peer().short(), addr = %link.remote(), "found the cluster");
                self.sync_over(link);
                Tried::Member
            }
            Err(ConnectError::Myself(_)) => Tried::Myself,
            Err(error @ ConnectError::WrongClusterKey(_)) => {
                warn!(addr = %candidate.addr, %error, "cannot join through this address");
                Tried::Failed
            }
            Err(error) => {
                debug!(addr = %candidate.addr, %error, "cannot join through this address");
                Tried::Failed
            }
        };
        discovery.tried(candidate, tried);
    }

    /// Whether no other member is known.
    pub(super) fn is_alone(&self) -> bool {
        self.gossip
            .members()
            .all(|member| member.peer == self.context.me)
    }

    /// Saves member addresses, so that the node can rejoin after a restart.
    pub(super) fn remember_members(&mut self) {
        let others = self
            .gossip
            .members()
            .filter(|member| member.peer != self.context.me);
        let addrs: Vec<SocketAddr> = others
            .filter_map(|member| member.addrs.first().copied())
            .take(MAX_REMEMBERED)
            .collect();
        // A node that has lost all peers keeps their last addresses.
        if addrs.is_empty() || addrs == self.joining.remembered {
            return;
        }
        self.joining.remembered.clone_from(&addrs);
        let data = self.context.data.clone();
        self.context.tasks.spawn_blocking(move || {
            if let Err(error) = remembered::save(&data, &addrs) {
                warn!(%error, "the cluster's members could not be stored");
            }
        });
    }

    /// Enables the tracker once gossip has synchronized, or there is no cluster to wait for.
    pub(super) fn check_ready(&mut self, now: Now) {
        let is_late = self.joining.give_up_at.is_none_or(|at| now >= at);
        if self.joining.ready || !is_late && !self.gossip.synced() {
            return;
        }
        self.joining.ready = true;
        self.joining.give_up_at = None;
        info!(members = self.gossip.members().count(), "ready");
        self.tracker.set_ready(now);
    }

    /// Saves a raised generation, so that the next start uses a higher one.
    pub(super) fn store_generation(&self, generation: u64) {
        let path = self.context.data.join(super::GENERATION_FILE);
        self.context.tasks.spawn_blocking(move || {
            if let Err(error) = super::generation::store(&path, generation) {
                warn!(%error, "the node's generation could not be stored");
            }
        });
    }
}

/// Runs the initiator's side of the three-message push/pull.
async fn exchange(context: &DriverContext, link: &Link) -> Result<(), String> {
    let from = link.peer();
    let (open, opening) = oneshot::channel();
    context.report(Report::SyncStart { open }).await;
    let opening = opening.await.map_err(|_| "the node stops".to_owned())?;
    let talk = async {
        let mut talk = link
            .sync(opening)
            .await
            .map_err(|error| error.to_string())?;
        let (last, closing) = oneshot::channel();
        let answer = std::mem::take(&mut talk.answer);
        context
            .report(Report::SyncAnswer { from, answer, last })
            .await;
        let closing = closing
            .await
            .map_err(|_| "the answer made no sense".to_owned())?;
        talk.finish(closing)
            .await
            .map_err(|error| error.to_string())
    };
    timeout(SYNC_TIMEOUT, talk)
        .await
        .map_err(|_| "it took too long".to_owned())?
}
