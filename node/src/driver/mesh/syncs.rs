//! Exchanges the gossip state with members: state hashes and push/pulls.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Member, Now, PeerId};
use dfnode_tracker::LocalTracker;
use dfnode_transport::{Link, PacketKind, SyncReply};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::{Context, Mesh, Report};

/// Timeout of a push/pull. There is no retry, because push/pulls are periodic.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unanswered state hash requests. At the limit, all are forgotten.
const MAX_HASH_REQUESTS: usize = 64;
/// First byte of a state hash packet that requests the receiver's hash.
const HASH_REQUEST: u8 = 0;
/// First byte of a state hash packet that needs no response.
const HASH_RESPONSE: u8 = 1;
/// First byte of a packet that carries a [hint](crate::internal_api::Mesh::send_hint) instead.
const HINT: u8 = 2;

impl Mesh {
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
        if self.syncs.hash_requests.len() >= MAX_HASH_REQUESTS {
            self.syncs.hash_requests.clear();
        }
        self.syncs.hash_requests.insert(peer);
        self.send_state_hash(&peer, Some(&member.addrs), HASH_REQUEST);
    }

    /// Sends a packet so that the peer learns this node's current address.
    pub(super) fn announce_address(&self, peer: &PeerId) {
        self.send_state_hash(peer, None, HASH_RESPONSE);
    }

    /// Sends the program's hint to a live member.
    pub(in crate::driver) fn send_hint(&self, peer: &PeerId, hint: &[u8]) {
        if let Some(member) = self.gossip.member(peer) {
            let packet = [&[HINT], hint].concat();
            self.context.stats.gossip_sent.add(packet.len() as u64);
            self.send_packet(PacketKind::Glance, peer, Some(&member.addrs), &packet);
        }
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
    pub(super) fn handle_state_hash(&mut self, from: PeerId, bytes: &[u8]) {
        let Some((tag, state_hash)) = bytes.split_first() else {
            return;
        };
        if *tag == HINT {
            self.context.stats.gossip_received.add(bytes.len() as u64);
            let hint = Bytes::copy_from_slice(state_hash);
            return drop(self.context.news.hints.try_send((from, hint)));
        }
        let same = state_hash == self.gossip.state_hash();
        if same {
            self.gossip.state_hash_matched(from);
        }
        if *tag == HASH_REQUEST {
            self.send_state_hash(&from, None, HASH_RESPONSE);
        } else if self.syncs.hash_requests.remove(&from)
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
        if !self.syncs.running.insert(peer) {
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
    pub(super) fn sync_over(&mut self, link: Link) {
        let peer = link.peer();
        if !self.syncs.running.insert(peer) {
            return;
        }
        let context = self.context.clone();
        self.context.spawn(async move {
            let result = exchange(&context, &link).await;
            context.report(Report::SyncEnded { peer, result }).await;
        });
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
    }

    /// A push/pull that we began has ended.
    pub(super) fn handle_sync_ended(&mut self, peer: PeerId, result: Result<(), String>) {
        self.syncs.running.remove(&peer);
        if let Err(error) = result {
            debug!(peer = %peer.short(), error, "push/pull failed");
        }
    }

    /// A peer began a push/pull.
    pub(in crate::driver) fn handle_sync_open(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        from: PeerId,
        open: &[u8],
        reply: SyncReply,
    ) {
        let answer = match self.gossip.sync_answer(now, from, open) {
            Ok(answer) => answer,
            Err(violation) => return self.note_violation(from, &violation),
        };
        self.check_ready(now, tracker);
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

    /// Probes addresses for members. A state hash request is the smallest packet that every release answers.
    pub(in crate::driver) fn ping(&self, addrs: Vec<SocketAddr>) {
        let packet = self.state_hash_packet(HASH_REQUEST);
        let transport = &self.context.transport;
        transport.send_packet(PacketKind::Glance, addrs, &packet);
    }

    /// Saves a raised generation, so that the next start uses a higher one.
    pub(super) fn store_generation(&self, generation: u64) {
        let path = self.context.data.join(super::generation::GENERATION_FILE);
        self.context.tasks.spawn_blocking(move || {
            if let Err(error) = super::generation::store(&path, generation) {
                warn!(%error, "the node's generation could not be stored");
            }
        });
    }
}

/// Runs the initiator's side of the three-message push/pull.
async fn exchange(context: &Context, link: &Link) -> Result<(), String> {
    let from = link.peer();
    let opening = context.request(|open| Report::SyncStart { open }).await;
    let opening = opening.ok_or("the node stops")?;
    let talk = async {
        let mut talk = link
            .sync(opening)
            .await
            .map_err(|error| error.to_string())?;
        let answer = std::mem::take(&mut talk.answer);
        let closing = context
            .request(|last| Report::SyncAnswer { from, answer, last })
            .await;
        let closing = closing.ok_or("the answer made no sense")?;
        talk.finish(closing)
            .await
            .map_err(|error| error.to_string())
    };
    timeout(SYNC_TIMEOUT, talk)
        .await
        .map_err(|_| "it took too long".to_owned())?
}
