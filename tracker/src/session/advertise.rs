//! Advertises new blocks to neighbours with `Have` messages.
//!
//! `Have` goes immediately to at most `URGENT_FANOUT` neighbours, if the blocks are rare or they have little else to
//! request. Otherwise it waits for `LAZY_HAVE_DELAY`, or an offer that suggests one of its blocks.
//!
//! Batching saves much of the control traffic. The first blocks are not batched, because an empty swarm waits at every
//! hop.

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::SwarmSession;
use super::block_counts::RARE;
use super::neighbour::HandshakeState;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockIndex, VersionId};
use crate::protocol::message::{Have, Message};

/// A node advertises this many initial blocks without delay.
const UNBATCHED_BLOCKS: u32 = 16;
/// The batching delay for later blocks.
const HAVE_BATCH: Duration = Duration::from_millis(5);
/// The batching delay while blocks travel in runs, so that one `Have` covers a run.
const RUN_HAVE_BATCH: Duration = Duration::from_millis(20);
/// The batching delay for blocks that a neighbour does not need urgently.
const LAZY_HAVE_DELAY: Duration = Duration::from_millis(100);
/// The number of neighbours, from a random offset, that get an urgent `Have` immediately. The others get the block from
/// these or learn of it later. The number is divided by the stretch of gathering.
const URGENT_FANOUT: usize = 6;
/// The batching delay for a neighbour that is not downloading. It uses `Have` only to prioritize its uploads.
const SEEDER_HAVE_DELAY: Duration = Duration::from_millis(500);
/// This many blocks are advertised without further delay. On a fast link a holder would otherwise suggest blocks that
/// have long arrived, and the file would be sent in random order.
const MAX_UNADVERTISED: u32 = 64;
/// A neighbour that can already request this many blocks from us needs no urgent `Have`.
const ENOUGH: usize = 6;
const RATED_AFTER: Duration = Duration::from_millis(400);

impl SwarmSession {
    /// Handles a `Have`. Returns `false` if it contains invalid blocks.
    pub(crate) fn handle_have(&mut self, cx: &mut Context<'_>, from: PeerId, have: &Have) -> bool {
        if self.meta.as_ref().map(|meta| meta.version) != Some(have.version) {
            return true;
        }
        if !self.peers.contains_key(&from) {
            return true;
        }
        self.accept_length(cx, have.length);
        let Some(blocks) = BlockSet::from_runs(
            &have.runs,
            self.blocks().unwrap_or(crate::file::layout::MAX_BLOCKS),
        ) else {
            return have.runs.is_empty();
        };
        let Some(known) = self.peers.get_mut(&from) else {
            return true;
        };
        let ends = known.wants && !have.wants;
        let begins = !known.wants && have.wants;
        known.wants = have.wants;
        let before = known.have.len();
        for block in blocks.iter() {
            if known.have.insert(block) {
                known.grew = cx.now;
                self.counts.up(block);
            }
        }
        let grew = known.have.len() > before;
        let wants = known.wants;
        self.ask_digests(cx, from, &blocks);
        if ends {
            self.end_uploads_to(cx, from);
        }
        if begins {
            self.raise_priority(cx);
        }
        if wants {
            if self.concurrency.partners == 0 {
                self.update_rates(cx.now);
            }
            self.arm_tick(cx.now);
        }
        if grew {
            if let Some(window) = &mut self.window {
                window.unread = BlockSet::new();
            }
            self.request_offers(cx);
        }
        self.offer(cx);
        true
    }

    /// Records a verified block. It is advertised once its digest is signed.
    pub(crate) fn gain(&mut self, cx: &mut Context<'_>, block: BlockIndex) {
        if !self.have.insert(block) {
            return;
        }
        self.last_gain = cx.now;
        if let Some(window) = &mut self.window {
            window.in_memory.insert(block);
        }
        if self.ledger.knows(block) {
            self.announce(cx, block);
        }
    }

    /// Queues a held block with a signed digest for the next `Have`.
    pub(crate) fn announce(&mut self, cx: &mut Context<'_>, block: BlockIndex) {
        if !cx.view.leech() {
            self.have_queue.push(block);
        }
        if self.is_complete() && self.wants {
            self.wants = false;
            self.flush(cx);
            return;
        }
        // Advertise the first blocks immediately, because a starting swarm pays the delay at every hop.
        let wait = if self.have.len() <= self.unbatched_blocks() {
            Duration::ZERO
        } else if self.near_run_blocks(cx, cx.slots.uploads.pool(self.class())) > 1 {
            RUN_HAVE_BATCH
        } else {
            HAVE_BATCH
        };
        let due = cx.now + self.gathering.period(wait);
        self.flush_at = Some(self.flush_at.map_or(due, |at| at.min(due)));
    }

    /// Follows the host's stretch and its rate. The rate of a download that has just begun means nothing yet.
    pub(super) fn update_stretch(&mut self, cx: &Context<'_>) {
        let now = cx.now;
        self.multiplier = cx.multiplier();
        (self.block_multiplier, self.gathering) = (self.multiplier, self.multiplier);
        if now - self.began >= RATED_AFTER {
            let rate = cx.slots.busiest(now).rate(now).max(cx.races.rate(now));
            let files = 1 + u64::from(cx.slots.busy_besides(now, &self.task));
            self.block_multiplier = self.multiplier.at_rate(rate);
            self.gathering = self.multiplier.at_rate(rate / files);
        }
    }

    /// Slow blocks come one by one, and each would cost a message to every neighbour.
    const fn unbatched_blocks(&self) -> u32 {
        UNBATCHED_BLOCKS / self.gathering.factor()
    }

    /// Sends the `Have` messages that are urgent or due, and schedules the rest.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        self.flush_at = None;
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        let ends = !self.wants;
        let mut next: Option<Now> = None;
        let mut partners: Vec<PeerId> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.same_version)
            .map(|(id, _)| *id)
            .collect();
        let at_once = if self.have.len() <= self.unbatched_blocks() {
            partners.len()
        } else {
            let first = cx.rng.below(partners.len() as u64);
            partners.rotate_left(usize::try_from(first).unwrap_or(0));
            (URGENT_FANOUT / self.gathering.factor() as usize).max(1)
        };
        let mut advertised = 0;
        for peer in partners {
            let Some(known) = self.peers.get(&peer) else {
                continue;
            };
            let unadvertised: BlockSet = self.have_queue[known.advertised..]
                .iter()
                .copied()
                .collect();
            if !ends && unadvertised.len() < MAX_UNADVERTISED {
                if unadvertised.is_empty() {
                    continue;
                }
                let since = known.have_delayed_since.unwrap_or(cx.now);
                let wait = if known.wants {
                    LAZY_HAVE_DELAY
                } else {
                    SEEDER_HAVE_DELAY
                };
                let wait = self.gathering.period(wait);
                let is_urgent = advertised < at_once
                    && known.wants
                    && self.is_urgent(&unadvertised, &known.have);
                advertised += usize::from(is_urgent);
                if cx.now < since + wait && !is_urgent {
                    let due = since + wait;
                    next = Some(next.map_or(due, |at| at.min(due)));
                    if let Some(known) = self.peers.get_mut(&peer) {
                        known.have_delayed_since = Some(since);
                    }
                    continue;
                }
            }
            if known.wants {
                self.push_own_batches(cx, peer, &unadvertised);
            }
            self.send_have(cx, peer, version, unadvertised.runs(), None);
        }
        self.trim_have_queue();
        self.flush_at = match (self.flush_at, next) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        self.offer(cx);
    }

    /// Advertises the blocks suggested in an offer, because a neighbour requests only advertised blocks.
    pub(super) fn advertise_suggested(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerId,
        version: VersionId,
        suggested: &[BlockIndex],
    ) {
        let Some(known) = self.peers.get(&peer) else {
            return;
        };
        let unadvertised = &self.have_queue[known.advertised..];
        if suggested.iter().any(|block| unadvertised.contains(block)) {
            let unadvertised: BlockSet = unadvertised.iter().copied().collect();
            self.push_own_batches(cx, peer, &unadvertised);
            self.send_have(cx, peer, version, unadvertised.runs(), None);
        }
    }

    /// Whether a neighbour needs these blocks now: some are rare, or it has few others to request from us.
    fn is_urgent(&self, unadvertised: &BlockSet, theirs: &BlockSet) -> bool {
        let mut lacking = unadvertised.minus(theirs).peekable();
        if lacking.peek().is_none() {
            return false;
        }
        let advertised = self
            .have
            .minus(theirs)
            .take(ENOUGH + unadvertised.len() as usize);
        lacking.any(|block| self.counts.of(block) <= RARE)
            || advertised.count() < ENOUGH + unadvertised.len() as usize
    }

    /// Drops the entries of `have_queue` that were advertised to every neighbour.
    fn trim_have_queue(&mut self) {
        let oldest = self
            .peers
            .values()
            .filter(|peer| peer.state != HandshakeState::Dialling)
            .map(|peer| peer.advertised)
            .min()
            .unwrap_or(self.have_queue.len());
        self.have_queue.drain(..oldest);
        for peer in self.peers.values_mut() {
            peer.advertised = peer.advertised.saturating_sub(oldest);
        }
    }

    /// Sends a `Have` to one neighbour.
    fn send_have(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerId,
        version: VersionId,
        runs: Vec<Range<u32>>,
        length: Option<u64>,
    ) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.advertised = self.have_queue.len();
            known.have_delayed_since = None;
        }
        cx.send(
            peer,
            Message::Have(Have {
                task: self.task,
                version,
                runs,
                length,
                wants: self.wants,
            }),
        );
    }

    /// Tells all neighbours whether this node wants blocks, and the length of a stream once it is known.
    pub(crate) fn broadcast_have(&mut self, cx: &mut Context<'_>, length: Option<u64>) {
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        let partners: Vec<(PeerId, usize)> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.same_version)
            .map(|(id, peer)| (*id, peer.advertised))
            .collect();
        for (peer, advertised) in partners {
            let unadvertised: BlockSet = self.have_queue[advertised..].iter().copied().collect();
            self.send_have(cx, peer, version, unadvertised.runs(), length);
        }
        self.trim_have_queue();
    }
}
