//! A task's local source reads: starting them, and handling their blocks and results.

use dfnode_gossip::Now;

use super::Task;
use super::confirmations::is_outage;
use super::version_authorization::MAX_RESTARTS;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockDigest, BlockIndex};
use crate::file::meta::{Freshness, Meta, SourceFailure, SourceHead};
use crate::load::priority::PriorityClass;
use crate::output::{Output, ReadPlan, TaskFailure, Verdict};
use crate::protocol::message::{Extent, Lease, LeaseEnd, SignedBatch};
use crate::source_read::{Read, ReadPurpose, UnsignedDigests};

/// While other hosts want the file, a read requests ahead the rest of its lease divided by this, but at least a piece.
/// Other hosts can then take over three quarters of the rest without reaching requested bytes.
const READ_AHEAD_DIVISOR: u32 = 4;
/// No read requests more blocks ahead, which bounds the search for blocks that another host has taken over.
const MAX_READ_AHEAD_BLOCKS: u32 = 512;

impl Task {
    pub(super) fn begin_read(&mut self, cx: &mut Context<'_>, lease: &Lease, purpose: ReadPurpose) {
        if self.reads.contains_key(&lease.id) {
            return;
        }
        let lease = if purpose == ReadPurpose::Leased {
            self.skip_nearby_blocks(cx, lease)
        } else {
            lease.clone()
        };
        if purpose == ReadPurpose::Leased {
            self.reset_cut_off();
        }
        let read = Read::new(lease.clone(), purpose, cx.now, cx.multiplier());
        let nothing_left = matches!(&lease.extent, Extent::Blocks { run, .. } if run.is_empty());
        let id = lease.id;
        self.reads.insert(id, read);
        if nothing_left {
            self.end_read(cx, id, Some(LeaseEnd::Done));
            return;
        }
        cx.out.push_back(Output::ReadSource {
            task: self.id,
            lease,
        });
        self.sync_reading();
    }

    /// Skips the leading blocks of a lease that this node or a live neighbour already has.
    ///
    /// The coordinator leases again all blocks that a dead reader did not report, although some may have spread.
    fn skip_nearby_blocks(&self, cx: &Context<'_>, lease: &Lease) -> Lease {
        let mut lease = lease.clone();
        if let Extent::Blocks { meta, run } = &mut lease.extent
            && !meta.single
            && meta.ranges
            && Some(meta.version) == self.version()
        {
            let mut near = self.session.nearby_confirmed(cx.now);
            near.unite(&self.session.have);
            run.start = near.first_absent(run.start).0.min(run.end);
        }
        lease
    }

    /// Recomputes the blocks expected from local reads. Only the next piece of each read is excluded from peer
    /// requests, because another host may have read further ahead.
    pub(super) fn sync_reading(&mut self) {
        let mut reading = BlockSet::new();
        let mut awaited = BlockSet::new();
        for read in self
            .reads
            .values()
            .filter(|read| !matches!(read.purpose, ReadPurpose::Arbitration | ReadPurpose::Race))
        {
            let end = if read.run.end == u32::MAX {
                read.done_to
            } else {
                read.run.end
            };
            awaited.insert_run(read.done_to..end);
            let soon = read.done_to.saturating_add(read.blocks_per_piece());
            reading.insert_run(read.done_to..end.min(soon));
        }
        self.session.reading = reading;
        self.session.awaited = awaited;
    }

    pub(crate) fn limit_probe(&mut self, lease: u64, last_byte: Option<u64>) {
        if let Some(read) = self.reads.get_mut(&lease) {
            read.last_byte = last_byte;
        }
    }

    pub(crate) fn handle_source_head(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        head: &SourceHead,
    ) -> Option<ReadPlan> {
        let mut nonce = [0; 32];
        for chunk in nonce.as_chunks_mut::<8>().0 {
            chunk.copy_from_slice(&cx.rng.draw().to_le_bytes());
        }
        if self.is_race(lease) {
            return self.handle_race_head(cx, Meta::of(head, nonce));
        }
        let is_probe = matches!(self.reads.get(&lease)?.lease.extent, Extent::Probe);
        if is_probe {
            let Some(meta) = Meta::of(head, nonce) else {
                let what = "the file is larger than this node can handle".to_owned();
                self.handle_source_end(cx, lease, Err(SourceFailure::Final { what }));
                return None;
            };
            let is_late =
                self.wish.is_some_and(|wish| wish.named.is_some())
                    && self.session.meta.as_ref().is_some_and(|known| {
                        known.version != meta.version && !known.has_no_source()
                    });
            if is_late {
                // Another authority's reader was first. The content is the same, so its version remains valid.
                self.end_read(cx, lease, Some(LeaseEnd::Returned));
                return None;
            }
            let end = match meta.layout.blocks() {
                None => u32::MAX,
                Some(blocks) if meta.single || !meta.ranges => blocks,
                Some(_) => meta.layout.blocks_of(crate::file::ids::PieceIndex(0)).end,
            };
            if let Some(read) = self.reads.get_mut(&lease) {
                read.meta = Some(meta.clone());
                read.run = 0..end;
            }
            if !self.note_reply(cx, lease, head.freshness) {
                // The coordinator must not adopt this version.
                self.reads.entry(lease).and_modify(|read| read.meta = None);
                self.end_read(cx, lease, Some(LeaseEnd::Returned));
                self.registration.register_now(cx.now);
                return None;
            }
            self.announcing.note_probe();
            self.announce(cx);
            self.sync_reading();
            self.report(cx, lease, None);
            if self.is_needless(lease) {
                // The probe has delivered the metadata, and no caller wants its blocks.
                self.end_read(cx, lease, Some(LeaseEnd::Returned));
                self.registration.register_now(cx.now);
                return None;
            }
        }
        let read = self.reads.get(&lease)?;
        let meta = read.meta.clone()?;
        self.authorized_version = Some(meta.version);
        Some(ReadPlan {
            meta,
            run: read.planned_run(),
        })
    }

    /// Handles the source's confirmation of the version that a validation asked about.
    ///
    /// `asked` is when the request was made, if that was before the read began.
    pub(crate) fn handle_source_unchanged(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        freshness: Freshness,
        asked: Option<Now>,
    ) {
        let read = self.reads.get_mut(&lease);
        let Some(read) = read.filter(|read| read.is_validation()) else {
            return;
        };
        if let Some(asked) = asked.filter(|asked| *asked < read.asked) {
            (read.asked, read.predates_lease) = (asked, true);
        }
        self.note_reply(cx, lease, freshness);
    }

    /// Gives up on validations that the source does not answer.
    pub(super) fn end_overdue_validations(&mut self, cx: &mut Context<'_>) {
        for lease in self.overdue_validations(cx.now) {
            cx.out.push_back(Output::StopSource {
                task: self.id,
                lease,
            });
            let what = "the source does not answer".to_owned();
            self.handle_source_end(cx, lease, Err(SourceFailure::Transient { what }));
        }
    }

    /// Whether a read covers only unwanted blocks and can be abandoned.
    fn is_needless(&self, lease: u64) -> bool {
        if self.session.window.is_some() {
            return true;
        }
        let read = self.reads.get(&lease);
        read.is_some_and(|read| {
            let can_be_left = read.meta.as_ref().is_some_and(Meta::is_resumable);
            let outside = &self.session.outside;
            can_be_left
                && !read.run.is_empty()
                && outside.first_absent(read.run.start).0 >= read.run.end
        })
    }

    /// `None` if no other host wants the file. Otherwise one may have taken over the end of the lease, or may yet do so.
    pub(crate) fn read_ahead_limit(&self, lease: u64) -> Option<u64> {
        let Some(read) = self.reads.get(&lease) else {
            // The driver has yet to cancel it.
            return Some(0);
        };
        if read.purpose == ReadPurpose::Race {
            return None;
        }
        let layout = read.meta.as_ref()?.layout;
        let piece = layout.blocks_per_piece();
        let rest = read
            .run
            .end
            .min(layout.blocks()?)
            .saturating_sub(read.done_to);
        let mut near = (read.done_to..).take(rest.min(MAX_READ_AHEAD_BLOCKS) as usize);
        let taken = near.find(|index| self.session.is_around(BlockIndex(*index)));
        if taken.is_none() && self.session.is_unused() {
            return None;
        }
        // If the read stands at a block that is already here or nearby and was not stopped, it goes on for a piece.
        let own = taken.map(|end| end - read.done_to);
        let own = own.map_or(rest, |own| if own == 0 { piece } else { own });
        let ahead = match self.session.class() {
            PriorityClass::Foreground => (own / READ_AHEAD_DIVISOR).max(piece),
            // A job's other hosts only copy.
            PriorityClass::Background => own,
        };
        let end = read.done_to + ahead.min(own).min(MAX_READ_AHEAD_BLOCKS);
        Some(layout.range_of_run(&(0..end)).end)
    }

    pub(crate) fn handle_source_bytes(&mut self, cx: &mut Context<'_>, lease: u64, bytes: u64) {
        if let Some(read) = self.reads.get_mut(&lease) {
            read.bytes = read.bytes.max(bytes);
            cx.slots.downloads.note_active(cx.now, self.session.class());
        }
        self.tick_reads(cx);
    }

    /// Verifies or signs a block that was read, and adds it to the held ones.
    pub(super) fn take_source_block(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        block: BlockIndex,
        digest: BlockDigest,
    ) -> (Verdict, Option<UnsignedDigests>) {
        let current = self.session.meta.as_ref().map(|meta| meta.version);
        let Some(read) = self
            .reads
            .get_mut(&lease)
            .filter(|read| read.meta.as_ref().map(|meta| meta.version) == current)
        else {
            return (Verdict::Useless, None);
        };
        let Some(version) = current else {
            return (Verdict::Useless, None);
        };
        let (class, bytes) = (self.session.class(), self.session.bytes_of(block));
        cx.slots.downloads.note_read(cx.now, class, bytes);
        cx.slots.downloads.busy.note(cx.now, self.id);
        if read.purpose == ReadPurpose::Arbitration {
            return self.arbitrate(cx, lease, block, digest, version);
        }
        let signed = self.session.ledger.digest(block);
        let is_false = signed.is_some_and(|signed| signed != digest);
        if is_false {
            read.note_done(cx.now, block);
            self.session.reading.remove(block);
            // The signer may have dropped its wrong content, and then nobody has the block.
            let is_missing = self.session.is_content() && !self.session.have.contains(block);
            // A race must not change what the peers would have given.
            if !self.is_race(lease) && (self.source_is_stable() || is_missing) {
                return self.overrule(cx, lease, block, digest, version);
            }
            return (Verdict::Useless, None);
        }
        let signing = self.session.signing(cx);
        let unsigned = if signed.is_some() {
            read.note_done(cx.now, block);
            None
        } else {
            read.block(cx.now, block, digest, signing)
        };
        self.session.reading.remove(block);
        let verdict = if self.session.have.contains(block) {
            Verdict::Useless
        } else {
            self.session.cancel_wanted(cx, block);
            self.dispute.fresh_blocks += 1;
            self.session.gain(cx, block);
            Verdict::Good(version)
        };
        let read = self.reads.get(&lease);
        if read.is_some_and(|read| self.meets_another(cx.now, read)) {
            self.stop_read(cx, lease);
        } else if read.is_some_and(|read| read.may_report(cx.now, signing)) {
            self.report(cx, lease, None);
        }
        (verdict, unsigned)
    }

    /// Stops a read that has met another, and returns the rest of its lease.
    pub(super) fn stop_read(&mut self, cx: &mut Context<'_>, lease: u64) {
        cx.out.push_back(Output::StopSource {
            task: self.id,
            lease,
        });
        self.end_read(cx, lease, Some(LeaseEnd::Returned));
        // After a returned lease, the coordinator may grant no other until this node registers again.
        self.registration.register_now(cx.now);
    }

    /// Whether a read has reached blocks that neighbours already have from another reader.
    ///
    /// A short run of such blocks is read again, because that is cheaper than a new request for the rest.
    pub(super) fn meets_another(&self, now: Now, read: &Read) -> bool {
        let rest = read.run.end.saturating_sub(read.done_to);
        let meta = read.meta.as_ref();
        let can_stop =
            meta.is_some_and(|meta| meta.ranges && !meta.single && meta.layout.blocks().is_some());
        if rest == 0 || !can_stop || read.purpose != ReadPurpose::Leased {
            return false;
        }
        if !self.session.is_around(BlockIndex(read.done_to)) {
            return false;
        }
        let mut near = self.session.nearby_confirmed(now);
        near.unite(&self.session.have);
        let enough = rest.min(read.blocks_per_piece() / 2).max(1);
        near.first_absent(read.done_to).0 >= read.done_to + enough
    }

    /// Whether all reads of this version must return the same bytes. If not, the first signed digest wins until the
    /// file digest disproves it.
    fn source_is_stable(&self) -> bool {
        let meta = self.session.meta.as_ref();
        meta.is_some_and(|meta| {
            meta.validators.are_strong() && meta.digest.is_none() && !meta.single
        })
    }

    /// Stores a batch that this node has just signed and advertises its blocks.
    pub(crate) fn handle_batch(&mut self, cx: &mut Context<'_>, batch: SignedBatch) {
        if self.session.meta.as_ref().map(|meta| meta.version) != Some(batch.version) {
            return;
        }
        let run = batch.run();
        self.session.enter_own(batch.clone());
        cx.out.push_back(Output::KeepBatch {
            task: self.id,
            batch,
        });
        for index in run {
            if self.session.have.contains(BlockIndex(index)) {
                self.session.announce(cx, BlockIndex(index));
            }
        }
        self.announce(cx);
        self.finish_if_done(cx);
    }

    /// Handles the end of a read. Returns its unsigned digests.
    pub(crate) fn handle_source_end(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        end: Result<Option<u64>, SourceFailure>,
    ) -> Option<UnsignedDigests> {
        let unsigned = self.reads.get_mut(&lease).and_then(Read::take_unsigned);
        let Some(read) = self.reads.get(&lease) else {
            return unsigned;
        };
        if let (ReadPurpose::Race, Err(failure)) = (read.purpose, &end) {
            self.race_failed(cx, failure);
            return unsigned;
        }
        let (purpose, is_confirmed) = (read.purpose, read.is_confirmed);
        let (is_validation, asked) = (read.is_validation(), read.asked);
        let returns_lease = read.predates_lease || read.planned_run() != read.run;
        let meta = read.meta.clone();
        let version = meta.as_ref().map(|meta| meta.version);
        let ends_early = |bytes| version == self.version() && self.session.goes_beyond(bytes);
        match end {
            Ok(Some(bytes)) if ends_early(bytes) => {
                // A truncated response of unknown length can look complete.
                let failure = SourceFailure::Transient {
                    what: "the source's answer ended before what was read of it elsewhere"
                        .to_owned(),
                };
                self.end_read(cx, lease, Some(LeaseEnd::Failed(failure.clone())));
                self.restarts += 1;
                if self.restarts > MAX_RESTARTS {
                    self.fail(cx, TaskFailure::KeepsChanging);
                } else {
                    self.read_failed(cx, purpose, is_validation, failure);
                }
            }
            Ok(length) => {
                // The driver may authorize callers for a single response, but the source cannot confirm one.
                if is_validation && !is_confirmed && !self.is_single_at(lease) {
                    self.note_reply(cx, lease, Freshness::default());
                }
                if self.session.learn_length(cx, length)
                    && let Some(read) = self.reads.get_mut(&lease)
                {
                    // The last report takes the length to the coordinator.
                    read.meta.clone_from(&self.session.meta);
                    read.meta_reported = false;
                }
                self.authorized_version = version.or(self.authorized_version);
                if returns_lease {
                    self.end_read(cx, lease, Some(LeaseEnd::Returned));
                    self.registration.register_now(cx.now);
                } else {
                    self.end_read(cx, lease, Some(LeaseEnd::Done));
                }
                self.after_read(cx, purpose);
            }
            Err(failure) => {
                let failure = failure.sanitized();
                cx.small_files.decline_waiting(self.id);
                if failure == SourceFailure::Changed {
                    self.note_change(cx, purpose, version);
                } else if is_validation && is_outage(&failure) {
                    self.note_outage(cx.now, asked, failure.clone());
                }
                self.end_read(cx, lease, Some(LeaseEnd::Failed(failure.clone())));
                self.read_failed(cx, purpose, is_validation, failure);
            }
        }
        // After a leased validation, the coordinator answers first.
        if let Some(meta) = meta.filter(|_| is_validation && purpose != ReadPurpose::Leased) {
            self.inquire(cx, meta, None);
        }
        unsigned
    }

    fn is_single_at(&self, lease: u64) -> bool {
        let meta = self.reads.get(&lease).and_then(|read| read.meta.as_ref());
        meta.is_some_and(|meta| meta.single)
    }

    fn after_read(&mut self, cx: &mut Context<'_>, purpose: ReadPurpose) {
        match purpose {
            ReadPurpose::Arbitration => self.compare_next(cx),
            ReadPurpose::Authorization | ReadPurpose::Validation => {
                if self.wish.is_some() && self.is_authorized() && !self.session.is_complete() {
                    self.session.want(cx);
                    self.registration.register_now(cx.now);
                }
            }
            ReadPurpose::Unleased => self.unleased_read_done(),
            ReadPurpose::Leased | ReadPurpose::Race => {}
        }
        self.finish_if_done(cx);
    }

    /// Handles a failed read. `is_validation` is set if the read was only a conditional request.
    fn read_failed(
        &mut self,
        cx: &mut Context<'_>,
        purpose: ReadPurpose,
        is_validation: bool,
        failure: SourceFailure,
    ) {
        if purpose == ReadPurpose::Arbitration {
            self.comparison_failed(cx, failure);
            return;
        }
        let was_authorized = self.authorized_version.is_some()
            && self.authorized_version == self.version()
            || self.wish.is_some_and(|wish| wish.named.is_some());
        let fatal = match &failure {
            // The callers were authorized for this version, so their credentials have merely expired. Continue with
            // peers; the coordinator reports a failure if no node can read.
            SourceFailure::Refused { status } if was_authorized && !is_validation => {
                self.refusal = Some(*status);
                // The coordinator must see `can_read` cleared before the next caller sets it again.
                self.registration.register_now(cx.now);
                self.ask_if_due(cx, 0);
                false
            }
            // The caller is not authorized, even if other nodes are.
            SourceFailure::Refused { .. } => true,
            SourceFailure::Changed => false,
            // Without a lease, no other node will retry the read.
            SourceFailure::NotFound | SourceFailure::Final { .. } => purpose != ReadPurpose::Leased,
            SourceFailure::Busy { .. } | SourceFailure::Transient { .. } => {
                purpose == ReadPurpose::Authorization
                    || purpose == ReadPurpose::Unleased && failure.is_over_quota()
            }
        };
        if fatal {
            self.fail(cx, TaskFailure::Source(failure));
        } else if purpose == ReadPurpose::Unleased {
            self.unleased_read_failed(cx, &failure);
        }
    }

    /// Forgets a read and tells the coordinator how it ended.
    pub(super) fn end_read(&mut self, cx: &mut Context<'_>, lease: u64, end: Option<LeaseEnd>) {
        self.report(cx, lease, end);
        self.forget_read(lease);
        self.sync_reading();
        self.session.request_offers(cx);
    }

    /// Removes a read but keeps its unsigned digests, because an unsigned block cannot be shared.
    pub(super) fn forget_read(&mut self, lease: u64) {
        let unsigned = self
            .reads
            .remove(&lease)
            .and_then(|mut read| read.take_unsigned());
        self.to_sign.extend(unsigned);
    }
}
