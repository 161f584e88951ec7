//! Manages links to peers: dialling, queued messages and idle timeouts.
//!
//! A packet without a route goes to the peer's other addresses. A link without a route closes if the other IP version
//! has one, because an unplugged host loses its IPv6 address, and a timeout would cost a second copy. A peer that was
//! last heard over the other version gets packets at both addresses and keeps its link, because that packet may be a
//! replay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Member, Now, PeerId};
use dfnode_tracker::{FileMessage, LinkState, LocalTracker, Message, PeerRef, wire};
use dfnode_transport::{Close, Link, PacketKind, is_lost};
use tracing::{debug, info};

use super::{Mesh, Report};

/// The longest message that travels in a sealed packet instead of on a connection.
const MAX_PACKET_MESSAGE_BYTES: usize = 1100;
/// Maximum number of messages queued for one link. At the limit the oldest is dropped; the tracker retries.
const MAX_WAITING_MESSAGES: usize = 64;
/// Maximum number of peers with queued messages.
const MAX_WAITING_PEERS: usize = 256;
/// A link that is unused for this long is closed. It is reopened on demand.
const LINK_IDLE: Duration = Duration::from_mins(2);

/// A younger link may have known only queues, so its shortest round trip says nothing of the distance.
const DISTANCE_KNOWN_AFTER: Duration = Duration::from_secs(10);

/// Minimum interval between checks of a link's route.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Minimum interval between checks that the receiver of an upload sends acknowledgements.
const ACK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A larger jump in a generation means a restart. A generation is the start time in milliseconds, plus one for each
/// renewal by the running node.
const RENEWALS: u64 = 1000;
/// Gossip usually reports a member's restart within this time.
const GOSSIP_DELAY: Duration = Duration::from_secs(2);

/// The open and pending links.
#[derive(Default)]
pub(in crate::driver) struct Links {
    up: BTreeMap<PeerId, OpenLink>,
    dialing: BTreeSet<PeerId>,
    waiting: BTreeMap<PeerId, Vec<Bytes>>,
}

struct OpenLink {
    link: Link,
    since: Now,
    last_used: Now,
    /// The time of the last route check, and the number of datagrams received by then.
    last_route_check: (Now, u64),
    /// The time of the last acknowledgement check, and the number of datagrams received by then.
    last_ack_check: (Now, u64),
    /// The peer's last known generation.
    generation: Option<u64>,
}

impl Links {
    /// The open connection to a peer.
    pub(in crate::driver) fn get(&self, peer: &PeerId) -> Option<&Link> {
        self.up.get(peer).map(|up| &up.link)
    }

    /// Like [`Self::get`], but skips a link whose closing has not been reported yet.
    pub(super) fn open(&self, peer: &PeerId) -> Option<&Link> {
        self.get(peer).filter(|link| !link.is_closed())
    }

    /// The connected peers.
    pub(in crate::driver) fn peers(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.up.keys().copied()
    }

    /// How many connections are open.
    pub(in crate::driver) fn len(&self) -> usize {
        self.up.len()
    }

    /// Resets a link's idle timer.
    pub(super) fn touch(&mut self, now: Now, peer: &PeerId) {
        if let Some(up) = self.up.get_mut(peer) {
            up.last_used = now;
        }
    }

    /// Returns the link to a peer if a route check is due and nothing was received since the last one.
    fn due_for_route_check(&mut self, now: Now, peer: &PeerId) -> Option<Link> {
        let up = self.up.get_mut(peer)?;
        let (last, received) = up.last_route_check;
        if now - last < ROUTE_CHECK_INTERVAL || up.link.is_closed() {
            return None;
        }
        up.last_route_check = (now, up.link.datagrams_received());
        (up.last_route_check.1 == received).then(|| up.link.clone())
    }

    /// Whether a datagram has arrived from the peer since the last check. Returns `false` if no check is due.
    fn takes(&mut self, now: Now, peer: &PeerId) -> bool {
        let Some(up) = self.up.get_mut(peer) else {
            return false;
        };
        let (last, received) = up.last_ack_check;
        if now - last < ACK_CHECK_INTERVAL {
            return false;
        }
        up.last_ack_check = (now, up.link.datagrams_received());
        up.last_ack_check.1 != received
    }

    /// Returns the stale link to a member that has restarted at another address. A member that restarts at the same
    /// address resets the link itself.
    fn outlived(&mut self, now: Now, member: &Member) -> Option<&Link> {
        let up = self.up.get_mut(&member.peer)?;
        let known = up.generation.replace(member.generation)?;
        let is_another = member.generation > known.saturating_add(RENEWALS);
        // The new process may have opened a recent link itself, from an address that it does not advertise.
        let is_old = now - up.since >= GOSSIP_DELAY;
        (is_another && is_old && !member.addrs.contains(&up.link.remote())).then_some(&up.link)
    }

    fn idle(&self, now: Now) -> Vec<PeerId> {
        self.up
            .iter()
            .filter(|(_, up)| now - up.last_used > LINK_IDLE)
            .map(|(peer, _)| *peer)
            .collect()
    }

    fn wait(&mut self, peer: PeerId, message: Bytes) {
        if self.waiting.len() >= MAX_WAITING_PEERS && !self.waiting.contains_key(&peer) {
            return;
        }
        let queue = self.waiting.entry(peer).or_default();
        if queue.len() >= MAX_WAITING_MESSAGES {
            queue.remove(0);
        }
        queue.push(message);
    }
}

impl Mesh {
    /// Sends a tracker message over a link or in a packet.
    pub(in crate::driver) fn send_message(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        to: PeerId,
        message: &Message,
    ) {
        if matches!(
            message,
            Message::Hello(_) | Message::Offer(_) | Message::Want(_)
        ) && let Some(link) = self.links.get(&to)
        {
            tracker.set_round_trip(&to, link.rtt());
        }
        if let Some(confirmation) = tracker.confirmation(now, &to, message) {
            self.send_encoded(
                now,
                tracker,
                to,
                wire::encode_confirmation(&confirmation).into(),
                false,
            );
        }
        if let Some(priority) = tracker.priority(message) {
            let bytes = wire::encode_priority(&priority).into();
            self.send_encoded(now, tracker, to, bytes, priority.needs_link());
        }
        self.send_encoded(
            now,
            tracker,
            to,
            wire::encode(message).into(),
            message.needs_link(),
        );
        if let Some(limit) = tracker.rate_limit(message) {
            self.send_encoded(
                now,
                tracker,
                to,
                wire::encode_rate_limit(&limit).into(),
                false,
            );
        }
    }

    pub(in crate::driver) fn send_encoded(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        to: PeerId,
        bytes: Bytes,
        needs_link: bool,
    ) {
        self.context.stats.messages_sent.add(1);
        let fits = bytes.len() <= MAX_PACKET_MESSAGE_BYTES && !needs_link;
        self.close_unroutable_links(now, &to);
        if let Some(link) = self.links.open(&to)
            // A peer that was heard at another address gets a packet at both.
            && !(fits && self.context.transport.elsewhere(&to).is_some())
        {
            // A closed link is reported separately, and the tracker retries lost messages.
            let _ = link.try_send(bytes);
            self.links.touch(now, &to);
            return;
        }
        if needs_link {
            return;
        }
        if fits {
            self.send_packet(PacketKind::Tracker, &to, None, &bytes);
            return;
        }
        self.links.wait(to, bytes);
        self.connect(
            now,
            tracker,
            &PeerRef {
                peer: to,
                addr: None,
            },
        );
    }

    /// Periodically checks the route to a peer. If it is gone, closes all links that have lost their route.
    ///
    /// Routes tend to disappear together, and a peer that is not notified keeps sending to this host's old address.
    fn close_unroutable_links(&mut self, now: Now, peer: &PeerId) {
        let looked_at = self.links.due_for_route_check(now, peer);
        if !looked_at.is_some_and(|link| self.is_unroutable(&link)) {
            return;
        }
        let all: Vec<Link> = self.links.up.values().map(|up| up.link.clone()).collect();
        for link in all.iter().filter(|link| self.is_unroutable(link)) {
            info!(host = %self.context.host(&link.peer()), addr = %link.remote(), "no route to a host; closing its link");
            link.close(Close::Silent);
            self.announce_address(&link.peer());
        }
    }

    /// Whether a link has lost its route while the peer is reachable over the other IP version. With no route at all,
    /// the link is kept so that it resumes when the network returns.
    fn is_unroutable(&self, link: &Link) -> bool {
        let others = || self.addrs_of(&link.peer(), None).into_iter();
        !link.is_closed()
            && is_lost(link.local_ip(), link.remote())
            && others()
                .filter(|addr| addr.is_ipv4() != link.remote().is_ipv4())
                .any(|addr| self.context.transport.has_way(addr))
    }

    /// Sends a sealed packet to the address where the peer was last heard, or else to its advertised addresses.
    pub(super) fn send_packet(
        &self,
        kind: PacketKind,
        to: &PeerId,
        hint: Option<&[SocketAddr]>,
        bytes: &[u8],
    ) {
        let transport = &self.context.transport;
        let heard = transport.places_of(to);
        // This can fail: an unplugged host loses its IPv6 address, and with it the route to peers heard over IPv6.
        if transport.send_packet(kind, heard.into_iter().flatten(), bytes) {
            return;
        }
        let known = hint.or_else(|| self.gossip.member(to).map(|member| member.addrs.as_slice()));
        let others = known.unwrap_or_default().iter().copied();
        transport.send_packet(
            kind,
            others.filter(|addr| !heard.contains(&Some(*addr))),
            bytes,
        );
    }

    /// Connects to a peer and reports the result to the tracker.
    pub(in crate::driver) fn connect(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        peer: &PeerRef,
    ) {
        if self.links.open(&peer.peer).is_some() {
            tracker.handle_link(now, peer.peer, LinkState::Up);
            return;
        }
        if !self.links.dialing.insert(peer.peer) {
            return;
        }
        let addrs = self.addrs_of(&peer.peer, peer.addr);
        let (context, expect) = (self.context.clone(), peer.peer);
        self.context.spawn(async move {
            let result = context
                .transport
                .connect(&addrs, Some(expect))
                .await
                .map(drop);
            context
                .report(Report::Dialed {
                    peer: expect,
                    result: result.map_err(|error| error.to_string()),
                })
                .await;
        });
    }

    /// Every address that a peer might be reached at, the likeliest first.
    pub(super) fn addrs_of(&self, peer: &PeerId, hint: Option<SocketAddr>) -> Vec<SocketAddr> {
        let heard = self.context.transport.places_of(peer);
        let said = self
            .gossip
            .member(peer)
            .map_or_default(|member| member.addrs.clone());
        let mut addrs: Vec<SocketAddr> = Vec::new();
        for addr in heard.into_iter().flatten().chain(hint).chain(said) {
            if !addrs.contains(&addr) {
                addrs.push(addr);
            }
        }
        addrs
    }

    /// Handles the end of a dial. Success is reported separately, as `Arrival::LinkUp`.
    pub(super) fn handle_dialed(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        peer: PeerId,
        result: Result<(), String>,
    ) {
        self.links.dialing.remove(&peer);
        if let Err(error) = result
            && self.links.open(&peer).is_none()
        {
            debug!(peer = %peer.short(), error, "no connection");
            self.links.waiting.remove(&peer);
            tracker.handle_link(now, peer, LinkState::Down);
        }
    }

    /// Registers an authenticated link and sends the messages queued for it.
    pub(in crate::driver) fn handle_link_up(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        link: Link,
    ) {
        let peer = link.peer();
        debug!(peer = %peer.short(), addr = %link.remote(), "link up");
        self.context.stats.links_opened.add(1);
        let _ = link.try_send(wire::encode_file_message(&FileMessage::Supported).into());
        for message in self.links.waiting.remove(&peer).unwrap_or_default() {
            let _ = link.try_send(message);
        }
        let received = link.datagrams_received();
        let generation = self.gossip.member(&peer).map(|member| member.generation);
        self.links.up.insert(
            peer,
            OpenLink {
                link,
                since: now,
                last_used: now,
                last_route_check: (now, received),
                last_ack_check: (now, received),
                generation,
            },
        );
        self.check_address(peer);
        tracker.handle_link(now, peer, LinkState::Up);
    }

    /// A connection is gone.
    pub(in crate::driver) fn handle_link_down(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        peer: PeerId,
    ) {
        if self.links.up.remove(&peer).is_some() {
            debug!(peer = %peer.short(), "link down");
            self.check_address(peer);
            tracker.handle_link(now, peer, LinkState::Down);
        }
    }

    /// Updates a member's addresses and closes a link to its previous process. Otherwise messages and packets would go
    /// to the dead process until a timeout.
    pub(super) fn follow(&mut self, now: Now, member: &Member) {
        let transport = &self.context.transport;
        transport.set_told_addrs(&member.peer, &member.addrs);
        if let Some(link) = self.links.outlived(now, member) {
            info!(host = %self.context.host(&member.peer), addrs = ?member.addrs, "a host restarted at another address; closing its link");
            link.close(Close::Silent);
        }
    }

    /// Tells the tracker which peers acknowledge their uploads. A peer whose event loop hangs may keep doing so until
    /// gossip declares it down.
    pub(in crate::driver) fn report_acks(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        receivers: BTreeSet<PeerId>,
    ) {
        for peer in receivers {
            if self.links.takes(now, &peer) {
                tracker.handle_taken(now, &peer);
            }
        }
    }

    pub(super) fn note_distances(&self, now: Now) {
        let all = self.links.up.iter();
        let lasting = all.filter(|(_, up)| now - up.since >= DISTANCE_KNOWN_AFTER);
        let round_trips = lasting.map(|(peer, up)| (*peer, up.link.least_rtt()));
        self.context.news.distances.note(round_trips);
    }

    /// Closes links that have been unused for [`LINK_IDLE`].
    pub(super) fn close_idle_links(&self, now: Now) {
        for peer in self.links.idle(now) {
            debug!(peer = %peer.short(), "closing an idle link");
            self.context.transport.close(&peer, Close::Unwanted);
        }
    }
}
