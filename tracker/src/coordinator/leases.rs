//! A table's source state: the version, the unread blocks and the outstanding leases.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::registrants::Registrant;
use super::slow_readers::{LatestRate, Rates};
use super::source_failure_streak::FailureStreak;
use crate::file::block_set::BlockSet;
use crate::file::meta::{Meta, SourceFailure};
use crate::file::version_rule::SourceKnowledge;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::peers::failure_detector::CHECK_TIME;
use crate::protocol::message::{Extent, Lease, ReadDetail};
use crate::source_read::REPORT_PERIOD;

/// The response times of a distant source. A new connection needs at least two round trips.
const DISTANT_RESPONSE: Range<Duration> = Duration::from_millis(120)..Duration::from_secs(1);
/// A lease is revoked after this long without a report, unless its reader is only [slow](crate::peers::failure_detector).
pub(super) const LEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// A reader may have paused if it has not reported for this long.
const QUIET_AFTER: Duration = REPORT_PERIOD.saturating_mul(2);
/// How long a finished lease stays open for its blocks to reach a neighbour. After that, a loss is detected when
/// registrants report missing blocks.
pub(super) const SPREAD_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of finished leases kept open until their blocks spread: per holder, and in total.
const MAX_SPREADING_EACH: usize = 4;
const MAX_SPREADING: usize = 32;
/// Leases granted by other coordinators are recorded only while the table has fewer leases than this.
pub(super) const MAX_INHERITED: usize = 64;
/// A weak reader is skipped only if some lease delivered a block within this time.
const PROGRESS_WINDOW: Duration = Duration::from_secs(2);
/// After this long without data from the source, the same blocks are also leased to a second host, in case only the
/// first cannot reach it. The source's usual response time is added.
const SILENT_SOURCE: Duration = Duration::from_secs(10);
/// If two hosts wait for the same blocks, the source itself is slow. A third one asks only after this long.
const SILENT_FOR_TWO: Duration = Duration::from_secs(90);
/// For this long, new registrants are told that the source limits its rate, instead of adding to its load.
const FAILURE_TTL: Duration = Duration::from_secs(2);

/// Limits on the load that a task puts on its source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SourceLimits {
    /// Maximum number of concurrent readers per task.
    pub(crate) readers: usize,
}

#[derive(Debug, Clone)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
pub(super) struct OpenLease {
    pub(super) holder: PeerId,
    pub(super) lease: Lease,
    /// The blocks to read. For a probe or a stream, unknown until the response head arrives.
    pub(super) run: Range<u32>,
    /// Every block below this one has been read and has reached a neighbour of the reader.
    pub(super) read_to: u32,
    /// Every block below this one has been read.
    pub(super) done_to: u32,
    /// Bytes received from the source, as reported by the reader.
    pub(super) bytes: u64,
    /// When the reader first reported data, or else when the lease was granted. A lease may be granted before the
    /// reader starts on it.
    pub(super) began: Now,
    /// The byte count at `began`. Only later bytes count towards the rate.
    pub(super) bytes_at_begin: u64,
    pub(super) latest_rate: LatestRate,
    /// When the source last sent data, or else when the lease was granted.
    pub(super) last_data_at: Now,
    /// Whether the lease was granted before the version was known.
    pub(super) is_probe: bool,
    /// Whether `run` was truncated, without notifying the reader, because another host read the following blocks.
    pub(super) is_cut: bool,
    pub(super) granted: Now,
    pub(super) reported: Now,
    /// The total time in which reports were overdue.
    paused: Duration,
    /// When to look again at a reader whose report is overdue.
    pub(super) waits_until: Option<Now>,
    /// When that reader was asked to register.
    pub(super) asked: Option<Now>,
    /// When the read finished. The lease stays open until its blocks have spread.
    pub(super) ended: Option<Now>,
    /// Whether another coordinator granted the lease and its holder has not confirmed it here. It may have ended.
    pub(super) inherited: bool,
    /// Whether `granted` is the time of the grant, and not when this table learnt of the lease.
    pub(super) is_granted_here: bool,
    /// The freshness lifetime of the response, once the reader has reported it.
    pub(super) lifetime: Option<Duration>,
}

impl OpenLease {
    pub(super) const fn is_validation(&self) -> bool {
        matches!(self.lease.extent, Extent::Validate { .. })
    }

    /// The next block that the reader will read.
    pub(super) fn reached(&self) -> u32 {
        self.done_to.max(self.read_to).max(self.run.start)
    }

    /// Records that the reader has confirmed the lease.
    pub(super) fn note_report(&mut self, now: Now) {
        if self.is_quiet(now) {
            self.paused += now.saturating_since(self.reported + REPORT_PERIOD);
        }
        (self.reported, self.waits_until, self.asked) = (now, None, None);
    }

    /// Whether the reader may have paused. Its rate is unknown until it reports again.
    pub(super) fn is_quiet(&self, now: Now) -> bool {
        now.saturating_since(self.reported) >= QUIET_AFTER
    }

    /// How long the reader has been reading, without its pauses.
    pub(super) fn running_time(&self, now: Now) -> Duration {
        now.saturating_since(self.began + self.paused)
    }

    /// When to decide whether to keep waiting for the next report.
    pub(super) fn report_due(&self) -> Now {
        self.waits_until
            .unwrap_or_else(|| self.reported + LEASE_TIMEOUT.saturating_sub(CHECK_TIME))
    }

    /// Starts to measure the rate, from the first report with data.
    pub(super) const fn begin_rating(&mut self, now: Now, bytes: u64) {
        (self.began, self.bytes_at_begin, self.paused) = (now, bytes, Duration::ZERO);
        self.latest_rate = LatestRate::starting(now, bytes);
    }
}

/// A table's source state.
#[derive(Debug)]
pub(super) struct SourceReadState {
    pub(super) meta: Option<Meta>,
    pub(super) unread: BlockSet,
    pub(super) out: BTreeMap<u64, OpenLease>,
    pub(super) refused: BTreeSet<PeerId>,
    /// What is known of the version's last confirmation.
    pub(super) knowledge: SourceKnowledge,
    /// Whether a single response was given up here. Nobody can complete the parts that nodes still hold of it.
    pub(super) has_dropped_response: bool,
    pub(super) not_before: Option<Now>,
    pub(super) failing: FailureStreak,
    /// The last terminal failure, and when it was broadcast to the registrants, if it was.
    pub(super) failed: Option<(SourceFailure, Option<Now>)>,
    pub(super) versions: u32,
    /// The blocks read during the current census.
    pub(super) fresh: BlockSet,
    /// When a read last delivered a block.
    pub(super) last_block_at: Option<Now>,
    /// How long the fastest read took for a fixed number of bytes: see `slow_readers`.
    pub(super) fastest: Option<Duration>,
    pub(super) rates: Rates,
    /// How long the probe took to read the first piece.
    pub(super) first_piece_time: Option<Duration>,
    /// How long the source took to respond to the last probe or validation, in whole seconds.
    pub(super) response_time: Duration,
    /// Whether the source seems to be far away, and not merely slow to respond. A busy reader can look the same.
    pub(super) is_distant: bool,
    /// This host's stretch at the last registration or report.
    pub(super) multiplier: TimeoutMultiplier,
}

impl SourceReadState {
    pub(super) fn new() -> Self {
        Self {
            meta: None,
            unread: BlockSet::new(),
            out: BTreeMap::new(),
            refused: BTreeSet::new(),
            knowledge: SourceKnowledge::default(),
            has_dropped_response: false,
            not_before: None,
            failing: FailureStreak::default(),
            failed: None,
            versions: 0,
            fresh: BlockSet::new(),
            last_block_at: None,
            fastest: None,
            rates: Rates::default(),
            first_piece_time: None,
            response_time: Duration::ZERO,
            is_distant: false,
            multiplier: TimeoutMultiplier::CALM,
        }
    }

    /// The memory used by the block sets, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.unread.bytes() + self.fresh.bytes()
    }

    pub(super) fn insert_lease(&mut self, now: Now, holder: PeerId, lease: Lease, read_to: u32) {
        let run = match &lease.extent {
            Extent::Probe | Extent::Validate { .. } => 0..0,
            Extent::Blocks { run, .. } => run.clone(),
        };
        self.unread.remove_run(run.clone());
        let is_probe = lease.extent == Extent::Probe;
        self.out.insert(
            lease.id,
            OpenLease {
                holder,
                lease,
                run,
                read_to,
                done_to: read_to,
                bytes: 0,
                began: now,
                bytes_at_begin: 0,
                latest_rate: LatestRate::starting(now, 0),
                last_data_at: now,
                is_probe,
                is_cut: false,
                granted: now,
                reported: now,
                paused: Duration::ZERO,
                waits_until: None,
                asked: None,
                ended: None,
                inherited: false,
                is_granted_here: false,
                lifetime: None,
            },
        );
    }

    /// Adopts a holder's version when the table has none.
    pub(super) fn adopt_meta(&mut self, meta: Meta) {
        self.unread = if meta.single {
            BlockSet::new()
        } else {
            BlockSet::all(meta.layout.blocks().unwrap_or(0))
        };
        self.meta = Some(meta);
    }

    /// Records a lease listed in a registration. Another coordinator may have granted it.
    pub(super) fn note_lease(&mut self, now: Now, holder: PeerId, lease: Lease) {
        if let Some(out) = self.out.get_mut(&lease.id) {
            let was_inherited = std::mem::replace(&mut out.inherited, false);
            out.note_report(now);
            if let Extent::Blocks { run, .. } = &lease.extent {
                out.read_to = out.read_to.max(run.start);
                // Do not extend a lease granted here: its tail may have been reassigned.
                if was_inherited || out.run.is_empty() {
                    out.run.end = out.run.end.max(run.end);
                }
            }
            let run = out.run.clone();
            self.unread.remove_run(run);
        } else if self.out.len() < MAX_INHERITED {
            let start = match &lease.extent {
                Extent::Blocks { run, .. } => run.start,
                Extent::Probe | Extent::Validate { .. } => 0,
            };
            self.insert_lease(now, holder, lease, start);
        }
    }

    /// Applies a reader's [`ReadDetail`].
    pub(super) fn note_detail(&mut self, from: &PeerId, detail: &ReadDetail) {
        let out = self.out.get_mut(&detail.lease);
        let Some(out) = out.filter(|out| out.holder == *from) else {
            return;
        };
        out.done_to = out.done_to.max(detail.done_to);
        out.lifetime = detail
            .fresh_for_ms
            .map(Duration::from_millis)
            .or(out.lifetime);
    }

    /// Whether the version comes from a single response.
    pub(super) fn is_single(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| meta.single)
    }

    pub(super) fn touch_all(&mut self, now: Now) {
        for out in self.out.values_mut() {
            out.note_report(now);
        }
    }

    /// Revokes every lease of `peer`. Returns whether it had any.
    pub(super) fn revoke_of(&mut self, peer: &PeerId) -> bool {
        let ids: Vec<u64> = self
            .out
            .iter()
            .filter(|(_, out)| out.holder == *peer)
            .map(|(id, _)| *id)
            .collect();
        for id in &ids {
            self.revoke(*id);
        }
        !ids.is_empty()
    }

    /// Revokes a lease and marks its remaining blocks as unread.
    pub(super) fn revoke(&mut self, id: u64) -> Option<OpenLease> {
        let out = self.out.remove(&id)?;
        let Some(meta) = &self.meta else {
            return Some(out);
        };
        if meta.single && !out.is_validation() {
            // The read cannot be resumed, so the next one yields a new version.
            self.forget_version();
            return Some(out);
        }
        self.mark_unread(out.read_to.max(out.run.start)..out.run.end);
        Some(out)
    }

    pub(super) fn forget_version(&mut self) {
        self.has_dropped_response |= self.is_single();
        self.meta = None;
        self.unread = BlockSet::new();
        self.knowledge = SourceKnowledge::default();
        self.last_block_at = None;
        (self.fastest, self.first_piece_time) = (None, None);
        self.rates = Rates::default();
        self.out.retain(|_, out| out.ended.is_none());
    }

    /// Whether something that a registrant wants is unread.
    pub(super) fn has_unread_for(&self, known: &Registrant) -> bool {
        let meta = self.meta.as_ref();
        meta.is_none_or(|meta| self.unread.has_beyond(&known.outside(meta)))
    }

    /// Marks as unread every block that is neither leased nor in `held`.
    pub(super) fn return_lost(&mut self, held: &BlockSet) {
        let Some(meta) = &self.meta else { return };
        let Some(blocks) = meta.layout.blocks() else {
            return;
        };
        let mut safe = held.clone();
        safe.unite(&self.fresh);
        for out in self.out.values() {
            safe.insert_run(out.run.start..out.run.end.min(blocks));
        }
        let lost: BlockSet = BlockSet::all(blocks).minus(&safe).collect();
        if lost.is_empty() {
            return;
        }
        if meta.single {
            self.forget_version();
        } else {
            self.unread = lost;
        }
    }

    pub(super) fn fails_now(&self, now: Now) -> bool {
        self.failed
            .as_ref()
            .filter(|(failure, _)| matches!(failure, SourceFailure::Busy { status: 429, .. }))
            .and_then(|(_, told)| *told)
            .is_some_and(|at| now.saturating_since(at) < FAILURE_TTL)
    }

    pub(super) fn failure(&self) -> Option<SourceFailure> {
        self.failed.as_ref().map(|(failure, _)| failure.clone())
    }

    pub(super) fn poll_timeout(&self) -> Option<Now> {
        let silent = self
            .out
            .values()
            .map(|out| {
                let silent = out.report_due();
                let ended = out.ended.map(|at| at + SPREAD_TIMEOUT);
                ended.map_or(silent, |ended| ended.min(silent))
            })
            .min();
        let paused = self.not_before.filter(|_| self.has_work());
        [silent, paused].into_iter().flatten().min()
    }

    pub(super) fn has_work(&self) -> bool {
        self.meta.is_none() || !self.unread.is_empty()
    }

    /// Records how long the probe or validation `id` has waited for its response.
    pub(super) fn note_response(&mut self, now: Now, id: u64) {
        if let Some(out) = self.out.get_mut(&id) {
            out.last_data_at = now;
            let took = now.saturating_since(out.granted);
            self.response_time = Duration::from_secs(took.as_secs());
            self.is_distant = DISTANT_RESPONSE.contains(&took);
        }
    }

    /// Whether the reads that wait for the same bytes have been silent for so long that another host should ask too.
    pub(super) fn are_silent<'a>(
        &self,
        now: Now,
        mut reads: impl Iterator<Item = &'a OpenLease>,
    ) -> bool {
        let due = match (reads.next(), reads.next(), reads.next()) {
            (None, ..) => return true,
            (Some(one), None, _) => one.last_data_at + SILENT_SOURCE,
            (Some(one), Some(two), None) => one.last_data_at.max(two.last_data_at) + SILENT_FOR_TWO,
            (Some(_), Some(_), Some(_)) => return false,
        };
        now >= due + self.response_time + self.multiplier.slack()
    }

    /// Whether any read delivered a block recently.
    pub(super) fn is_progressing(&self, now: Now) -> bool {
        self.last_block_at
            .is_some_and(|at| now.saturating_since(at) < PROGRESS_WINDOW)
    }

    /// The number of reads in progress.
    pub(super) fn readers(&self) -> usize {
        let out = self.out.values();
        out.filter(|out| out.ended.is_none()).count()
    }

    /// Marks a read as finished. Returns `false` for a duplicate: the reader repeats its report until the blocks have
    /// spread.
    pub(super) fn end(&mut self, now: Now, id: u64) -> bool {
        let Some(out) = self.out.get(&id) else {
            return false;
        };
        let holder = out.holder;
        if out.is_probe
            && out.ended.is_none()
            && !out.run.is_empty()
            && out.reached() >= out.run.end
        {
            self.first_piece_time = Some(now.saturating_since(out.granted));
        }
        let others = self.out.iter().filter(|(other, _)| **other != id);
        let spreading = others.filter(|(_, out)| out.ended.is_some());
        let (all, its_own) = spreading.fold((0, 0), |(all, its_own), (_, out)| {
            (all + 1, its_own + usize::from(out.holder == holder))
        });
        let is_full = all >= MAX_SPREADING || its_own >= MAX_SPREADING_EACH;
        let Some(out) = self.out.get_mut(&id) else {
            return false;
        };
        let is_new = out.ended.is_none();
        out.ended.get_or_insert(now);
        let run = out.run.clone();
        let is_open = self.meta.as_ref().is_some_and(|meta| {
            let end = out.run.end.min(meta.layout.blocks().unwrap_or(0));
            meta.ranges && !meta.single && out.read_to < end
        });
        if !is_open || is_full {
            self.out.remove(&id);
        }
        if is_new {
            self.cut_at(&run);
        }
        is_new
    }

    /// Drops finished leases whose blocks have not spread in time, even if the holder still reports.
    pub(super) fn end_spreading(&mut self, now: Now) {
        let lasts = |at: Now| now.saturating_since(at) < SPREAD_TIMEOUT;
        self.out.retain(|_, out| out.ended.is_none_or(lasts));
    }

    pub(super) fn held_by(&self, peer: &PeerId) -> usize {
        let out = self.out.values();
        out.filter(|out| out.holder == *peer && out.ended.is_none())
            .count()
    }
}

pub(super) fn lease_start(lease: &Lease) -> u32 {
    match &lease.extent {
        Extent::Blocks { run, .. } => run.start,
        Extent::Probe | Extent::Validate { .. } => 0,
    }
}
