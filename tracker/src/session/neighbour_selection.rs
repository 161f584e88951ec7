//! Chooses which of the peers that a coordinator has named become neighbours.
//!
//! A new link costs both hosts handshakes, and its lanes start slowly. A peer that has a link or is in this host's
//! [preferred set](crate::peers::preferred) is therefore always greeted, but a stranger only while the session is short
//! of neighbours. The first hosts of a rollout find few of their preferred set in a task, and the others greet them as
//! they arrive.

use std::time::Duration;

use super::availability::ENOUGH_NEIGHBOURS;
use super::{MAX_NEIGHBOURS, RESPONSE_TIMEOUT, SwarmSession};
use crate::context::Context;
use crate::peers::preferred::{FEW_PREFERRED_PEERS, LONG_FILE_BYTES};
use crate::protocol::message::{MAX_PEERS_NAMED, PeerRef};

/// A host with fewer links dials all the strangers that a list names.
pub(crate) const FEW_LINKS: usize = 8;
/// For a long file, it does so up to this many links.
const MANY_LINKS: usize = 32;
/// Any other host begins a download with at least this many neighbours.
const FIRST_NEIGHBOURS: usize = 2;
/// A download that has few neighbours after this time will not get them from the host's preferred set.
const PREFERRED_WAIT: Duration = Duration::from_secs(1);

impl SwarmSession {
    /// Greets those of `peers` that are worth it. The first is a holder of missing blocks, if there is one.
    pub(crate) fn choose_neighbours(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) {
        let is_new = |named: &&PeerRef| !self.peers.contains_key(&named.peer);
        let (mut chosen, strangers): (Vec<PeerRef>, Vec<PeerRef>) = peers
            .iter()
            .filter(is_new)
            .cloned()
            .partition(|named| cx.is_familiar(&named.peer));
        let wanted = self.wanted_neighbours(cx);
        let lacking = wanted.saturating_sub(self.live_neighbours() + chosen.len());
        let mut known = self.peers.values();
        let is_supplied = known.any(|peer| peer.wants || peer.have.has_beyond(&self.have));
        let needs_first = wanted > 0 && !is_supplied && strangers.first() == peers.first();
        let count = lacking.max(usize::from(needs_first));
        let has_news = !chosen.is_empty() || count > 0 || self.is_young(cx);
        self.has_more_peers = count < strangers.len() || peers.len() >= MAX_PEERS_NAMED && has_news;
        chosen.extend(strangers.into_iter().take(count));
        self.add_neighbours(cx, &chosen);
    }

    fn is_young(&self, cx: &Context<'_>) -> bool {
        cx.now - self.began < cx.multiplier().timeout(PREFERRED_WAIT)
    }

    pub(crate) fn live_neighbours(&self) -> usize {
        self.peers.values().filter(|peer| !peer.silent).count()
    }

    /// Whether to ask the coordinator again, because the host's preferred set has brought too few neighbours.
    pub(crate) fn misses_strangers(&self, cx: &Context<'_>) -> bool {
        let wanted = self.usual_neighbours().min(cx.view.others());
        self.has_more_peers && !self.is_young(cx) && self.live_neighbours() < wanted
    }

    fn is_long(&self) -> bool {
        self.meta
            .as_ref()
            .is_some_and(|meta| meta.layout.length() >= Some(LONG_FILE_BYTES))
    }

    fn usual_neighbours(&self) -> usize {
        if self.is_long() {
            FEW_PREFERRED_PEERS
        } else {
            MAX_PEERS_NAMED
        }
    }

    /// The number of neighbours up to which strangers are dialled.
    fn wanted_neighbours(&self, cx: &Context<'_>) -> usize {
        let links = if self.is_long() {
            MANY_LINKS
        } else {
            FEW_LINKS
        };
        if self.is_complete() {
            0
        } else if cx.now - self.last_gain >= cx.multiplier().timeout(RESPONSE_TIMEOUT) {
            MAX_NEIGHBOURS
        } else if self.lost_neighbours {
            self.usual_neighbours().max(ENOUGH_NEIGHBOURS)
        } else if cx.links.len() < links || !self.is_young(cx) {
            self.usual_neighbours()
        } else {
            FIRST_NEIGHBOURS
        }
    }
}
