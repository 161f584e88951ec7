//! Requests upload offers: a node that declined an offer sends `Room` as soon as it can accept one.
//!
//! Only the receiver knows which blocks are in flight to it. If holders retried on their own, about 95% of offers would
//! be declined when the source is slow.
//!
//! After a `Decline`, the holder waits for `Room`, `FULL_BACKOFF` or `NOTHING_BACKOFF`.

use std::time::Duration;

use dfnode_gossip::PeerId;

use super::neighbour::Neighbour;
use super::{QUIET, SwarmSession, TICK};
use crate::context::Context;
use crate::protocol::message::Message;

/// A holder is slow if its last block took this long, and over [`SLOW_FACTOR`] times as long as another holder's.
const SLOW_BLOCK_TIME: Duration = Duration::from_millis(200);
const SLOW_FACTOR: u32 = 4;
/// A slow holder may always have this many requests, which keep its link busy.
const SLOW_HOLDER_REQUESTS: u32 = 2;
/// Beyond those, it leaves this many slots to a faster holder.
const SLOTS_FOR_FASTER: usize = 2;

impl SwarmSession {
    /// How many more block downloads may start.
    ///
    /// A reader downloads less from peers, so that with n readers its source stream gets 1/n of its bandwidth. A reader
    /// with a weak link downloads nothing while its stream makes progress, because all other nodes wait for its blocks.
    pub(super) fn free_slots(&self, cx: &Context<'_>) -> usize {
        let out = (self.out.len() as usize).saturating_sub(self.sharing);
        let free = cx.slots.downloads.free(cx.now, &self.task, self.class());
        if free == 0 || self.waits_for_limit() {
            return 0;
        }
        if self.straggles() {
            return free;
        }
        let free = free.min(self.max_transfers().saturating_sub(out));
        if self.reading.is_empty() {
            return free;
        }
        let reads_on = cx.now.saturating_since(self.last_gain) < QUIET;
        if self.concurrency.weak && reads_on {
            return 0;
        }
        let beside = (self.readers as usize).saturating_sub(1).max(1);
        let beside = beside + self.concurrency.for_distance;
        free.min(beside.saturating_sub(out))
    }

    /// Whether another request to `holder` would take one of the last slots from a much faster holder that has none.
    ///
    /// A holder offers again as soon as its block has arrived, before another can answer `Room`. A slow one would thus
    /// keep every slot that it gets, and in the end set the pace.
    pub(super) fn crowds_out_faster(&self, cx: &Context<'_>, holder: &PeerId) -> bool {
        let Some(peer) = self.peers.get(holder) else {
            return false;
        };
        let took = peer.block_time.unwrap_or_default();
        if peer.far
            || took < SLOW_BLOCK_TIME
            || peer.inbound < SLOW_HOLDER_REQUESTS
            || self.free_slots(cx) > SLOTS_FOR_FASTER
        {
            return false;
        }
        let known = self.ledger.known();
        let busy = [&self.have, &self.out, &self.reading, &self.outside];
        self.peers.values().any(|other| {
            let is_idle = other.is_partner() && !other.has_stalled && other.inbound == 0;
            let is_faster = other
                .block_time
                .is_some_and(|time| time * SLOW_FACTOR < took);
            is_idle
                && is_faster
                && !other.far
                && other.have.iter_matching([known], busy).next().is_some()
        })
    }

    /// Sends `Room` to neighbours whose offers were declined: at most one per free slot and per block to request.
    pub(crate) fn request_offers(&mut self, cx: &mut Context<'_>) {
        if !self.wants || !self.peers.values().any(|peer| peer.owed_room) {
            return;
        }
        // A neighbour that received `Room` offers within the usual response time, unless it has no free slot.
        let (now, timeout) = (
            cx.now,
            self.concurrency.answer.min(self.multiplier.timeout(TICK)),
        );
        let awaits_offer = |peer: &&Neighbour| {
            let room_sent = peer.room_sent;
            room_sent.is_some_and(|at| now.saturating_since(at) < timeout)
        };
        let room_sent = self.peers.values().filter(awaits_offer).count();
        let slots = self.free_slots(cx).saturating_sub(room_sent);
        if slots == 0 {
            return;
        }
        let far_peers = self.peers.values().filter(|peer| peer.far);
        let mut across = self
            .downloads_across()
            .saturating_sub(far_peers.filter(awaits_offer).count());
        let known = self.ledger.known();
        let busy = [&self.have, &self.out, &self.reading, &self.outside];
        let free = known
            .iter_matching([], busy)
            .take(slots + room_sent)
            .count();
        let mut blocks = free.saturating_sub(room_sent);
        let mut owed: Vec<PeerId> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.owed_room && peer.is_partner())
            .map(|(id, _)| *id)
            .filter(|id| self.may_ask(cx, id))
            .collect();
        let mut recipients = Vec::new();
        while recipients.len() < slots
            && let Some(at) = cx.rng.choose_index(&owed)
        {
            let id = owed.swap_remove(at);
            let Some(peer) = self.peers.get(&id) else {
                continue;
            };
            if peer.far {
                if across > 0 && blocks > 0 && !self.pick_across(cx, peer, 1).is_empty() {
                    across -= 1;
                    blocks -= 1;
                    recipients.push(id);
                }
            } else if peer
                .have
                .iter_matching([known], self.not_to_ask(&id))
                .next()
                .is_some()
            {
                if blocks > 0 {
                    blocks -= 1;
                    recipients.push(id);
                }
            } else if self.pick_hedge(now, &peer.have, &id).is_some() {
                recipients.push(id);
            }
        }
        for id in recipients {
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.owed_room = false;
                peer.room_sent = Some(now);
            }
            cx.send(id, Message::Room(self.task));
        }
    }
}
