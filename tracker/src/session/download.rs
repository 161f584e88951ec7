//! The download side: requesting a block for each upload offer, and verifying it on arrival.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::{IDLE_TIMEOUT, SwarmSession, block_batches};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockDigest, BlockIndex, DigestTag, VersionId};
use crate::output::{Output, Verdict};
use crate::protocol::message::{Cancel, Decline, DeclineReason, Message, UploadOffer, Want};

/// A sender transmits blocks sequentially. While its link is active, a queued block may wait for this multiple of the
/// idle timeout.
const QUEUED_TIMEOUT_FACTOR: u32 = 12;

/// How often a holder that sends nothing is told that this node still waits.
const REMINDER_PERIOD: Duration = Duration::from_millis(200);

/// No run begins while this many requests share slots. A holder that sends only the last block of each run could
/// otherwise collect requests for the whole file.
const MAX_SHARING: usize = 384;

/// A pending block request.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlockRequest {
    pub(super) from: PeerId,
    pub(super) since: Now,
    last_byte: Now,
    /// The digest in the request. The sender has checked that it matches its own.
    tag: DigestTag,
    /// Whether the request holds a download slot. In a run only the last block does, because it arrives last.
    has_slot: bool,
    /// Whether the block is here, and waits for the download limit.
    pub(super) has_arrived: bool,
}

impl SwarmSession {
    pub(crate) fn handle_offer(&mut self, cx: &mut Context<'_>, from: PeerId, offer: &UploadOffer) {
        let decline = |reason| {
            Message::Decline(Decline {
                task: offer.task,
                grant: offer.grant,
                reason,
            })
        };
        let current = self.meta.as_ref().map(|meta| meta.version) == Some(offer.version);
        let Some(known) = self.peers.get_mut(&from) else {
            cx.send(from, decline(DeclineReason::Nothing));
            return;
        };
        // Every declined offer is followed by `Room` later, including one declined while the callers await
        // authorization.
        known.owed_room = true;
        known.room_sent = None;
        if !current || !self.wants {
            cx.send(from, decline(DeclineReason::Nothing));
            return;
        }
        if self.free_slots(cx) == 0 || (self.is_far(&from) && self.downloads_across() == 0) {
            cx.send(from, decline(DeclineReason::Full));
            return;
        }
        let first = match self.choose(cx, &from, &offer.suggest) {
            Ok(block) => block,
            Err(reason) => return cx.send(from, decline(reason)),
        };
        // A run would hold its slot for long under a rate limit.
        let most = if self.download_limit().is_some() || self.sharing >= MAX_SHARING {
            1
        } else {
            self.run_blocks(cx, cx.slots.downloads.pool(self.class()), &from)
        };
        let run = self.run_from(
            cx,
            first,
            &from,
            most.min(block_batches::allowed_by(offer.grant)),
        );
        for block in &run {
            self.request(cx, from, offer, *block, Some(block) == run.last());
        }
        self.arm_tick(cx.now);
    }

    /// Requests one block of the run that answers `offer`.
    fn request(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        offer: &UploadOffer,
        block: BlockIndex,
        has_slot: bool,
    ) {
        let (Some(digest), Some(known)) = (self.ledger.digest(block), self.peers.get_mut(&from))
        else {
            return;
        };
        known.inbound += 1;
        known.owed_room = false;
        let wanted = BlockRequest {
            from,
            since: cx.now,
            last_byte: cx.now,
            tag: digest.tag(),
            has_slot,
            has_arrived: false,
        };
        self.wanted.entry(block).or_default().push(wanted);
        self.out.insert(block);
        if has_slot {
            cx.slots.downloads.take(cx.now, self.task, self.class());
        } else {
            self.sharing += 1;
        }
        let want = Want {
            task: self.task,
            version: offer.version,
            grant: offer.grant,
            block,
            digest: wanted.tag,
        };
        cx.send(from, Message::Want(want));
    }

    /// Undoes the accounting of a request that was removed.
    fn release(&mut self, cx: &mut Context<'_>, request: &BlockRequest) {
        if request.has_slot {
            cx.slots.downloads.release(&self.task, self.class(), 1);
        } else {
            self.sharing -= 1;
        }
        if let Some(known) = self.peers.get_mut(&request.from) {
            known.inbound = known.inbound.saturating_sub(1);
        }
    }

    /// Records that data of a requested block arrived from a peer.
    pub(crate) fn handle_flow(&mut self, now: Now, from: &PeerId, block: BlockIndex) {
        self.heard(now, from);
        if let Some(asked) = self
            .wanted
            .get_mut(&block)
            .and_then(|asked| asked.iter_mut().find(|one| one.from == *from))
        {
            asked.last_byte = now;
        }
    }

    /// Verifies a block that was received and hashed.
    pub(crate) fn handle_block(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        version: VersionId,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> Verdict {
        self.heard(cx.now, &from);
        let asked = self.remove_request(cx, &from, block);
        let current = self.meta.as_ref().map(|meta| meta.version) == Some(version);
        let has_no_place = self.window.is_some() && self.outside.contains(block);
        let Some(expected) = self
            .ledger
            .digest(block)
            .filter(|_| current && !self.have.contains(block) && !has_no_place)
        else {
            self.request_offers(cx);
            return Verdict::Useless;
        };
        if digest != expected {
            self.request_offers(cx);
            // The expected digest may have been corrected since the request, which is not the sender's fault.
            let promised = asked.is_some_and(|asked| asked.tag == expected.tag());
            return if promised {
                Verdict::Altered
            } else {
                Verdict::Useless
            };
        }
        cx.outliers.forget(&from);
        if let Some(asked) = asked {
            let took = cx.now.saturating_since(asked.since);
            self.distance.note_block(took);
            if let Some(known) = self.peers.get_mut(&from) {
                known.has_stalled = false;
                known.block_time = Some(took);
                known.patience.note_transfer(took);
            }
            if self.is_far(&from) {
                self.gateway.note_crossing(took);
            } else {
                self.transfer_time = (self.transfer_time * 7 + took) / 8;
            }
        }
        cx.slots
            .downloads
            .note_moved(cx.now, self.class(), self.bytes_of(block));
        self.cancel_wanted(cx, block);
        self.spend(block);
        self.gain(cx, block);
        // An offer in the middle of a run would pass it on in bits.
        if asked.is_none_or(|asked| asked.has_slot) {
            self.request_offers(cx);
            self.offer(cx);
        }
        Verdict::Good(version)
    }

    /// Handles a block request that failed or was refused.
    pub(crate) fn handle_lost(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        block: BlockIndex,
        refused: bool,
    ) {
        self.remove_request(cx, &from, block);
        if refused
            && let Some(known) = self.peers.get_mut(&from)
            && known.have.remove(block)
        {
            // The holder may have evicted the block. A later `Hello` or `Have` can list it again.
            let mut one = BlockSet::new();
            one.insert(block);
            self.counts.down(&one);
        }
        self.request_offers(cx);
    }

    /// Removes the request for `block` to `from` and releases its slot.
    pub(super) fn remove_request(
        &mut self,
        cx: &mut Context<'_>,
        from: &PeerId,
        block: BlockIndex,
    ) -> Option<BlockRequest> {
        let asked = self.wanted.get_mut(&block)?;
        let at = asked.iter().position(|one| one.from == *from)?;
        let one = asked.swap_remove(at);
        if asked.is_empty() {
            self.wanted.remove(&block);
            self.out.remove(block);
        }
        self.release(cx, &one);
        Some(one)
    }

    /// Cancels all requests for `block`.
    pub(crate) fn cancel_wanted(&mut self, cx: &mut Context<'_>, block: BlockIndex) {
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        self.out.remove(block);
        for one in self.wanted.remove(&block).unwrap_or_default() {
            self.release(cx, &one);
            cx.out.push_back(Output::StopReceive {
                from: one.from,
                task: self.task,
                block,
            });
            cx.send(
                one.from,
                Message::Cancel(Cancel {
                    task: self.task,
                    version,
                    block,
                }),
            );
        }
    }

    pub(super) fn release_all_wanted(&mut self, cx: &mut Context<'_>) {
        let blocks: Vec<BlockIndex> = self.wanted.keys().copied().collect();
        for block in blocks {
            self.cancel_wanted(cx, block);
        }
    }

    pub(super) fn release_wanted_of(&mut self, cx: &mut Context<'_>, peer: &PeerId) {
        let blocks: Vec<BlockIndex> = self
            .wanted
            .iter()
            .filter(|(_, asked)| asked.iter().any(|one| one.from == *peer))
            .map(|(block, _)| *block)
            .collect();
        for block in blocks {
            self.remove_request(cx, peer, block);
        }
        self.request_offers(cx);
    }

    /// Whether a request has received no data for too long.
    fn has_timed_out(&self, cx: &Context<'_>, request: &BlockRequest) -> bool {
        let silent = cx.now.saturating_since(request.last_byte);
        if request.has_arrived || silent < IDLE_TIMEOUT {
            return false;
        }
        let Some(peer) = self.peers.get(&request.from) else {
            return true;
        };
        let link = cx.links.get(&request.from);
        let invested = request.last_byte.saturating_since(request.since);
        let mut timeout = peer
            .patience
            .timeout_after(cx, &request.from, invested)
            .max(self.transfer_time * 2);
        if peer.far {
            timeout = timeout.max(self.gateway.idle_timeout());
        }
        let link_is_idle = link.is_none_or(|link| cx.now.saturating_since(link.moved) >= timeout);
        silent >= timeout && (link_is_idle || silent >= timeout * QUEUED_TIMEOUT_FACTOR)
    }

    /// Sends `Room` to holders whose blocks do not come. A holder that waits for its disk, or up to 0.3.0 for its
    /// limit, gets no acknowledgements and would otherwise take this node for dead.
    pub(super) fn remind_holders(&mut self, cx: &mut Context<'_>) {
        for request in self.wanted.values().flatten() {
            let from = request.from;
            let (Some(peer), Some(link)) = (self.peers.get_mut(&from), cx.links.get(&from)) else {
                continue;
            };
            let since = request.since.max(link.moved).max(peer.reminded);
            if !request.has_arrived
                && cx.now.saturating_since(since)
                    >= cx.multiplier_for(&from).period(REMINDER_PERIOD)
            {
                peer.reminded = cx.now;
                cx.send(from, Message::Room(self.task));
            }
        }
    }

    /// Cancels requests that have received no data for too long.
    pub(super) fn end_silent_wants(&mut self, cx: &mut Context<'_>) {
        let overdue: Vec<(BlockIndex, PeerId)> = self
            .wanted
            .iter()
            .flat_map(|(block, asked)| asked.iter().map(|one| (*block, *one)))
            .filter(|(_, one)| self.has_timed_out(cx, one))
            .map(|(block, one)| (block, one.from))
            .collect();
        let holders: BTreeSet<PeerId> = overdue.iter().map(|(_, from)| *from).collect();
        for (block, from) in overdue {
            if let Some(request) = self.remove_request(cx, &from, block) {
                cx.outliers.note_failure(cx.now, from, request.since);
            }
            cx.out.push_back(Output::StopReceive {
                from,
                task: self.task,
                block,
            });
            if let Some(version) = self.meta.as_ref().map(|meta| meta.version) {
                cx.send(
                    from,
                    Message::Cancel(Cancel {
                        task: self.task,
                        version,
                        block,
                    }),
                );
            }
        }
        for holder in holders {
            let Some(known) = self.peers.get_mut(&holder) else {
                continue;
            };
            known.has_stalled = true;
            // Its other requests keep their timeout, or a dead neighbour would hold their slots for longer.
            if known.inbound == 0 {
                known.patience.note_expiry();
            }
            if !known.spoke_within(cx.now, self.multiplier.timeout(IDLE_TIMEOUT)) {
                known.silent = true;
                self.lost_neighbours = true;
            }
        }
        self.request_offers(cx);
    }

    pub(super) fn is_far(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.far)
    }

    /// The number of peers that this node is downloading from.
    pub(crate) fn givers(&self) -> usize {
        self.peers.values().filter(|peer| peer.inbound > 0).count()
    }
}
