//! The upload side: making offers and tracking the resulting transfers.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::concurrency::FEW_TRANSFERS;
use super::neighbour::{Neighbour, UploadOfferState};
use super::{IDLE_TIMEOUT, MAX_NEIGHBOURS, SwarmSession, block_batches};
use crate::context::Context;
use crate::file::ids::{BlockIndex, TaskId};
use crate::load::priority::PriorityClass;
use crate::output::Output;
use crate::protocol::message::{Cancel, DeclineReason, Message, UploadOffer, Want};

/// Neighbours that have been silent for this long get offers last. Otherwise dead peers, which are always furthest
/// behind, would hold every slot.
const SUSPECT_AFTER: Duration = Duration::from_millis(250);
/// The retry delay after [`DeclineReason::Full`] if no `Room` arrives.
const FULL_BACKOFF: Duration = Duration::from_millis(250);
/// The retry delay after [`DeclineReason::Nothing`] if no `Room` arrives.
const NOTHING_BACKOFF: Duration = Duration::from_millis(500);
/// The retry delay of an upload that yields. The neighbour probably yields too, and sends `Room` when its turn comes.
const YIELDING_BACKOFF: Duration = Duration::from_secs(4);
/// The number of blocks suggested per offer.
const SUGGESTED: usize = 4;
/// The number of blocks from which they are chosen.
const MAX_CANDIDATES: usize = 256;

impl SwarmSession {
    /// Offers uploads while there are free slots and somebody to offer to.
    pub(crate) fn offer(&mut self, cx: &mut Context<'_>) {
        self.offer_to(cx, PriorityClass::Foreground);
        if self.has_met_background {
            self.offer_to(cx, PriorityClass::Background);
        }
    }

    fn offer_to(&mut self, cx: &mut Context<'_>, class: PriorityClass) {
        // Fast path: this runs for every message, and usually no slot is free.
        if cx.slots.uploads.free(cx.now, &self.task, class) == 0
            || cx.view.leech()
            || self.have.is_empty()
        {
            return;
        }
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        let max_transfers = if self.straggles() {
            // The uploads added for distance wait for a `Want` or an answer, so they do not fill the outgoing queue.
            FEW_TRANSFERS + self.concurrency.for_distance / 2
        } else {
            self.max_transfers()
        };
        while cx.slots.uploads.free(cx.now, &self.task, class) > 0
            && cx.slots.uploads.pool(class).of(&self.task) < max_transfers
        {
            let Some(peer) = self.most_behind(cx, class) else {
                return;
            };
            let suggest = self.suggestions(&peer);
            if self.yields_to_new_blocks(cx, class, &suggest) {
                return;
            }
            self.next_offer_id = self.next_offer_id.wrapping_add(1);
            let allowed = self.run_blocks(cx, cx.slots.uploads.pool(class), &peer);
            let grant = block_batches::offer_id(self.next_offer_id, allowed);
            self.advertise_suggested(cx, peer, version, &suggest);
            let Some(known) = self.peers.get_mut(&peer) else {
                return;
            };
            let suggested = suggest.first().map_or(0..0, |first| {
                first.0..(first.0 + allowed).min(self.have.first_absent(first.0).0)
            });
            known.uploads.insert(
                grant,
                UploadOfferState::Offered {
                    since: cx.now,
                    suggested: suggested.clone(),
                },
            );
            // Suggest a different block to each neighbour, or they would all fetch the same one.
            self.count_sent(suggested, 1);
            cx.slots.uploads.take(cx.now, self.task, class);
            cx.send(
                peer,
                Message::Offer(UploadOffer {
                    task: self.task,
                    version,
                    grant,
                    suggest,
                }),
            );
        }
    }

    /// Whether a neighbour gets its next offer only after an answer. While a file's share of the link is small,
    /// offers that are open together are mostly declined together.
    fn offers_singly(&self) -> bool {
        !self.gathering.is_calm() && !self.concurrency.is_only_distant()
    }

    /// Picks the neighbour for the next offer: the one furthest behind among those with the fewest uploads from us.
    fn most_behind(&self, cx: &mut Context<'_>, class: PriorityClass) -> Option<PeerId> {
        let across = self.uploads_across() > 0;
        let most = cx
            .slots
            .uploads
            .pool(class)
            .max()
            .min(self.uploads_within_limit(cx));
        let offers_singly = self.offers_singly();
        let willing: Vec<(&PeerId, &Neighbour)> = self
            .peers
            .iter()
            .filter(|(_, peer)| {
                peer.is_partner()
                    && peer.wants
                    && peer.class() == class
                    && peer.uploads.len() < most
                    && (across || !peer.far)
                    && peer.accepts_offers(cx.now)
                    && !(offers_singly && peer.has_open_offer())
            })
            .collect();
        if willing.is_empty() {
            return None;
        }
        let fastest = self.concurrency.fastest;
        // While uploads are slow, a neighbour that waits for its turn has nothing to say, and an offer to a dead one
        // holds a slot no longer than an upload does.
        let is_fast = self.upload_time < IDLE_TIMEOUT;
        let mut best: Option<(usize, f64, u64, PeerId)> = None;
        for (id, peer) in willing {
            let is_suspect =
                cx.now.saturating_since(peer.last_heard) >= self.multiplier.timeout(SUSPECT_AFTER);
            if is_suspect && !peer.uploads.is_empty() {
                continue;
            }
            let key = (
                peer.uploads.len()
                    + if is_suspect && is_fast {
                        MAX_NEIGHBOURS
                    } else {
                        0
                    },
                peer.lateness(fastest),
                cx.rng.draw(),
                *id,
            );
            let better = best
                .as_ref()
                .is_none_or(|best| (key.0, key.1, key.2) < (best.0, best.1, best.2));
            if better && self.has_use_for(cx.now, peer) {
                best = Some(key);
            }
        }
        best.map(|(_, _, _, id)| id)
    }

    /// Whether we hold more blocks that `peer` lacks than we are already uploading to it.
    fn has_use_for(&self, now: Now, peer: &Neighbour) -> bool {
        if peer.far {
            return self.has_use_across(now, peer);
        }
        let uploads = peer.uploads.values();
        let out: usize = uploads.map(|upload| upload.blocks().len().max(1)).sum();
        self.have
            .iter_matching([self.ledger.known()], [&peer.have])
            .take(out + 1)
            .count()
            > out
    }

    /// Updates the partner count, the download rates and the weak-link flag.
    pub(super) fn update_rates(&mut self, now: Now) {
        let partners = self.neighbours().count();
        self.concurrency.partners = self.concurrency.partners.max(partners);
        let age = |began: Now| now.saturating_since(began);
        let rate = |began: Now, blocks: u32| {
            f64::from(blocks) / age(began).max(Duration::from_millis(200)).as_secs_f64()
        };
        let own = rate(self.began, self.have.len());
        let wanting = self.peers.values().filter(|peer| peer.wants);
        let rates = wanting.map(|peer| rate(peer.began, peer.have.len()));
        let all = rates.chain(self.wants.then_some(own));
        self.concurrency.compare(own, all);
        let meta = self.meta.as_ref();
        self.concurrency.block_bytes = meta.map_or(0, |meta| meta.layout.block_bytes());
        let ours = self.have.len();
        let shows_weakness = |peer: &Neighbour| {
            let start = peer.start.filter(|_| peer.wants && peer.is_partner());
            start.is_some_and(|start| start.shows_weakness(now, peer.have.len(), ours))
        };
        // A partial or background download has few blocks regardless of link speed.
        self.concurrency.weak = self.wants
            && self.class() == PriorityClass::Foreground
            && self.scope.parts().is_empty()
            && self.window.is_none()
            && self.peers.values().any(shows_weakness);
    }

    /// Rare blocks that the neighbour lacks, least often sent first.
    fn suggestions(&self, peer: &PeerId) -> Vec<BlockIndex> {
        let Some(known) = self.peers.get(peer) else {
            return Vec::new();
        };
        let candidates = self
            .have
            .iter_matching([self.ledger.known()], [&known.have, self.counts.common()])
            .filter(|block| !known.is_being_sent(*block))
            .map(|block| (self.sent.of(block), self.counts.of(block), block));
        let mut best = Vec::with_capacity(SUGGESTED + 1);
        for candidate in candidates.take(MAX_CANDIDATES) {
            if best
                .get(SUGGESTED - 1)
                .is_some_and(|worst| *worst < candidate)
            {
                continue;
            }
            best.insert(
                best.partition_point(|better| *better < candidate),
                candidate,
            );
            best.truncate(SUGGESTED);
            // Stop early, because no block is better than one that was never sent and that no neighbour holds.
            if matches!(best.get(SUGGESTED - 1), Some((0, 0, _))) {
                break;
            }
        }
        best.into_iter().map(|(_, _, block)| block).collect()
    }

    pub(crate) fn handle_want(&mut self, cx: &mut Context<'_>, from: PeerId, want: &Want) {
        let current = self.meta.as_ref().map(|meta| meta.version) == Some(want.version);
        let means_ours = self
            .ledger
            .digest(want.block)
            .is_some_and(|digest| digest.tag() == want.digest);
        let holds = current && self.have.contains(want.block) && means_ours;
        let Some(known) = self.peers.get_mut(&from) else {
            return;
        };
        let upload = known.uploads.get(&want.grant);
        let is_first = matches!(upload, Some(UploadOfferState::Offered { .. }));
        let follows = matches!(upload, Some(UploadOfferState::Sending { more: 1.., .. }))
            && !known.is_being_sent(want.block);
        if !(is_first || follows) || !holds {
            if is_first {
                known.uploads.remove(&want.grant);
                cx.slots.uploads.release(&self.task, known.class(), 1);
            }
            let what = Cancel {
                task: self.task,
                version: want.version,
                block: want.block,
            };
            // Offers expire during a network outage. Send `Cancel` for those, because a peer refused by all holders
            // would never request the block again.
            let answer = if holds {
                Message::Cancel(what)
            } else {
                Message::Refuse(what)
            };
            cx.send(from, answer);
            return;
        }
        known.declined = None;
        // A repeated request means that the earlier upload was lost.
        self.end_upload(cx, &from, want.block);
        let known = self.peers.get_mut(&from);
        let Some(upload) = known.and_then(|known| known.uploads.get_mut(&want.grant)) else {
            return;
        };
        match upload {
            UploadOfferState::Offered { suggested, since } => {
                let suggested = suggested.clone();
                let took = cx.now.saturating_since(*since);
                cx.detector.note_answer(cx.now, from, *since);
                self.concurrency.note_answer(took);
                self.distance.note_answer(took);
                *upload = UploadOfferState::Sending {
                    blocks: vec![want.block],
                    more: block_batches::allowed_by(want.grant) - 1,
                    since: cx.now,
                };
                self.count_sent(suggested, -1);
            }
            UploadOfferState::Sending { blocks, more, .. } => {
                blocks.push(want.block);
                *more -= 1;
            }
        }
        self.sent.add(want.block, 1);
        cx.out.push_back(Output::SendBlock {
            to: from,
            task: self.task,
            version: want.version,
            block: want.block,
        });
        if is_first && self.offers_singly() {
            self.offer(cx);
        }
    }

    pub(crate) fn handle_decline(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        grant: u32,
        reason: DeclineReason,
    ) {
        let Some(known) = self.peers.get_mut(&from) else {
            return;
        };
        let Some(UploadOfferState::Offered { suggested, since }) = known.uploads.get(&grant) else {
            return;
        };
        cx.detector.note_answer(cx.now, from, *since);
        let suggested = suggested.clone();
        known.uploads.remove(&grant);
        cx.slots.uploads.release(&self.task, known.class(), 1);
        let timeout = match reason {
            _ if cx.slots.uploads.yields(cx.now, known.class()) => YIELDING_BACKOFF,
            DeclineReason::Nothing => NOTHING_BACKOFF,
            DeclineReason::Full => FULL_BACKOFF,
        };
        known.declined = Some((reason, cx.now + self.gathering.period(timeout)));
        self.count_sent(suggested, -1);
        self.offer(cx);
    }

    fn count_sent(&mut self, blocks: Range<u32>, change: i16) {
        for block in blocks {
            self.sent.add(BlockIndex(block), change);
        }
    }

    pub(crate) fn handle_room(&mut self, cx: &mut Context<'_>, from: PeerId) {
        if let Some(known) = self.peers.get_mut(&from) {
            known.declined = None;
        }
        self.offer(cx);
    }

    /// Handles a `Cancel`: the requester got the block elsewhere, or the holder's offer had expired.
    pub(crate) fn handle_cancel(&mut self, cx: &mut Context<'_>, from: PeerId, block: BlockIndex) {
        if self.end_upload(cx, &from, block) {
            cx.out.push_back(Output::StopSend {
                to: from,
                task: self.task,
                block,
            });
            self.offer(cx);
        } else if self.remove_request(cx, &from, block).is_some() {
            self.request_offers(cx);
        }
    }

    /// Handles an interrupted upload. The peer requests the block again if it still needs it.
    pub(crate) fn handle_send_broken_off(
        &mut self,
        cx: &mut Context<'_>,
        to: &PeerId,
        block: BlockIndex,
    ) {
        if self.end_upload(cx, to, block) {
            self.offer(cx);
        }
    }

    /// Handles an upload that completed (`done`) or whose block could not be read.
    pub(crate) fn handle_sent(
        &mut self,
        cx: &mut Context<'_>,
        to: PeerId,
        block: BlockIndex,
        done: bool,
    ) {
        if done {
            self.time_upload(cx.now, &to, block);
        }
        let taken = cx.slots.uploads.taken();
        if !self.end_upload(cx, &to, block) {
            return;
        }
        if done {
            self.heard(cx.now, &to);
            let class = self
                .peers
                .get(&to)
                .map_or(PriorityClass::Foreground, Neighbour::class);
            cx.slots
                .uploads
                .note_moved(cx.now, class, self.bytes_of(block));
        } else if let Some(version) = self.meta.as_ref().map(|meta| meta.version) {
            cx.send(
                to,
                Message::Refuse(Cancel {
                    task: self.task,
                    version,
                    block,
                }),
            );
        }
        if cx.slots.uploads.taken() < taken {
            self.offer(cx);
        }
    }

    /// Records how long a delivered block took.
    fn time_upload(&mut self, now: Now, to: &PeerId, block: BlockIndex) {
        let Some(known) = self.peers.get_mut(to) else {
            return;
        };
        let mut uploads = known.uploads.values();
        if let Some(UploadOfferState::Sending { since, .. }) =
            uploads.find(|it| it.blocks().contains(&block))
        {
            self.upload_time = now.saturating_since(*since);
            known.patience.note_transfer(self.upload_time);
        }
    }

    fn end_upload(&mut self, cx: &mut Context<'_>, to: &PeerId, block: BlockIndex) -> bool {
        let Some(known) = self.peers.get_mut(to) else {
            return false;
        };
        for (grant, upload) in &mut known.uploads {
            let UploadOfferState::Sending { blocks, .. } = upload else {
                continue;
            };
            let Some(at) = blocks.iter().position(|sent| *sent == block) else {
                continue;
            };
            blocks.swap_remove(at);
            if blocks.is_empty() {
                let grant = *grant;
                known.uploads.remove(&grant);
                cx.slots.uploads.release(&self.task, known.class(), 1);
            }
            return true;
        }
        false
    }

    /// Drops the pending offers to a neighbour that has stopped downloading.
    pub(super) fn end_uploads_to(&mut self, cx: &mut Context<'_>, peer: PeerId) {
        let Some(known) = self.peers.get_mut(&peer) else {
            return;
        };
        let before = known.uploads.len();
        known
            .uploads
            .retain(|_, upload| matches!(upload, UploadOfferState::Sending { .. }));
        cx.slots
            .uploads
            .release(&self.task, known.class(), before - known.uploads.len());
    }

    pub(super) fn cancel_all_uploads(&mut self, cx: &mut Context<'_>) {
        for (id, peer) in &mut self.peers {
            abort_uploads(cx, self.task, *id, peer);
        }
    }

    /// Reclaims the upload slots of neighbours that have timed out. Acknowledging block data counts as activity.
    pub(super) fn end_silent_uploads(&mut self, cx: &mut Context<'_>) {
        for (id, peer) in &mut self.peers {
            let oldest = peer.uploads.values().map(|upload| match upload {
                UploadOfferState::Offered { since, .. }
                | UploadOfferState::Sending { since, .. } => *since,
            });
            let Some(oldest) = oldest.min() else { continue };
            let taken = cx.links.get(id).map_or(oldest, |link| link.taken);
            let quiet_since = oldest.max(peer.last_heard).max(taken);
            let invested = quiet_since.saturating_since(oldest);
            let timeout = peer.patience.timeout_after(cx, id, invested);
            if cx.now.saturating_since(quiet_since) < timeout {
                continue;
            }
            if peer.inbound == 0 {
                peer.patience.note_expiry();
            }
            peer.silent = true;
            self.lost_neighbours = true;
            abort_uploads(cx, self.task, *id, peer);
        }
    }
}

/// Aborts all uploads to a neighbour without notifying it. A live neighbour cancels its requests itself, which also
/// shows that it is alive.
pub(super) fn abort_uploads(cx: &mut Context<'_>, task: TaskId, to: PeerId, peer: &mut Neighbour) {
    cx.slots
        .uploads
        .release(&task, peer.class(), peer.uploads.len());
    for upload in std::mem::take(&mut peer.uploads).into_values() {
        for &block in upload.blocks() {
            cx.out.push_back(Output::StopSend { to, task, block });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losing_partners_does_not_lower_concurrency() {
        let now = Now::from_micros(0);
        let mut session = SwarmSession::new(TaskId::from_bytes([7; 32]), now);
        session.concurrency.partners = 30;
        session.update_rates(now);
        assert_eq!(session.max_transfers(), 20);
    }
}
