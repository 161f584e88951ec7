//! The state of one local source read: its progress, unsigned digests and report timer.
//!
//! Readers sign their blocks every `SIGN_BLOCKS` or `SIGN_DELAY`, and send `Batches` and `Have`. Among many reads, one
//! without neighbours waits for `SIGN_BLOCKS`. Both grow while blocks travel in runs (`session/block_batches.rs`).

use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use crate::file::ids::{BlockDigest, BlockIndex, VersionId};
use crate::file::meta::Meta;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::protocol::message::{Extent, Lease};

/// The number of digests per signature. While few blocks are held, batches are about half that many blocks instead,
/// because the swarm is waiting for each one.
pub(crate) const SIGN_BLOCKS: usize = 8;
/// Maximum time that a digest waits to be signed.
const SIGN_DELAY: Duration = Duration::from_millis(10);
/// Minimum interval between progress reports.
const MIN_REPORT_PERIOD: Duration = Duration::from_millis(50);
/// The regular interval between progress reports.
pub(crate) const REPORT_PERIOD: Duration = Duration::from_millis(250);
/// A read that has brought no block for this long stands still.
const STANDS_AFTER: Duration = Duration::from_secs(1);

/// When a read signs its digests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SigningInterval {
    blocks: usize,
    /// Added to [`SIGN_DELAY`] and [`MIN_REPORT_PERIOD`].
    wait: Duration,
}

impl SigningInterval {
    /// For a node that has `held` blocks, and may `wait` for a `run` of so many.
    pub(crate) fn new(held: u32, run: u32, wait: Duration) -> Self {
        let mut blocks = SIGN_BLOCKS.max(run as usize);
        if wait.is_zero() {
            blocks = blocks.min(1 + held as usize / 2);
        }
        Self { blocks, wait }
    }
}

/// Why this node reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// The coordinator gave a lease.
    Leased,
    /// The source must authorize the caller for this version.
    Authorization,
    /// The coordinator has no evidence that the version is fresh enough for the callers.
    Validation,
    /// The file digest did not match, so blocks are compared with the source.
    Arbitration,
    /// All holders of the missing blocks are isolated or unreachable, so this node reads without a lease.
    Unleased,
    /// The peers are slow, so this node [races](crate::back_to_source::races) them. No caller depends on the read.
    Race,
}

/// One read under way.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) lease: Lease,
    pub(crate) purpose: ReadPurpose,
    pub(crate) meta: Option<Meta>,
    pub(crate) run: Range<u32>,
    /// The last byte that a probe's caller needs, unless it needs all.
    pub(crate) last_byte: Option<u64>,
    pub(crate) done_to: u32,
    /// When the last block arrived, or else when the read began.
    advanced: Now,
    pub(crate) bytes: u64,
    pub(crate) report_at: Now,
    /// When the first report was sent that the coordinator has not answered.
    pub(crate) unanswered: Option<Now>,
    /// The request to the source was made at this time or later.
    pub(crate) asked: Now,
    /// Whether that was before the lease arrived, so that the reply proves nothing to the coordinator.
    pub(crate) predates_lease: bool,
    /// Whether the source has confirmed the version during this read.
    pub(crate) is_confirmed: bool,
    /// Whether the metadata has been reported to the coordinator.
    pub(crate) meta_reported: bool,
    unsigned: Vec<BlockDigest>,
    unsigned_first: BlockIndex,
    sign_at: Option<Now>,
}

/// Digests waiting for a signature.
#[derive(Debug)]
pub(crate) struct UnsignedDigests {
    pub(crate) version: VersionId,
    pub(crate) first: BlockIndex,
    pub(crate) digests: Vec<BlockDigest>,
}

impl Read {
    pub(crate) fn new(
        lease: Lease,
        purpose: ReadPurpose,
        now: Now,
        multiplier: TimeoutMultiplier,
    ) -> Self {
        let (meta, run) = match &lease.extent {
            Extent::Probe => (None, 0..0),
            Extent::Validate { meta } => (Some(meta.clone()), 0..0),
            Extent::Blocks { meta, run } => (Some(meta.clone()), run.clone()),
        };
        let mut read = Self {
            purpose,
            done_to: run.start,
            advanced: now,
            meta,
            run,
            last_byte: None,
            bytes: 0,
            report_at: now,
            unanswered: None,
            asked: now,
            predates_lease: false,
            is_confirmed: false,
            meta_reported: false,
            unsigned: Vec::new(),
            unsigned_first: BlockIndex(0),
            sign_at: None,
            lease,
        };
        read.schedule_report(now, multiplier);
        read
    }

    /// The reports of a large file's read are not stretched, because the coordinator measures its rate by them.
    pub(crate) fn schedule_report(&mut self, now: Now, multiplier: TimeoutMultiplier) {
        let is_large = self.meta.as_ref().is_some_and(|it| !it.layout.is_small());
        let multiplier = if is_large && !self.is_validation() {
            TimeoutMultiplier::CALM
        } else {
            multiplier
        };
        self.report_at = now + multiplier.period(REPORT_PERIOD);
    }

    pub(crate) const fn is_validation(&self) -> bool {
        matches!(self.lease.extent, Extent::Validate { .. })
    }

    /// Whether the read is still to learn which version the source has.
    pub(crate) const fn asks_for_version(&self) -> bool {
        self.is_validation() || self.meta.is_none()
    }

    /// The blocks to read. The rest of `run` goes back to the coordinator.
    pub(crate) fn planned_run(&self) -> Range<u32> {
        let meta = self.meta.as_ref();
        let meta = meta.filter(|meta| meta.is_resumable() && meta.layout.length().is_some());
        let last = meta.and_then(|meta| meta.layout.block_at(self.last_byte?));
        self.run.start..last.map_or(self.run.end, |last| self.run.end.min(last.0 + 1))
    }

    /// The number of blocks per piece, or 1 if the layout is unknown.
    pub(crate) fn blocks_per_piece(&self) -> u32 {
        let meta = self.meta.as_ref();
        meta.map_or(1, |meta| meta.layout.blocks_per_piece())
    }

    /// The lease from this block on, for a coordinator that did not grant it.
    pub(crate) fn rest(&self, from: u32) -> Lease {
        let extent = match &self.meta {
            Some(meta) if !matches!(self.lease.extent, Extent::Validate { .. }) => Extent::Blocks {
                meta: meta.clone(),
                run: from.min(self.run.end)..self.run.end,
            },
            Some(_) | None => self.lease.extent.clone(),
        };
        Lease {
            id: self.lease.id,
            extent,
        }
    }

    /// Records the digest of a block that was read. Returns the digests that are due for signing.
    pub(crate) fn block(
        &mut self,
        now: Now,
        block: BlockIndex,
        digest: BlockDigest,
        signing: SigningInterval,
    ) -> Option<UnsignedDigests> {
        let follows = u32::try_from(self.unsigned.len())
            .is_ok_and(|count| self.unsigned_first.0 + count == block.0);
        let cut = if self.unsigned.is_empty() || follows {
            None
        } else {
            self.take_unsigned()
        };
        if self.unsigned.is_empty() {
            self.unsigned_first = block;
            self.sign_at = Some(now + SIGN_DELAY + signing.wait);
        }
        self.unsigned.push(digest);
        self.note_done(now, block);
        // A small file travels as a whole, so one signature serves it best.
        let is_due = if self
            .meta
            .as_ref()
            .is_some_and(|meta| meta.layout.is_small())
        {
            self.done_to >= self.run.end
        } else {
            self.unsigned.len() >= signing.blocks
        };
        cut.or_else(|| if is_due { self.take_unsigned() } else { None })
    }

    /// Records that every block up to and including `block` has been read.
    pub(crate) fn note_done(&mut self, now: Now, block: BlockIndex) {
        self.advanced = now;
        self.done_to = self.done_to.max(block.0.saturating_add(1));
        if let Some(meta) = &self.meta {
            let done = meta.layout.range_of_run(&(self.run.start..self.done_to));
            self.bytes = self.bytes.max(done.end - done.start);
        }
    }

    pub(crate) fn stands_still(&self, now: Now) -> bool {
        now - self.advanced >= STANDS_AFTER
    }

    /// Whether a progress report may be sent. Early reports matter because unreported blocks are leased again if this
    /// node dies.
    pub(crate) fn may_report(&self, now: Now, signing: SigningInterval) -> bool {
        now + REPORT_PERIOD >= self.report_at + MIN_REPORT_PERIOD + signing.wait
    }

    /// Takes all unsigned digests.
    pub(crate) fn take_unsigned(&mut self) -> Option<UnsignedDigests> {
        self.sign_at = None;
        let version = self.meta.as_ref()?.version;
        let digests = std::mem::take(&mut self.unsigned);
        (!digests.is_empty()).then_some(UnsignedDigests {
            version,
            first: self.unsigned_first,
            digests,
        })
    }

    /// Takes the unsigned digests if [`SIGN_DELAY`] has passed, unless they `may_wait` for a full batch.
    pub(crate) fn due_unsigned(&mut self, now: Now, may_wait: bool) -> Option<UnsignedDigests> {
        self.sign_at.filter(|at| now >= *at)?;
        if may_wait {
            self.sign_at = Some(self.report_at.max(now + SIGN_DELAY));
            return None;
        }
        self.take_unsigned()
    }

    pub(crate) fn poll_timeout(&self) -> Now {
        self.sign_at
            .map_or(self.report_at, |at| at.min(self.report_at))
    }
}
