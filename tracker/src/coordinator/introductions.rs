//! Chooses the peers that a `Welcome` names.

use dfnode_gossip::PeerId;

use super::registrants::sample_of;
use super::table::Table;
use crate::context::Context;
use crate::message::{MAX_PEERS_NAMED, PeerRef};

/// The number of registrants sampled to build a peer list.
const PEER_SAMPLE_SIZE: usize = 64;
/// The length of a list that begins with a [supplier](super::relays), twice. The rest serves only if that fails.
const PEERS_WITH_SUPPLIER: usize = 5;

impl Table {
    /// Picks peers for a registrant. Prefers those listed least often, so that the swarm forms a near-regular random
    /// graph.
    ///
    /// Holders of blocks that the registrant lacks come first. The reader of a small file counts as one.
    pub(super) fn sample(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        holders: &[PeerId],
    ) -> Vec<PeerRef> {
        let lacking_holds = self
            .registrants
            .get(&to)
            .map(|known| known.holds().clone())
            .unwrap_or_default();
        let isolated = cx.isolated;
        // A stalled registrant also gets holders in other zones, because no gateway may be fetching its blocks.
        let waits = self
            .registrants
            .get(&to)
            .is_some_and(|known| known.stalls(cx.now, cx.stretch()));
        let looked_at = match self.zones.around(&to) {
            Some(zone) if !waits => sample_of(zone, cx.rng, PEER_SAMPLE_SIZE),
            Some(_) | None => self.registrants.some(cx.rng, PEER_SAMPLE_SIZE),
        };
        let supplier = self.supplier_for(cx, to, &looked_at);
        let meta = self.leases.meta.as_ref();
        let is_small = meta.is_some_and(|meta| meta.layout.is_small());
        let mut ranked: Vec<(bool, u32, u64, PeerId)> = looked_at
            .into_iter()
            .filter(|peer| *peer != to && !isolated.contains_key(peer))
            .filter_map(|peer| self.registrants.get(&peer).map(|known| (peer, known)))
            .filter(|(_, known)| known.asked.is_none())
            .map(|(peer, known)| {
                let gives = known.holds().has_beyond(&lacking_holds)
                    || is_small && self.leases.held_by(&peer) > 0;
                (
                    cx.view.is_leech(&peer) || !gives,
                    known.named,
                    cx.rng.draw(),
                    peer,
                )
            })
            .collect();
        ranked.sort_unstable();
        // Reserve only half of the list for holders, so that late joiners also exchange blocks with each other.
        let giving = ranked
            .iter()
            .take_while(|(useless, ..)| !useless)
            .take(MAX_PEERS_NAMED / 2)
            .count();
        let mut chosen: Vec<PeerId> = ranked[..giving].iter().map(|(.., peer)| *peer).collect();
        let mut rest = ranked.split_off(giving);
        rest.sort_unstable_by_key(|(_, named, rng, peer)| (*named, *rng, *peer));
        chosen.extend(rest.into_iter().map(|(.., peer)| peer));
        chosen.truncate(MAX_PEERS_NAMED);
        for holder in holders {
            let near =
                waits || !self.zones.are_several() || self.zones.are_together(cx, holder, &to);
            if near && chosen.len() < MAX_PEERS_NAMED && *holder != to && !chosen.contains(holder) {
                chosen.push(*holder);
            }
        }
        for peer in &chosen {
            if let Some(known) = self.registrants.get_mut(peer) {
                known.named += 1;
            }
        }
        if let Some(supplier) = supplier {
            chosen.retain(|peer| *peer != supplier);
            chosen.splice(..0, [supplier; 2]);
            chosen.truncate(PEERS_WITH_SUPPLIER);
        }
        chosen.into_iter().map(|peer| self.name(cx, peer)).collect()
    }

    /// The id and best known address of `peer`.
    pub(super) fn name(&self, cx: &Context<'_>, peer: PeerId) -> PeerRef {
        let mut named = cx.view.peer_ref(peer);
        named.addr = named
            .addr
            .or_else(|| self.registrants.get(&peer).and_then(|known| known.addr));
        named
    }
}
