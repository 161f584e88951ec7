//! Chooses the peers that a `Welcome` names: the registrant's [preferred set](crate::peers::preferred), and then the
//! closest strangers.

use dfnode_gossip::PeerId;

use super::registrants::sample_of;
use super::table::Table;
use crate::context::Context;
use crate::peers::preferred::{
    FEW_PREFERRED_PEERS, LONG_FILE_BYTES, PREFERRED_PEERS, closest, distance,
};
use crate::protocol::message::{MAX_PEERS_NAMED, PeerRef};

/// The number of registrants that are looked at to build a peer list.
const PEER_SAMPLE_SIZE: usize = 64;
/// The length of a list that begins with a [supplier](super::relay_tree), twice. The rest serves only if that fails.
const PEERS_WITH_SUPPLIER: usize = 5;

/// How likely two hosts are to have a link, likeliest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LinkLikelihood {
    Preferred,
    /// One of the closest registrants. These recur if the same few hosts of a large cluster share many files.
    Closest,
    Other,
}

/// A peer that may be named. The fields are in the order of their weight.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    closeness: LinkLikelihood,
    /// How often it was named before. Preferring low counts gives all hosts about equally many neighbours.
    named: u32,
    /// Its distance, so that equal tables give equal lists. It is random for a registrant that asks again.
    order: u64,
    peer: PeerId,
    /// Whether it has blocks that the registrant lacks. The reader of a small file counts.
    gives: bool,
    /// Whether it is getting the whole file, and will pass it on.
    will_give: bool,
}

/// Orders the candidates. Holders come first, but take only half of the list, so that late joiners also exchange blocks
/// with each other. Strangers among them come first only if the preferred set has no blocks to expect. Then follow `extra` strangers,
/// which will not greet the registrant by themselves.
fn arrange(mut candidates: Vec<Candidate>, extra: usize) -> Vec<PeerId> {
    candidates.sort_unstable();
    let is_close = |it: &Candidate| it.closeness == LinkLikelihood::Preferred;
    let mut preferred = candidates.iter().take_while(|it| is_close(it));
    let is_supplied = preferred.any(|it| it.gives || it.will_give);
    let holders = candidates.extract_if(.., |it| it.gives && (is_close(it) || !is_supplied));
    let first: Vec<Candidate> = holders.take(MAX_PEERS_NAMED / 2).collect();
    let strangers = candidates.extract_if(.., |it| !is_close(it));
    let strangers: Vec<Candidate> = strangers.take(extra).collect();
    let all = first.into_iter().chain(strangers).chain(candidates);
    all.take(MAX_PEERS_NAMED).map(|it| it.peer).collect()
}

impl Table {
    /// Picks peers for a registrant.
    ///
    /// One that asks again gets a random choice, because those that it knows may be too few or dead, or lack a rare block.
    pub(super) fn sample(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        holders: &[PeerId],
    ) -> Vec<PeerRef> {
        let taker = self.registrants.get(&to);
        let held = taker.map_or_default(|it| it.holds().clone());
        let asks_again = taker.is_some_and(|it| it.asks_again);
        // A stalled registrant also gets holders in other zones, because no gateway may be fetching its blocks.
        let waits = taker.is_some_and(|it| it.stalls(cx.now, cx.multiplier()));
        let zone = self.zones.around(&to).filter(|_| !waits);
        let all = zone.unwrap_or_else(|| self.registrants.ids());
        let looked_at = if asks_again {
            sample_of(all, cx.rng, PEER_SAMPLE_SIZE)
        } else {
            closest(all, &to, PEER_SAMPLE_SIZE)
        };
        let supplier = self.supplier_for(cx, to, &looked_at);
        let meta = self.leases.meta.as_ref();
        let is_small = meta.is_some_and(|meta| meta.layout.is_small());
        let candidate = |(place, peer): (usize, PeerId)| {
            let known = self.registrants.get(&peer);
            let known =
                known.filter(|it| it.asked.is_none() && peer != to && !cx.is_isolated(&peer))?;
            let closeness = match place {
                _ if asks_again => LinkLikelihood::Other,
                _ if cx.view.are_close(&to, &peer) => LinkLikelihood::Preferred,
                ..PREFERRED_PEERS => LinkLikelihood::Closest,
                _ => LinkLikelihood::Other,
            };
            let uploads = !cx.view.is_leech(&peer);
            let reads = is_small && self.leases.held_by(&peer) > 0;
            Some(Candidate {
                closeness,
                named: known.named,
                order: if asks_again {
                    cx.rng.draw()
                } else {
                    distance(&to, &peer)
                },
                peer,
                gives: uploads && (reads || known.holds().has_beyond(&held)),
                will_give: uploads && !is_small && known.wants && known.wants_all(),
            })
        };
        let candidates: Vec<Candidate> = looked_at
            .into_iter()
            .enumerate()
            .filter_map(candidate)
            .collect();
        let is_long = meta.is_some_and(|meta| meta.layout.length() >= Some(LONG_FILE_BYTES));
        let close = candidates
            .iter()
            .filter(|it| it.closeness == LinkLikelihood::Preferred)
            .count();
        let extra = if is_long && !asks_again && (1..FEW_PREFERRED_PEERS).contains(&close) {
            FEW_PREFERRED_PEERS - cx.view.count_preferred(&to, FEW_PREFERRED_PEERS)
        } else {
            0
        };
        let mut chosen = arrange(candidates, extra.min(MAX_PEERS_NAMED - 2));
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
