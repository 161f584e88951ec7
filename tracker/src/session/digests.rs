//! Distributes block digests: signers push them, and all other nodes pull them.
//!
//! A reader sends the digests that it signed to all its neighbours. Any other node that learns of a block with an
//! unknown digest asks the neighbour that announced it. Each node thus receives each digest about once, however many
//! neighbours it has.

use dfnode_gossip::{Now, PeerId};

use super::{RESPONSE_TIMEOUT, SwarmSession};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::digest_ledger::{BadBatch, BatchIndex};
use crate::file::meta::Meta;
use crate::output::{BlameReason, Output};
use crate::protocol::message::{AskDigests, Batches, DeclineReason, Message, SignedBatch};
use crate::wire::{MAX_ASKED_RUNS, MAX_BATCHES};

/// Digests that this node has asked for.
#[derive(Debug, Default)]
pub(super) struct DigestRequests {
    blocks: BlockSet,
    /// When to retry.
    again: Option<Now>,
}

impl SwarmSession {
    pub(crate) fn handle_batches(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        batches: Vec<SignedBatch>,
    ) -> Result<(), BadBatch> {
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return Ok(());
        };
        let (task, blocks) = (self.task, self.blocks());
        let mut is_new = false;
        let was_level = !self.ledger.known().has_beyond(&self.have);
        for batch in batches {
            if batch.version != version || cx.signs_falsely(&batch.signer) {
                continue;
            }
            let signer = batch.signer;
            match self.ledger.add(&task, &version, blocks, batch, cx.verify) {
                Ok(None) => {}
                Ok(Some(index)) => {
                    is_new = true;
                    if let Some(known) = self.peers.get_mut(&from) {
                        known.batches.insert(index);
                    }
                    if let Some(batch) = self.ledger.batch(index) {
                        cx.out.push_back(Output::KeepBatch {
                            task: self.task,
                            batch: batch.clone(),
                        });
                    }
                }
                Err(BadBatch::Contradiction) => self.handle_false_digest(cx, signer),
                Err(bad @ (BadBatch::Misplaced | BadBatch::Signature)) => return Err(bad),
            }
        }
        if is_new {
            if was_level {
                self.gateway.behind_since = cx.now;
            }
            self.request_offers(cx);
        }
        Ok(())
    }

    /// Whether the task is content named by its digest.
    pub(crate) fn is_content(&self) -> bool {
        let meta = self.meta.as_ref();
        meta.is_some_and(|meta| meta.is_content(&self.task))
    }

    /// Handles a signer whose digest of a block was contradicted by the source or by the signer itself.
    ///
    /// The source may have sent different bytes at different times. If the task is named by its digest, that digest
    /// protects the callers, so the signer is not isolated. Nor is one that may have signed the bytes of another member.
    pub(crate) fn handle_false_digest(&mut self, cx: &mut Context<'_>, signer: PeerId) {
        if self.is_content() || self.meta.as_ref().is_some_and(Meta::may_be_repacked) {
            self.ledger
                .distrust(&signer, |block| self.have.contains(block));
        } else {
            cx.blame(signer, BlameReason::FalseDigest);
        }
    }

    /// Asks a neighbour for the digests of blocks that it holds, unless they are known or asked for already.
    pub(super) fn ask_digests(&mut self, cx: &mut Context<'_>, of: PeerId, held: &BlockSet) {
        let Some(version) = self.meta.as_ref().map(|meta| meta.version) else {
            return;
        };
        if !self.wants {
            return;
        }
        let unknown: BlockSet = held
            .iter_matching([], [self.ledger.known(), &self.have, &self.asked.blocks])
            .collect();
        let mut runs = unknown.runs();
        // Runs over the limit are requested with the next retry.
        runs.truncate(MAX_ASKED_RUNS);
        if runs.is_empty() {
            return;
        }
        for run in &runs {
            self.asked.blocks.insert_run(run.clone());
        }
        self.asked
            .again
            .get_or_insert_with(|| cx.now + self.multiplier.period(RESPONSE_TIMEOUT));
        cx.send(
            of,
            Message::AskDigests(AskDigests {
                task: self.task,
                version,
                runs,
            }),
        );
        self.arm_tick(cx.now);
    }

    /// Retries digest requests that have timed out.
    pub(super) fn ask_digests_again(&mut self, cx: &mut Context<'_>) {
        if self.asked.again.is_none_or(|at| cx.now < at) {
            return;
        }
        self.asked = DigestRequests::default();
        let holders: Vec<(u64, PeerId)> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_partner())
            .map(|(id, _)| (cx.rng.draw(), *id))
            .collect::<std::collections::BTreeSet<_>>()
            .into_iter()
            .collect();
        for (_, holder) in holders {
            let held = self.peers.get(&holder).map(|peer| peer.have.clone());
            self.ask_digests(cx, holder, &held.unwrap_or_default());
        }
    }

    /// Retries pending digest requests at the next tick, because the neighbour that was asked may be gone.
    pub(super) fn forget_asked_digests(&mut self, now: Now) {
        if self.asked.again.is_some() {
            self.ask_digests_at(now);
        }
    }

    /// Schedules a request for all unknown digests at the first tick from `at` on.
    pub(super) fn ask_digests_at(&mut self, at: Now) {
        self.asked.again = Some(at);
        self.arm_tick(at);
    }

    /// Handles a digest request. Returns `false` if it contains invalid blocks.
    pub(crate) fn handle_ask_digests(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        ask: &AskDigests,
    ) -> bool {
        if self.meta.as_ref().map(|meta| meta.version) != Some(ask.version) {
            return true;
        }
        let limit = self.blocks().unwrap_or(crate::file::layout::MAX_BLOCKS);
        if BlockSet::from_runs(&ask.runs, limit).is_none() {
            return false;
        }
        let batches: Vec<BatchIndex> = self.ledger.batches_of(&ask.runs).into_iter().collect();
        if !self.send_batches(cx, from, &batches) {
            // Always respond, because the request may be a liveness check.
            let (task, batches) = (self.task, Vec::new());
            cx.send(from, Message::Batches(Batches { task, batches }));
        }
        // The neighbour may have declined only because it lacked the digests.
        if let Some(known) = self.peers.get_mut(&from)
            && matches!(known.declined, Some((DeclineReason::Nothing, _)))
        {
            known.declined = None;
        }
        self.offer(cx);
        true
    }

    /// Sends the digests of `blocks` that this node signed, which no neighbour can have yet.
    pub(super) fn push_own_batches(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerId,
        blocks: &BlockSet,
    ) {
        if !self.signs {
            return;
        }
        let me = cx.view.me();
        let own: Vec<BatchIndex> = self
            .ledger
            .batches_of(&blocks.runs())
            .into_iter()
            .filter(|index| {
                self.ledger
                    .batch(*index)
                    .is_some_and(|batch| batch.signer == me)
            })
            .collect();
        self.send_batches(cx, peer, &own);
    }

    /// Sends the batches not yet exchanged with `peer`. Returns whether there were any.
    pub(super) fn send_batches(
        &mut self,
        cx: &mut Context<'_>,
        peer: PeerId,
        batches: &[BatchIndex],
    ) -> bool {
        let Some(known) = self.peers.get_mut(&peer) else {
            return false;
        };
        let mut unsent = Vec::new();
        for index in batches {
            if known.batches.insert(*index) {
                unsent.extend(self.ledger.batch(*index).cloned());
            }
        }
        for batches in unsent.chunks(MAX_BATCHES) {
            cx.send(
                peer,
                Message::Batches(Batches {
                    task: self.task,
                    batches: batches.to_vec(),
                }),
            );
        }
        !unsent.is_empty()
    }
}
