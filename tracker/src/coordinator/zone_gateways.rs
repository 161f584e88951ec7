//! Appoints the registrants that fetch blocks into their zone.
//!
//! When registrants span several zones, each gets only peers from its own zone. The exception is a few *gateways* per
//! zone, which are introduced to each other and to other zones' gateways. Only gateways read the source. The first
//! registrants of a zone are its gateways until they leave or stop taking part in the task. See `session/cross_zone.rs`
//! for how gateways divide the work.
//!
//! A zone has a gateway for each piece of the file, up to six, and one is replaced when the zone reports it dead. A node that
//! wants only ranges is its own gateway. A small file needs none, because it enters each zone down a tree (`relay_tree.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Zone};

use super::lost_block_check::{RECENT_REPORT, REPORT_TIMEOUT};
use super::registrants::{Registrant, STALL_TTL};
use super::table::{Role, Table};
use crate::context::Context;
use crate::protocol::message::{Border, Message, Outcome, PeerRef};

/// Maximum number of gateways per zone.
const GATEWAYS_PER_ZONE: usize = 6;
/// A gateway is sent a peer in each other zone for so many pieces of the file, within these bounds. Each costs messages for
/// every block, which weigh more with the short blocks of a short file.
const PIECES_PER_REMOTE_PEER: u32 = 4;
const MIN_REMOTE_PEERS: usize = 2;
const MAX_REMOTE_PEERS: usize = 12;
/// A registrant that has been stalled for this long replaces a gateway of its zone.
const REPLACE_GATEWAY_AFTER: Duration = Duration::from_secs(10);

/// The registrants of one zone.
#[derive(Debug, Default)]
struct ZoneMembers {
    /// In order of registration.
    all: Vec<PeerId>,
    /// In the order in which they were appointed.
    gateways: Vec<PeerId>,
    /// When a stalled registrant last replaced a gateway.
    replaced: Option<Now>,
    /// The registrant that gets a small file from another zone.
    entrance: Option<PeerId>,
}

/// The zones of a table's registrants.
#[derive(Debug, Default)]
pub(super) struct Zones {
    /// Boxed, because a B-tree allocates eleven slots at once and most tables have one zone.
    by_name: BTreeMap<Zone, Box<ZoneMembers>>,
    of: BTreeMap<PeerId, Zone>,
    /// Whether borders were sent since the version became known.
    are_open: bool,
}

/// How suitable a registrant is as a gateway, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suitability {
    /// Downloads and uploads.
    Downloading,
    /// Holds the whole file.
    Complete,
    /// Downloads but never uploads.
    Leech,
    /// Neither wants nor holds the whole file.
    Unsuitable,
}

impl Zones {
    /// Whether the registrants span more than one zone.
    pub(super) fn are_several(&self) -> bool {
        self.by_name.len() > 1
    }

    /// The registrants in the zone of `peer`, or `None` if there is only one zone.
    pub(super) fn around(&self, peer: &PeerId) -> Option<&[PeerId]> {
        let zone = self.of.get(peer).filter(|_| self.are_several())?;
        self.by_name.get(zone).map(|zone| zone.all.as_slice())
    }

    pub(super) fn are_together(&self, cx: &Context<'_>, one: &PeerId, other: &PeerId) -> bool {
        let zone = |peer| {
            let known = self.of.get(peer).copied();
            known.unwrap_or_else(|| cx.view.zone_of(peer))
        };
        zone(one) == zone(other)
    }

    /// The hosts by which a small file enters or leaves the zones: the one that brings it in, and the gateways.
    pub(super) fn entrances(&self) -> impl Iterator<Item = &PeerId> {
        let zones = self.by_name.values();
        zones.flat_map(|zone| zone.entrance.iter().chain(&zone.gateways))
    }

    pub(super) fn set_entrance(&mut self, peer: PeerId) {
        let zone = self.of.get(&peer);
        if let Some(zone) = zone.and_then(|zone| self.by_name.get_mut(zone)) {
            zone.entrance = Some(peer);
        }
    }

    fn gateways_of(&self, zone: &Zone) -> &[PeerId] {
        self.by_name
            .get(zone)
            .map_or(&[], |zone| zone.gateways.as_slice())
    }

    fn is_gateway(&self, peer: &PeerId) -> bool {
        let zone = self.of.get(peer);
        zone.is_some_and(|zone| self.gateways_of(zone).contains(peer))
    }

    fn gateways(&self) -> impl Iterator<Item = &PeerId> {
        self.by_name.values().flat_map(|zone| &zone.gateways)
    }

    fn enter(&mut self, peer: PeerId, zone: Zone) {
        self.of.insert(peer, zone);
        self.by_name.entry(zone).or_default().all.push(peer);
    }

    /// Removes `peer`. Returns its zone and whether it was a gateway.
    fn leave(&mut self, peer: &PeerId) -> Option<(Zone, bool)> {
        let zone = self.of.remove(peer)?;
        let left = self.by_name.get_mut(&zone)?;
        left.all.retain(|one| one != peer);
        let before = left.gateways.len();
        left.gateways.retain(|one| one != peer);
        let was_gateway = left.gateways.len() < before;
        if left.all.is_empty() {
            self.by_name.remove(&zone);
        }
        Some((zone, was_gateway))
    }
}

impl Table {
    /// Updates the zone and gateway status of `peer` after it registered.
    pub(super) fn enter_zone(&mut self, cx: &mut Context<'_>, peer: PeerId) {
        let zone = cx.view.zone_of(&peer);
        if self.zones.of.get(&peer) != Some(&zone) {
            self.leave_zone(cx, &peer);
            self.zones.enter(peer, zone);
        }
        let suitability = self.suitability(cx, &peer);
        let gateways = self.zones.gateways_of(&zone);
        let changed = if gateways.contains(&peer) {
            suitability == Suitability::Unsuitable && {
                self.dismiss(zone, &peer);
                self.fill(cx, zone);
                true
            }
        } else if suitability == Suitability::Unsuitable {
            false
        } else if gateways.len() < self.gateway_limit(cx, &zone) {
            self.appoint(zone, peer)
        } else {
            let worst = gateways
                .iter()
                .max_by_key(|one| self.suitability(cx, one))
                .copied();
            let worst = worst.filter(|worst| {
                self.suitability(cx, worst) > suitability.max(Suitability::Complete)
            });
            worst.is_some_and(|worst| {
                self.dismiss(zone, &worst);
                self.appoint(zone, peer)
            })
        };
        if changed {
            self.notify_gateways(cx, zone, Some(peer));
        }
    }

    /// A zone has a gateway for each piece, since gateways that share less would fetch much of it twice. A leech does not
    /// count, nor does one with a rate limit or a weak link, or without callers.
    fn gateway_limit(&self, cx: &Context<'_>, zone: &Zone) -> usize {
        let pieces = self.leases.meta.as_ref().map(|it| it.layout.pieces());
        let pieces = pieces.map_or(1, |pieces| {
            pieces.map_or(usize::MAX, |it| it.max(1) as usize)
        });
        let gateways = self.zones.gateways_of(zone).iter();
        let is_slow = |it: &Registrant| it.limit < u64::MAX || it.is_background || it.is_weak();
        let hindered = gateways
            .filter(|it| cx.view.is_leech(it) || self.registrants.get(it).is_some_and(is_slow));
        pieces
            .saturating_add(hindered.count())
            .min(GATEWAYS_PER_ZONE)
    }

    /// Appoints and informs the gateways once there are several zones and a version, whose length decides what they do.
    /// Returns whether it did.
    pub(super) fn open_borders(&mut self, cx: &mut Context<'_>) -> bool {
        let are_open =
            self.zones.are_several() && self.leases.meta.is_some() && self.role == Role::Active;
        if std::mem::replace(&mut self.zones.are_open, are_open) || !are_open {
            return false;
        }
        let zones: Vec<Zone> = self.zones.by_name.keys().copied().collect();
        for zone in zones {
            self.fill(cx, zone);
        }
        let all = self.zones.of.keys();
        for peer in all.filter(|it| self.zones.is_gateway(it) || self.wants_parts(it)) {
            self.send_border(cx, *peer, &[]);
        }
        true
    }

    /// Removes `peer` from its zone, and appoints a replacement if it was a gateway.
    pub(super) fn leave_zone(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        if let Some((zone, true)) = self.zones.leave(peer) {
            self.fill(cx, zone);
            self.notify_gateways(cx, zone, None);
        }
    }

    fn suitability(&self, cx: &Context<'_>, peer: &PeerId) -> Suitability {
        let Some(known) = self.registrants.get(peer) else {
            return Suitability::Unsuitable;
        };
        let meta = self.leases.meta.as_ref();
        let blocks = meta.and_then(|meta| meta.layout.blocks());
        if known.wants && !known.wants_all() {
            // A registrant that wants only parts acts as its own gateway.
            Suitability::Unsuitable
        } else if known.wants && cx.view.is_leech(peer) {
            Suitability::Leech
        } else if known.wants {
            Suitability::Downloading
        } else if blocks == Some(known.holds().len()) {
            Suitability::Complete
        } else {
            Suitability::Unsuitable
        }
    }

    /// Whether `peer` is registered and has no pending liveness check.
    fn is_responsive(&self, peer: &PeerId) -> bool {
        let known = self.registrants.get(peer);
        known.is_some_and(|known| known.asked.is_none())
    }

    fn appoint(&mut self, zone: Zone, peer: PeerId) -> bool {
        if let Some(zone) = self.zones.by_name.get_mut(&zone) {
            zone.gateways.push(peer);
        }
        true
    }

    fn dismiss(&mut self, zone: Zone, peer: &PeerId) {
        if let Some(zone) = self.zones.by_name.get_mut(&zone) {
            zone.gateways.retain(|one| one != peer);
        }
    }

    /// Fills the zone's gateway vacancies with the most suitable registrants.
    fn fill(&mut self, cx: &Context<'_>, zone: Zone) {
        let Some(here) = self.zones.by_name.get(&zone) else {
            return;
        };
        let mut others: Vec<(Suitability, PeerId)> = here
            .all
            .iter()
            .filter(|peer| !here.gateways.contains(peer) && self.is_responsive(peer))
            .map(|peer| (self.suitability(cx, peer), *peer))
            .filter(|(suitability, _)| *suitability != Suitability::Unsuitable)
            .collect();
        others.sort_by_key(|(suitability, _)| *suitability);
        for (_, peer) in others.into_iter().take(
            self.gateway_limit(cx, &zone)
                .saturating_sub(here.gateways.len()),
        ) {
            self.appoint(zone, peer);
        }
    }

    /// Sends a [`Border`] to the gateways of a zone, `except` one that is about to get its own.
    fn notify_gateways(&self, cx: &mut Context<'_>, zone: Zone, except: Option<PeerId>) {
        let gateways = self.zones.gateways_of(&zone).iter();
        for gateway in gateways.filter(|it| Some(**it) != except) {
            self.send_border(cx, *gateway, &[]);
        }
    }

    /// Whether a small file reaches `peer` without gateways: it has the file, reads it, or has a supplier.
    fn is_in_tree(&self, peer: &PeerId) -> bool {
        let is_small = (self.leases.meta.as_ref()).is_some_and(|meta| meta.layout.is_small());
        let known = self.registrants.get(peer);
        let is_served =
            known.is_some_and(|it| !it.wants || it.has_read || it.relay.supplier.is_some());
        is_small && (is_served || self.leases.held_by(peer) > 0)
    }

    /// Makes `to` its own gateway for a small file, because releases up to 0.5.0 get that across zones only in a session.
    pub(super) fn send_lone_border(&self, cx: &mut Context<'_>, to: PeerId) {
        let border = Border {
            task: self.task,
            gateways: vec![self.name(cx, to)],
            outside: Vec::new(),
        };
        cx.send(to, Message::Border(border));
    }

    /// Tells a registrant whether it is a gateway. `holders` are peers that gossip says are complete.
    pub(super) fn send_border(&self, cx: &mut Context<'_>, to: PeerId, holders: &[PeerId]) {
        let zone = self.zones.of.get(&to).copied();
        let Some(zone) = zone
            .filter(|_| self.zones.are_open && self.role == Role::Active && !self.is_in_tree(&to))
        else {
            return;
        };
        let (mut gateways, mut outside) = (Vec::new(), Vec::new());
        if self.zones.is_gateway(&to) {
            let here = self.zones.gateways_of(&zone);
            gateways = here.iter().map(|peer| self.name(cx, *peer)).collect();
            let position = here.iter().position(|peer| *peer == to).unwrap_or(0);
            outside = self.outside(cx, zone, position, holders);
        } else if self.wants_parts(&to) {
            // Possibly no gateway wants these parts, so the registrant acts as its own gateway.
            gateways = vec![self.name(cx, to)];
            outside = self.outside(cx, zone, 0, holders);
        }
        let task = self.task;
        cx.send(
            to,
            Message::Border(Border {
                task,
                gateways,
                outside,
            }),
        );
    }

    /// Lists the gateways of the following zones round-robin, followed by holders in those zones. The list is rotated by
    /// `position`, so that each gateway gets different peers.
    fn outside(
        &self,
        cx: &Context<'_>,
        zone: Zone,
        position: usize,
        holders: &[PeerId],
    ) -> Vec<PeerRef> {
        let zones = &self.zones.by_name;
        let others: Vec<&[PeerId]> = (zones.range(zone..).skip(1).chain(zones.range(..zone)))
            .map(|(_, zone)| zone.gateways.as_slice())
            .collect();
        let pieces = self.leases.meta.as_ref().and_then(|it| it.layout.pieces());
        let per_zone = pieces.map_or(GATEWAYS_PER_ZONE, |it| {
            (it / PIECES_PER_REMOTE_PEER).max(1) as usize
        });
        let turns = (0..GATEWAYS_PER_ZONE)
            .flat_map(|turn| others.iter().map(move |gateways| (turn, *gateways)));
        let gateways = turns
            .filter(|(turn, gateways)| *turn < gateways.len())
            .map(|(turn, gateways)| gateways[(turn + position) % gateways.len()]);
        let far = holders
            .iter()
            .filter(|peer| cx.view.zone_of(peer) != zone && !self.zones.is_gateway(peer))
            .copied();
        gateways
            .chain(far)
            .filter(|peer| !cx.is_isolated(peer))
            .take(
                others
                    .len()
                    .saturating_mul(per_zone)
                    .clamp(MIN_REMOTE_PEERS, MAX_REMOTE_PEERS),
            )
            .map(|peer| self.name(cx, peer))
            .collect()
    }

    /// Whether `peer` may be leased blocks. If any gateway can read, only gateways and registrants that want parts
    /// qualify. A registrant with a low [rate limit](super::rate_limited_readers) does not, nor a background one that
    /// can leave the reading to a foreground one.
    pub(super) fn is_reader(&self, peer: &PeerId) -> bool {
        let known = self.registrants.get(peer);
        if known.is_some_and(|known| {
            known.is_outpaced || known.is_background && self.has_foreground_reader()
        }) {
            return false;
        }
        let reads = |gateway| {
            let known = self.registrants.get(gateway);
            known.is_some_and(Registrant::may_read)
        };
        !self.zones.are_several()
            || self.zones.is_gateway(peer)
            || self.wants_parts(peer)
            || !self.zones.gateways().any(reads)
    }

    /// Whether a gateway of a zone with fewer leases is free to read. A zone sends out all that it reads, so equal shares
    /// keep all trunks busy.
    pub(super) fn leaves_reading_to_other_zone(&self, peer: &PeerId, piece_blocks: u32) -> bool {
        let Some(own) = self.zones.of.get(peer).filter(|_| self.zones.are_several()) else {
            return false;
        };
        let leases_in = |zone: &Zone| {
            let holders = self.leases.reads().map(|(_, out)| &out.holder);
            holders
                .filter(|it| self.zones.of.get(it) == Some(zone))
                .count()
        };
        let is_free = |gateway: &PeerId| {
            let known = self.registrants.get(gateway);
            known.is_some_and(|it| {
                it.may_read() && !it.is_weak() && !it.fails && it.unspread <= piece_blocks
            }) && !self.awaits_validation(gateway)
                && self.leases.held_by(gateway) == 0
                && self.is_reader(gateway)
        };
        let (own, mut zones) = (leases_in(own), self.zones.by_name.iter());
        zones.any(|(name, zone)| leases_in(name) < own && zone.gateways.iter().any(is_free))
    }

    fn wants_parts(&self, peer: &PeerId) -> bool {
        let known = self.registrants.get(peer);
        known.is_some_and(|known| known.wants && !known.wants_all())
    }

    /// Checks the gateways of a stalled registrant's zone, which may be dead or unreachable.
    pub(super) fn check_gateways(&mut self, cx: &mut Context<'_>, from: PeerId) {
        let zone = self.zones.of.get(&from).copied();
        let Some(zone) = zone.filter(|_| self.zones.are_several()) else {
            return;
        };
        for gateway in self.zones.gateways_of(&zone).to_vec() {
            let Some(known) = self
                .registrants
                .get_mut(&gateway)
                .filter(|_| gateway != from)
            else {
                continue;
            };
            let multiplier = cx.multiplier_for(&gateway);
            match known.asked {
                Some(at)
                    if known.is_silent()
                        && cx.now.saturating_since(at) >= multiplier.timeout(REPORT_TIMEOUT) =>
                {
                    // It may only have paused, so its leases and blocks have their own timeouts.
                    self.leave_zone(cx, &gateway);
                }
                None if cx.now.saturating_since(known.reported_at)
                    > multiplier.timeout(RECENT_REPORT) =>
                {
                    known.asked = Some(cx.now);
                    self.send_outcome(cx, gateway, 0, Outcome::Report);
                }
                Some(_) | None => {}
            }
        }
        // Without a version, all wait for the source.
        if self.leases.meta.is_some() {
            self.replace_gateway_if_stalled(cx, zone, from);
        }
    }

    /// Replaces the longest-serving gateway with `from` if `from` has been stalled for too long.
    fn replace_gateway_if_stalled(&mut self, cx: &mut Context<'_>, zone: Zone, from: PeerId) {
        let now = cx.now;
        let Some(known) = self.registrants.get_mut(&from) else {
            return;
        };
        let since = known
            .stalled
            .filter(|(_, last)| {
                now.saturating_since(*last) < cx.multiplier_for(&from).timeout(STALL_TTL)
            })
            .map_or(now, |(since, _)| since);
        known.stalled = Some((since, now));
        if now.saturating_since(since) < REPLACE_GATEWAY_AFTER
            || self.zones.is_gateway(&from)
            || self.suitability(cx, &from) == Suitability::Unsuitable
        {
            return;
        }
        let Some(here) = self.zones.by_name.get_mut(&zone) else {
            return;
        };
        let recent = |at: Now| now.saturating_since(at) < REPLACE_GATEWAY_AFTER;
        if !here.replaced.is_some_and(recent) && !here.gateways.is_empty() {
            here.replaced = Some(now);
            here.gateways.remove(0);
            here.gateways.push(from);
            self.notify_gateways(cx, zone, None);
        }
    }
}
