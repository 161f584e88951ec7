//! Divides cross-zone downloads among the gateways of a zone.
//!
//! When registrants span several zones, the coordinator appoints a few *gateways* per zone. They know each other and
//! the gateways of other zones, and normally only they request blocks across zones. A block that no neighbour in the
//! zone has is assigned to a gateway by rendezvous hashing. That gateway fetches its blocks lowest first. The
//! second-ranked gateway fetches overdue blocks highest first, so that the two rarely collide. A starved node fetches
//! any block. All other nodes wait for the block to arrive in their zone.
//!
//! A cluster with one zone uses none of this.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::neighbour::{HandshakeState, Neighbour};
use super::{BACKGROUND_PATIENCE, QUIET, Session};
use crate::blocks::BlockSet;
use crate::context::Context;
use crate::ids::BlockIndex;
use crate::message::{Border, Message, PeerRef};
use crate::priority::Class;

/// Maximum number of concurrent cross-zone transfers per direction. A gateway's other slots serve its own zone.
const CROSS_ZONE_TRANSFERS: usize = 6;
/// The limit when cross-zone transfers are slow, where more would only add latency.
const SLOW_CROSS_ZONE_TRANSFERS: usize = 2;
/// Cross-zone transfers count as slow if a block takes this long.
const SLOW: Duration = Duration::from_secs(1);
/// A block is overdue once it has been available only in other zones for this long.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// A node that has received nothing for this long requests any block across zones.
const STARVED: Duration = Duration::from_secs(2);
/// The two timeouts above are at least this multiple of the cross-zone transfer time.
const CROSSINGS: u32 = 4;

/// This node's state as a zone gateway.
#[derive(Debug)]
pub(super) struct ZoneGateway {
    /// The gateways of this zone, including this node. Empty if this node is not a gateway.
    gateways: Vec<PeerId>,
    /// The moving average of the cross-zone transfer time per block.
    crossing: Duration,
    /// The blocks that only other zones had at the last scan.
    seen: BlockSet,
    /// The blocks that only other zones had at both of the last two scans.
    waited: BlockSet,
    looked: Now,
}

impl ZoneGateway {
    pub(super) const fn new(now: Now) -> Self {
        Self {
            gateways: Vec::new(),
            crossing: Duration::ZERO,
            seen: BlockSet::new(),
            waited: BlockSet::new(),
            looked: now,
        }
    }

    /// Records the duration of a cross-zone transfer.
    pub(super) fn note_crossing(&mut self, took: Duration) {
        self.crossing = if self.crossing.is_zero() {
            took
        } else {
            (self.crossing * 7 + took) / 8
        };
    }

    /// The idle timeout of a cross-zone transfer.
    pub(super) fn idle_timeout(&self) -> Duration {
        self.crossing * 2
    }
}

const fn starved_after(class: Class) -> Duration {
    match class {
        Class::Foreground => STARVED,
        Class::Background => BACKGROUND_PATIENCE,
    }
}

/// The rendezvous score of a block and a gateway. It is uniform and the same on every node.
pub(super) fn gateway_score(block: BlockIndex, gateway: &PeerId) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&gateway.as_bytes()[..8]);
    let mut mixed =
        u64::from_le_bytes(word) ^ u64::from(block.0).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

impl Session {
    /// Applies the coordinator's gateway assignment.
    pub(crate) fn handle_border(&mut self, cx: &mut Context<'_>, border: &Border) {
        let me = cx.view.me();
        let mut gateways: Vec<PeerId> = border.gateways.iter().map(|named| named.peer).collect();
        if !gateways.contains(&me) {
            gateways.clear();
        }
        self.gateway.gateways = gateways;
        if self.wants {
            for named in border.gateways.iter().chain(&border.outside) {
                self.add_gateway_peer(cx, named);
            }
        }
    }

    /// Adds a gateway or cross-zone peer, evicting an ordinary neighbour if necessary.
    fn add_gateway_peer(&mut self, cx: &mut Context<'_>, named: &PeerRef) {
        if named.peer != cx.view.me()
            && !self.peers.contains_key(&named.peer)
            && self.peers.len() >= super::MAX_NEIGHBOURS
        {
            self.evict_for_gateway(cx);
        }
        self.add_neighbours(cx, std::slice::from_ref(named));
    }

    /// Evicts an ordinary neighbour that has no transfers. Returns `false` if there is none.
    pub(super) fn evict_for_gateway(&mut self, cx: &mut Context<'_>) -> bool {
        let idle = |peer: &Neighbour| {
            peer.state == HandshakeState::Known && peer.inbound == 0 && peer.uploads.is_empty()
        };
        let usual = self
            .peers
            .iter()
            .find(|(id, peer)| !peer.far && !self.gateway.gateways.contains(id) && idle(peer))
            .map(|(id, _)| *id);
        let Some(usual) = usual else { return false };
        cx.send(usual, Message::Bye(self.task));
        self.lose(cx, &usual);
        true
    }

    /// Whether this node is a gateway and `peer` is a fellow gateway or in another zone.
    pub(super) fn is_at_border(&self, cx: &Context<'_>, peer: &PeerId) -> bool {
        !self.gateway.gateways.is_empty()
            && (cx.view.is_far(peer) || self.gateway.gateways.contains(peer))
    }

    /// The blocks held by neighbours in other zones if `far`, or else in this zone.
    ///
    /// A `starved` node ignores neighbours that are not downloading, because they may be lying or dead.
    fn held(&self, now: Now, far: bool, starved: bool) -> BlockSet {
        let mut held = BlockSet::new();
        for peer in self.peers.values() {
            let lives = peer.spoke_within(now, self.stretch.timeout(QUIET));
            let counts = if peer.wants { lives } else { !starved };
            if peer.far == far && peer.is_partner() && counts {
                held.unite(&peer.have);
            }
        }
        held
    }

    /// Chooses the block to ask a neighbour in another zone for.
    pub(super) fn pick_across(&self, cx: &Context<'_>, theirs: &BlockSet) -> Option<BlockIndex> {
        let (now, me) = (cx.now, cx.view.me());
        let timeout = self.border_timeout(now, starved_after(self.class()));
        let starved = now.saturating_since(self.last_gain.max(self.last_payment())) >= timeout;
        if self.gateway.gateways.is_empty() && !starved {
            return None;
        }
        let near = self.held(now, false, starved);
        let free: BlockSet = theirs
            .iter_matching(
                [self.ledger.known()],
                [&self.have, &self.out, &self.reading, &self.outside, &near],
            )
            .collect();
        let other_gateways = self.other_gateways();
        let rank = |block: BlockIndex| {
            let mine = gateway_score(block, &me);
            let better = other_gateways
                .iter()
                .filter(|gateway| gateway_score(block, gateway) > mine);
            better.count()
        };
        let own = || free.iter().find(|block| rank(*block) == 0);
        let late = || {
            let waited = free
                .iter()
                .filter(|block| self.gateway.waited.contains(*block));
            waited.filter(|block| rank(*block) == 1).last()
        };
        let any = || free.iter().last().filter(|_| starved);
        own().or_else(late).or_else(any)
    }

    /// The other gateways that may be relied on.
    fn other_gateways(&self) -> Vec<&PeerId> {
        let works =
            |peer: &Neighbour| !peer.silent && (peer.wants || peer.state != HandshakeState::Known);
        self.gateway
            .gateways
            .iter()
            .filter(|gateway| self.peers.get(gateway).is_some_and(works))
            .collect()
    }

    /// A timeout of at least `least`, extended when cross-zone transfers are slow.
    fn border_timeout(&self, now: Now, least: Duration) -> Duration {
        let running = self
            .wanted
            .values()
            .flatten()
            .filter(|one| self.peers.get(&one.from).is_some_and(|peer| peer.far))
            .map(|one| now.saturating_since(one.since))
            .max();
        let crossing = self.gateway.crossing.max(running.unwrap_or_default());
        least.max(crossing * CROSSINGS)
    }

    /// Periodically records which blocks only other zones have.
    pub(super) fn scan_other_zones(&mut self, now: Now) {
        let due = self.gateway.looked + self.border_timeout(now, OVERDUE_AFTER);
        if self.gateway.gateways.is_empty() || now < due {
            return;
        }
        self.gateway.looked = now;
        let near = self.held(now, false, false);
        let outside: BlockSet = self
            .held(now, true, false)
            .iter_matching([], [&self.have, &near])
            .collect();
        self.gateway.waited = outside.iter_matching([&self.gateway.seen], []).collect();
        self.gateway.seen = outside;
    }

    /// Clears the scan results after a version change.
    pub(super) fn forget_across(&mut self) {
        self.gateway.seen = BlockSet::new();
        self.gateway.waited = BlockSet::new();
    }

    const fn across(&self) -> usize {
        if self.gateway.crossing.as_micros() < SLOW.as_micros() {
            CROSS_ZONE_TRANSFERS
        } else {
            SLOW_CROSS_ZONE_TRANSFERS
        }
    }

    /// How many more downloads from other zones may start.
    pub(super) fn downloads_across(&self) -> usize {
        let inbound = self.peers.values().filter(|peer| peer.far);
        self.across()
            .saturating_sub(inbound.map(|peer| peer.inbound as usize).sum())
    }

    /// How many more uploads to other zones may begin.
    pub(super) fn uploads_across(&self) -> usize {
        let outbound = self.peers.values().filter(|peer| peer.far);
        self.across()
            .saturating_sub(outbound.map(|peer| peer.uploads.len()).sum())
    }

    /// Whether we hold more blocks missing from the peer's zone than we are already uploading to that zone.
    ///
    /// If the peer is starved, the nodes in its zone that are not downloading are ignored, because they may be lying or
    /// dead.
    pub(super) fn has_use_across(&self, now: Now, peer: &Neighbour) -> bool {
        let timeout = self.border_timeout(now, starved_after(peer.class()));
        let starved = now.saturating_since(peer.grew) >= timeout;
        let mut theirs = peer.have.clone();
        let mut out = 0;
        for other in self.peers.values().filter(|other| other.zone == peer.zone) {
            out += other.uploads.len();
            if other.is_partner() && (other.wants || !starved) {
                theirs.unite(&other.have);
            }
        }
        self.have
            .iter_matching([self.ledger.known()], [&theirs])
            .take(out + 1)
            .count()
            > out
    }
}
