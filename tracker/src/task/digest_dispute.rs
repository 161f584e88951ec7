//! Finds the signer of false block digests when a file does not match the caller's digest.
//!
//! One lying member must not make every node download its own copy from the source. The comparison therefore has
//! stages: one block per signer, then all blocks of the signers found to lie, and the whole file only if it still does
//! not match.
//!
//! The first stage checks up to eight signers, beginning with those that others have accused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use dfnode_gossip::PeerId;

use super::Task;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockDigest, BlockIndex, VersionId};
use crate::file::meta::{Meta, SourceFailure};
use crate::output::{TaskFailure, Verdict};
use crate::protocol::message::{Extent, Lease};
use crate::source_read::{ReadPurpose, UnsignedDigests};

/// Maximum number of signers sampled.
const MAX_SAMPLES: usize = 8;

/// The progress of comparing a version with its source.
///
/// Only a finished comparison is conclusive, so an interrupted one restarts at the next digest mismatch.
#[derive(Debug, Default)]
pub(super) struct Dispute {
    stage: DisputeStage,
    /// The runs left in this stage. They are read sequentially, because the source may limit requests.
    runs: VecDeque<Range<u32>>,
    compared: BlockSet,
    /// The signers of blocks that differ from the source.
    suspects: BTreeSet<PeerId>,
    /// Whether this stage found a block that differs from the source.
    has_found: bool,
    /// How many blocks this node has read from the source since it last had no caller.
    pub(super) fresh_blocks: u32,
}

impl Dispute {
    pub(super) fn is_untouched(&self) -> bool {
        self.stage == DisputeStage::Untouched
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum DisputeStage {
    /// Nothing was compared.
    #[default]
    Untouched,
    /// One block per sampled signer.
    Samples,
    /// All blocks signed by suspects.
    Suspects,
    /// The whole file.
    Whole,
}

impl Task {
    /// Handles a file digest mismatch. Either a signer lied or the source has different content.
    pub(crate) fn handle_wrong_digest(&mut self, cx: &mut Context<'_>) {
        let meta = self.session.meta.clone();
        let Some(meta) = meta.filter(|meta| self.may_read() && !meta.single) else {
            self.fail(cx, TaskFailure::WrongDigest);
            return;
        };
        if self.dispute.stage == DisputeStage::Whole {
            self.fail(cx, TaskFailure::WrongDigest);
            return;
        }
        let signed = self.signed_by_others(cx);
        // Content keeps its version when its source is mended, so what this node read for earlier callers proves nothing.
        let is_named = self.wish.is_some_and(|wish| wish.named.is_some());
        let may_be_mended = is_named && self.dispute.fresh_blocks < self.session.have.len();
        if signed.is_empty() && !may_be_mended {
            self.fail(cx, TaskFailure::WrongDigest);
        } else if self.dispute.stage == DisputeStage::Untouched && meta.ranges {
            let samples = samples(cx, signed);
            self.enter_stage(cx, DisputeStage::Samples, samples);
        } else {
            self.compare_whole(cx, &meta);
        }
    }

    fn signed_by_others(&self, cx: &Context<'_>) -> BTreeMap<PeerId, BlockSet> {
        let mut blocks_of: BTreeMap<PeerId, BlockSet> = BTreeMap::new();
        for block in self.session.have.iter() {
            let signer = self.session.ledger.signer(block);
            if let Some(other) = signer.filter(|signer| *signer != cx.view.me()) {
                blocks_of.entry(other).or_default().insert(block);
            }
        }
        blocks_of
    }

    fn compare_whole(&mut self, cx: &mut Context<'_>, meta: &Meta) {
        let blocks = meta.layout.blocks().unwrap_or(0);
        self.enter_stage(
            cx,
            DisputeStage::Whole,
            std::iter::once(0..blocks).collect(),
        );
    }

    fn enter_stage(
        &mut self,
        cx: &mut Context<'_>,
        stage: DisputeStage,
        runs: VecDeque<Range<u32>>,
    ) {
        self.dispute.stage = stage;
        self.dispute.has_found = false;
        self.dispute.runs = runs;
        self.compare_next(cx);
    }

    /// Starts the next comparison, advances the stage, or has the file digest checked again.
    pub(super) fn compare_next(&mut self, cx: &mut Context<'_>) {
        let Some(meta) = self.session.meta.clone() else {
            return;
        };
        if let Some(run) = self.dispute.runs.pop_front() {
            let id = cx.rng.draw() | 1;
            let extent = Extent::Blocks { meta, run };
            self.begin_read(cx, &Lease { id, extent }, ReadPurpose::Arbitration);
            return;
        }
        match (self.dispute.stage, self.dispute.has_found) {
            (DisputeStage::Samples, true) => {
                let mut theirs = BlockSet::new();
                for (signer, blocks) in self.signed_by_others(cx) {
                    if self.dispute.suspects.contains(&signer) {
                        theirs.unite(&blocks);
                    }
                }
                theirs.subtract(&self.dispute.compared);
                self.enter_stage(cx, DisputeStage::Suspects, theirs.runs().into());
            }
            (DisputeStage::Samples, false) => self.compare_whole(cx, &meta),
            (DisputeStage::Whole, false) => self.fail(cx, TaskFailure::WrongDigest),
            // `Untouched` means that a block was lost in the meantime, so the compared data may have changed.
            (DisputeStage::Suspects | DisputeStage::Untouched, _) | (DisputeStage::Whole, true) => {
                self.complete_emitted = false;
            }
        }
    }

    /// Handles a failed comparison read.
    pub(super) fn comparison_failed(&mut self, cx: &mut Context<'_>, failure: SourceFailure) {
        let passes = matches!(
            failure,
            SourceFailure::Busy { .. } | SourceFailure::Transient { .. }
        );
        if passes && self.dispute.stage == DisputeStage::Samples {
            // Skip this sample.
            self.compare_next(cx);
            return;
        }
        self.dispute = Dispute::default();
        // A changed source does not prove that named content has a wrong digest: it may have corrected its answer.
        let is_named = self.wish.is_some_and(|wish| wish.named.is_some());
        let failure = if failure == SourceFailure::Changed && !is_named {
            TaskFailure::WrongDigest
        } else {
            TaskFailure::Source(failure)
        };
        self.fail(cx, failure);
    }

    /// Compares a block from the source with its signed digest. The source is authoritative.
    pub(super) fn arbitrate(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        block: BlockIndex,
        digest: BlockDigest,
        version: VersionId,
    ) -> (Verdict, Option<UnsignedDigests>) {
        self.dispute.compared.insert(block);
        if self.session.ledger.digest(block) != Some(digest) {
            self.dispute.has_found = true;
            self.dispute
                .suspects
                .extend(self.session.ledger.signer(block));
            return self.overrule(cx, lease, block, digest, version);
        }
        if let Some(read) = self.reads.get_mut(&lease) {
            read.done_to = block.0.saturating_add(1);
        }
        if self.session.have.contains(block) {
            return (Verdict::Useless, None);
        }
        // The block was lost during the read.
        self.session.cancel_wanted(cx, block);
        self.session.gain(cx, block);
        (Verdict::Good(version), None)
    }

    /// Keeps the source's bytes for a block whose signed digest differs, and blames the signer.
    pub(super) fn overrule(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        block: BlockIndex,
        digest: BlockDigest,
        version: VersionId,
    ) -> (Verdict, Option<UnsignedDigests>) {
        if let Some(signer) = self
            .session
            .ledger
            .signer(block)
            .filter(|signer| *signer != cx.view.me())
        {
            self.session.handle_false_digest(cx, signer);
        }
        self.session.ledger.correct(block);
        if !self.session.have.contains(block) {
            self.session.cancel_wanted(cx, block);
            self.session.gain(cx, block);
        }
        let unsigned = self
            .reads
            .get_mut(&lease)
            .and_then(|read| read.block(cx.now, block, digest, self.session.signing(cx)));
        (Verdict::Good(version), unsigned)
    }
}

/// Picks one random block from each of up to [`MAX_SAMPLES`] signers, isolated signers first.
fn samples(cx: &mut Context<'_>, signed: BTreeMap<PeerId, BlockSet>) -> VecDeque<Range<u32>> {
    let mut ranked: Vec<(bool, u64, BlockIndex)> = signed
        .into_iter()
        .filter_map(|(signer, blocks)| {
            let position = cx.rng.below(blocks.len().into());
            let sample = blocks.iter().nth(usize::try_from(position).ok()?)?;
            Some((!cx.is_isolated(&signer), cx.rng.draw(), sample))
        })
        .collect();
    ranked.sort_unstable();
    ranked.truncate(MAX_SAMPLES);
    let samples = ranked.into_iter().map(|(_, _, sample)| sample.0);
    samples
        .map(|block| block..block.saturating_add(1))
        .collect()
}
