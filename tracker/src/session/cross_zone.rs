//! Divides cross-zone downloads among the gateways of a zone.
//!
//! When registrants span several zones, the coordinator appoints a few *gateways* per zone. They know each other and
//! the gateways of other zones, and normally only they request blocks across zones. A block that no neighbour in the
//! zone has is assigned to a gateway by rendezvous hashing. That gateway fetches its blocks lowest first. The
//! second-ranked gateway fetches overdue blocks highest first, so that the two rarely collide. A starved node fetches
//! any block. All other nodes wait for the block to arrive in their zone.
//!
//! The zone that has read a block sends it to one other zone, also chosen by rendezvous hashing, and that passes it on.
//! While a host [reads the source for its zone](crate::back_to_source::zone_routes), only a starved node asks other zones.
//!
//! A cluster with one zone uses none of this.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Zone};

use super::neighbour::{HandshakeState, Neighbour};
use super::{BACKGROUND_PATIENCE, QUIET, SwarmSession};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::BlockIndex;
use crate::load::priority::PriorityClass;
use crate::protocol::message::{Border, Message, PeerRef};
use crate::rng::Rng;

/// Maximum number of concurrent cross-zone transfers per direction. A gateway's other slots serve its own zone.
const CROSS_ZONE_TRANSFERS: usize = 6;
/// The limit when cross-zone transfers are slow, where more would only add latency.
const SLOW_CROSS_ZONE_TRANSFERS: usize = 2;
/// An offer takes a round trip, so it allows blocks of so many bytes. They count as this many transfers.
const RUN_BYTES: u32 = 256 * 1024;
const RUN_TRANSFERS: usize = 4;
/// Cross-zone transfers count as slow if a block takes this long.
const SLOW: Duration = Duration::from_secs(1);
/// A block is overdue once it has been available only in other zones for this long.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// A node that has received nothing for this long requests any block across zones.
const STARVED: Duration = Duration::from_secs(2);
/// The two timeouts above are at least this multiple of the cross-zone transfer time.
const CROSSINGS: u32 = 4;
/// Gateways fetch nothing for this long after they were told that their zone reads the source.
const SOURCE_NOTICE_TTL: Duration = Duration::from_secs(1);

/// This node's state as a zone gateway.
#[derive(Debug)]
pub(super) struct ZoneGateway {
    /// The gateways of this zone, including this node. Empty if this node is not a gateway.
    pub(super) gateways: Vec<PeerId>,
    /// When a host of this zone last said that it reads the source for all.
    pub(super) source_notice: Option<Now>,
    /// When this node last learned of blocks while it had all that it knew of.
    pub(super) behind_since: Now,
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
            source_notice: None,
            behind_since: now,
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

const fn starved_after(class: PriorityClass) -> Duration {
    match class {
        PriorityClass::Foreground => STARVED,
        PriorityClass::Background => BACKGROUND_PATIENCE,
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

/// The same for a block and a zone.
fn zone_score(block: BlockIndex, zone: Zone) -> u64 {
    let mix = |mixed: u64, byte: u8| Rng::new(mixed ^ u64::from(byte)).draw();
    zone.as_str()
        .bytes()
        .fold(Rng::new(block.0.into()).draw(), mix)
}

impl SwarmSession {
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

    /// Takes a neighbour's zone from the view. After a partition, its messages may arrive before gossip names its zone again.
    pub(crate) fn update_zone(&mut self, cx: &Context<'_>, peer: &PeerId) {
        if let Some(neighbour) = self.peers.get_mut(peer) {
            (neighbour.zone, neighbour.far) = (cx.view.zone_of(peer), cx.view.is_far(peer));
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
    pub(super) fn held(&self, now: Now, far: bool, starved: bool) -> BlockSet {
        let mut held = BlockSet::new();
        for peer in self.peers.values() {
            let lives = peer.spoke_within(now, self.multiplier.timeout(QUIET));
            let counts = if peer.wants { lives } else { !starved };
            if peer.far == far && peer.is_partner() && counts {
                held.unite(&peer.have);
            }
        }
        held
    }

    /// Chooses at `most` so many blocks to ask a neighbour in another zone for.
    pub(super) fn pick_across(
        &self,
        cx: &Context<'_>,
        from: &Neighbour,
        most: usize,
    ) -> Vec<BlockIndex> {
        let (now, me) = (cx.now, cx.view.me());
        let since = self.last_gain.max(self.last_payment());
        let waited = now.saturating_since(since.max(self.gateway.behind_since));
        let starved = waited >= self.border_timeout(now, starved_after(self.class()));
        let is_left_to_source = self.source_notice_age(now) < SOURCE_NOTICE_TTL;
        if (self.gateway.gateways.is_empty() || is_left_to_source) && !starved {
            return Vec::new();
        }
        let near = self.held(now, false, starved);
        let free: BlockSet = from
            .have
            .iter_matching(
                [self.ledger.known()],
                [&self.have, &self.out, &self.reading, &self.outside, &near],
            )
            .collect();
        let other_gateways: Vec<PeerId> = self.fellow_gateways().collect();
        let rank = |block: BlockIndex| {
            let mine = gateway_score(block, &me);
            let better = other_gateways
                .iter()
                .filter(|gateway| gateway_score(block, gateway) > mine);
            better.count()
        };
        let own = || free.iter().filter(|block| rank(*block) == 0);
        let relays = self.relaying_zones(now, from);
        let is_ours = |block: &BlockIndex| self.is_first_to_fetch(cx, from, &relays, *block);
        let is_overdue = |block: &BlockIndex| self.gateway.waited.contains(*block);
        let is_idle = self.downloads_across() == self.most_downloads_across();
        let spare = || own().find(|block| is_idle || is_overdue(block));
        // The other gateway has probably asked for its first blocks.
        let is_flowing = waited < self.border_timeout(now, OVERDUE_AFTER);
        let asked = usize::from(is_flowing) * self.most_downloads_across();
        let late = || {
            let second = free.iter().filter(is_overdue).filter(|it| rank(*it) == 1);
            second.skip(asked).last()
        };
        let any = || free.iter().last().filter(|_| starved);
        let mut blocks: Vec<BlockIndex> = own().filter(is_ours).take(most).collect();
        if blocks.is_empty() {
            blocks.extend(spare().or_else(late).or_else(any));
        }
        blocks
    }

    /// The zones besides that of `holder` whose gateways are downloading too.
    fn relaying_zones(&self, now: Now, holder: &Neighbour) -> Vec<Zone> {
        let relays = self.peers.values().filter(|peer| {
            let is_live =
                peer.is_partner() && peer.spoke_within(now, self.multiplier.timeout(QUIET));
            peer.far && peer.zone != holder.zone && peer.wants && is_live
        });
        relays.map(|peer| peer.zone).collect()
    }

    /// Whether to take a block from `holder` now. The zone that read it should send it only once, to the zone that ranks
    /// first for it, which passes it on to the others.
    fn is_first_to_fetch(
        &self,
        cx: &Context<'_>,
        holder: &Neighbour,
        relays: &[Zone],
        block: BlockIndex,
    ) -> bool {
        let signer = self.ledger.signer(block);
        let is_origin = signer.is_some_and(|signer| cx.view.zone_of(&signer) == holder.zone);
        let ours = zone_score(block, cx.view.zone_of(&cx.view.me()));
        !is_origin || relays.iter().all(|zone| zone_score(block, *zone) < ours)
    }

    /// Whether another gateway may be relied on.
    pub(super) fn is_working_gateway(&self, gateway: &PeerId) -> bool {
        let works =
            |peer: &Neighbour| !peer.silent && (peer.wants || peer.state != HandshakeState::Known);
        self.peers.get(gateway).is_some_and(works)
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

    /// The most blocks that answer one offer from another zone.
    pub(super) fn run_across(&self) -> u32 {
        let block_bytes = self.meta.as_ref().map(|meta| meta.layout.block_bytes());
        block_bytes.map_or(1, |bytes| (RUN_BYTES / bytes).max(1))
    }

    /// Short blocks would not fill a distant link, so more of them may be on their way.
    fn most_downloads_across(&self) -> usize {
        self.across() * (self.run_across() as usize).div_ceil(RUN_TRANSFERS)
    }

    /// How many more blocks may be requested from other zones.
    pub(super) fn downloads_across(&self) -> usize {
        let inbound = self.peers.values().filter(|peer| peer.far);
        self.most_downloads_across()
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
