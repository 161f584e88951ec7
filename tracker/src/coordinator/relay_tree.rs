//! Arranges the hosts that want a [small file](crate::small_files) at the same time in a tree.
//!
//! If all asked its reader, that host's link would set the pace for a whole folder. Each registrant therefore gets a
//! *supplier*: a holder, the reader, or a registrant that has a supplier itself and passes the file on. It comes from
//! the registrant's [preferred set](crate::peers::preferred), unless those are too busy or none has a supplier yet.
//! Only the first registrant of a zone gets a supplier in another zone.

use dfnode_gossip::PeerId;

use super::registrants::Registrant;
use super::table::Table;
use crate::context::Context;

/// A further upload of one host counts as much as this many hops. That favours even loads over the quickest tree.
const HOPS_PER_UPLOAD: u32 = 2;
/// A stranger counts as this many further hops, because it probably needs a new link. A distant one counts more.
const HOPS_PER_STRANGER: u32 = 6;

impl Table {
    /// The supplier of `to` among `sample`, closest first, and the readers, if it waits for a small file and would pass that on.
    pub(super) fn supplier_for(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        sample: &[PeerId],
    ) -> Option<PeerId> {
        let layout = self.leases.meta.as_ref()?.layout;
        let taker = self.registrants.get(&to)?;
        let waits = taker.wants && taker.relay.is_willing && self.leases.held_by(&to) == 0;
        if !layout.is_small() || !waits || self.awaits_validation(&to) {
            return None;
        }
        let hops_of = |peer: &PeerId, known: &Registrant| {
            let mut leases = self.leases.out.values();
            let reads = leases.any(|out| out.holder == *peer && !out.is_validation());
            let has_file = reads || known.has_read || Some(known.holds().len()) == layout.blocks();
            let relayed = known.relay.supplier.map(|(_, hops)| hops);
            has_file.then_some(0).or(relayed)
        };
        let usable = |peer: &PeerId| {
            let known = self.registrants.get(peer).filter(|it| it.asked.is_none())?;
            let gives = *peer != to && !cx.is_isolated(peer) && !cx.view.is_leech(peer);
            let hops = hops_of(peer, known).filter(|_| gives)?;
            Some((*peer, hops, known.relay.takers))
        };
        if let Some((supplier, ..)) = taker.relay.supplier.and_then(|(peer, _)| usable(&peer)) {
            return Some(supplier);
        }
        let readers = self.leases.out.values().map(|out| &out.holder);
        let entrances = self.zones.entrances().filter(|_| self.zones.are_several());
        let candidates = sample
            .iter()
            .chain(readers)
            .chain(entrances)
            .filter_map(usable);
        // A host that others wait for must not wait for one of them.
        let mut candidates: Vec<_> = candidates
            .filter(|(_, hops, _)| *hops == 0 || taker.relay.takers == 0)
            .collect();
        let is_near =
            |peer: &PeerId| !self.zones.are_several() || self.zones.are_together(cx, peer, &to);
        let is_in_zone = candidates.iter().any(|(peer, ..)| is_near(peer));
        candidates.retain(|(peer, ..)| !is_in_zone || is_near(peer));
        let candidates = (0..).zip(candidates);
        let (_, (supplier, hops, _)) = candidates.min_by_key(|(place, (peer, hops, takers))| {
            let is_close = cx.view.are_close(&to, peer);
            let strangeness = if is_close {
                0
            } else {
                HOPS_PER_STRANGER + place / 2
            };
            let slowness = cx.multiplier_for(peer).factor() / cx.multiplier().factor();
            let cost = u32::from(*takers) * HOPS_PER_UPLOAD + u32::from(*hops) + slowness;
            (cost + strangeness, *takers, cx.rng.draw())
        })?;
        if !is_in_zone {
            self.zones.set_entrance(to);
        }
        let takers = &mut self.registrants.get_mut(&supplier)?.relay.takers;
        *takers = takers.saturating_add(1);
        self.registrants.get_mut(&to)?.relay.supplier = Some((supplier, hops.saturating_add(1)));
        Some(supplier)
    }
}
