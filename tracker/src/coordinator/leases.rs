//! What a table knows of its source: the version, what is unread, and who reads what.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::failures::Failing;
use super::registrants::Registrant;
use crate::blocks::BlockSet;
use crate::message::{Extent, Lease, ReadDetail};
use crate::meta::{Meta, SourceFailure, is_fresh};

/// Without a report for this long, the unread rest of a lease goes to somebody else. Readers report every 250 ms.
pub(super) const LEASE_PATIENCE: Duration = Duration::from_secs(1);
/// Blocks that do not leave their reader for so long are not waited for: others will say that they miss them.
const SPREAD_PATIENCE: Duration = Duration::from_secs(3);
/// Reads that are over and not spread which are waited for: of one holder, and of all.
const MAX_SPREADING_EACH: usize = 4;
const MAX_SPREADING: usize = 32;
/// Leases that others told of, beyond which no more are noted.
pub(super) const MAX_TOLD: usize = 64;
/// Whoever could read better is waited for only while leases bring a block this often.
const GETS_ON: Duration = Duration::from_secs(2);
/// Without a byte from the source for this long, another host is asked for the same blocks as well.
const SILENT_SOURCE: Duration = Duration::from_secs(10);
/// For this long a failure also answers those who come after it: they asked at the same moment.
const FAILURE_TTL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(super) struct Out {
    pub(super) holder: PeerId,
    pub(super) lease: Lease,
    /// Blocks to read; of a probe or a stream not known before its head is.
    pub(super) run: Range<u32>,
    /// Every block below this one has been read and has left its reader.
    pub(super) read_to: u32,
    /// Every block below this one has been read.
    pub(super) done_to: u32,
    /// Bytes that the source sent for it, as its reader counts them.
    pub(super) bytes: u64,
    /// When its reader first told of some, or else when the lease was granted. A lease may be granted before its reader
    /// has use for it.
    pub(super) began: Now,
    /// What the source had sent by then: the rate of a read is that of the bytes after these.
    pub(super) bytes_at_begin: u64,
    /// When the source last sent some, or else when the lease was granted.
    pub(super) flowed: Now,
    /// Whether it began without knowing the version.
    pub(super) is_probe: bool,
    /// Whether its run was cut behind its reader's back: somebody else has read what follows.
    pub(super) is_cut: bool,
    pub(super) granted: Now,
    pub(super) reported: Now,
    /// Since when all of it is read, and only has to leave its reader.
    pub(super) ended: Option<Now>,
    /// Whether another coordinator granted it, and its holder has not spoken of it here: it may be over.
    pub(super) hearsay: bool,
}

impl Out {
    pub(super) const fn is_validation(&self) -> bool {
        matches!(self.lease.extent, Extent::Validate { .. })
    }

    /// The block that its reader is at.
    pub(super) fn reached(&self) -> u32 {
        self.done_to.max(self.read_to).max(self.run.start)
    }

    /// Whether the source has sent nothing for it for a while.
    pub(super) fn is_silent(&self, now: Now) -> bool {
        now.saturating_since(self.flowed) >= SILENT_SOURCE
    }
}

/// What a table knows of its source.
#[derive(Debug)]
pub(super) struct Leases {
    pub(super) meta: Option<Meta>,
    pub(super) unread: BlockSet,
    pub(super) out: BTreeMap<u64, Out>,
    pub(super) refused: BTreeSet<PeerId>,
    /// When the source last confirmed the version.
    pub(super) validated: Option<Now>,
    /// How long it lets the version be used from then on, if it said so.
    pub(super) fresh_for: Option<Duration>,
    pub(super) not_before: Option<Now>,
    pub(super) failing: Failing,
    /// The last failure that ended a wait, and when it was told to all, if it was.
    pub(super) failed: Option<(SourceFailure, Option<Now>)>,
    pub(super) versions: u32,
    /// What was read while registrants were asked what they hold.
    pub(super) fresh: BlockSet,
    /// When a read last brought a block.
    pub(super) brought: Option<Now>,
    /// How long the fastest read took for a fixed number of bytes: see `slow_readers`.
    pub(super) fastest: Option<Duration>,
}

impl Leases {
    pub(super) fn new() -> Self {
        Self {
            meta: None,
            unread: BlockSet::new(),
            out: BTreeMap::new(),
            refused: BTreeSet::new(),
            validated: None,
            fresh_for: None,
            not_before: None,
            failing: Failing::default(),
            failed: None,
            versions: 0,
            fresh: BlockSet::new(),
            brought: None,
            fastest: None,
        }
    }

    /// What its sets of blocks take.
    pub(super) const fn bytes(&self) -> usize {
        self.unread.bytes() + self.fresh.bytes()
    }

    pub(super) fn enter_lease(&mut self, now: Now, holder: PeerId, lease: Lease, read_to: u32) {
        let run = match &lease.extent {
            Extent::Probe | Extent::Validate { .. } => 0..0,
            Extent::Blocks { run, .. } => run.clone(),
        };
        self.unread.remove_run(run.clone());
        let is_probe = lease.extent == Extent::Probe;
        self.out.insert(
            lease.id,
            Out {
                holder,
                lease,
                run,
                read_to,
                done_to: read_to,
                bytes: 0,
                began: now,
                bytes_at_begin: 0,
                flowed: now,
                is_probe,
                is_cut: false,
                granted: now,
                reported: now,
                ended: None,
                hearsay: false,
            },
        );
    }

    /// A holder brings its version to a table that knows none.
    pub(super) fn adopt_meta(&mut self, now: Now, meta: Meta, validated_ms: u64) {
        self.unread = if meta.single {
            BlockSet::new()
        } else {
            BlockSet::all(meta.layout.blocks().unwrap_or(0))
        };
        self.validated = before(now, validated_ms);
        self.fresh_for = None;
        self.meta = Some(meta);
    }

    /// A registrant reads under a lease that another coordinator gave.
    pub(super) fn note_lease(&mut self, now: Now, holder: PeerId, lease: Lease) {
        if let Some(out) = self.out.get_mut(&lease.id) {
            let was_heard = std::mem::replace(&mut out.hearsay, false);
            out.reported = now;
            if let Extent::Blocks { run, .. } = &lease.extent {
                out.read_to = out.read_to.max(run.start);
                // Of its own leases this coordinator knows better what was given to others since.
                if was_heard || out.run.is_empty() {
                    out.run.end = out.run.end.max(run.end);
                }
            }
            let run = out.run.clone();
            self.unread.remove_run(run);
        } else if self.out.len() < MAX_TOLD {
            let start = match &lease.extent {
                Extent::Blocks { run, .. } => run.start,
                Extent::Probe | Extent::Validate { .. } => 0,
            };
            self.enter_lease(now, holder, lease, start);
        }
    }

    /// Notes what a reader says beside its reports.
    pub(super) fn note_detail(&mut self, now: Now, from: &PeerId, detail: &ReadDetail) {
        let out = self.out.get_mut(&detail.lease);
        let Some(out) = out.filter(|out| out.holder == *from) else {
            return;
        };
        out.done_to = out.done_to.max(detail.done_to);
        if let Some(millis) = detail.fresh_for_ms {
            self.validated = Some(now);
            self.fresh_for = Some(Duration::from_millis(millis));
        }
    }

    /// Whether the source has confirmed the version recently enough for a caller who accepts this age, and lets it be used
    /// for so long.
    pub(super) fn is_fresh(&self, now: Now, max_age: Duration) -> bool {
        is_fresh(now, self.validated, self.fresh_for, max_age)
    }

    pub(super) fn touch_all(&mut self, now: Now) {
        for out in self.out.values_mut() {
            out.reported = now;
        }
    }

    /// The version as far as registrants may rely on it: nothing while it must be validated first.
    pub(super) fn current_meta(&self) -> Option<Meta> {
        self.meta.clone().filter(|_| !self.is_validating())
    }

    /// Takes back every lease of a node. Whether it had one.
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

    /// Takes a lease back; what it has not read is unread again.
    pub(super) fn revoke(&mut self, id: u64) -> Option<Out> {
        let out = self.out.remove(&id)?;
        let Some(meta) = &self.meta else {
            return Some(out);
        };
        if meta.single && !out.is_validation() {
            // Nobody can go on where this reader stopped: the next read is another version.
            self.forget_version();
            return Some(out);
        }
        self.give_back(out.read_to.max(out.run.start)..out.run.end);
        Some(out)
    }

    pub(super) fn forget_version(&mut self) {
        self.meta = None;
        self.unread = BlockSet::new();
        self.validated = None;
        self.fresh_for = None;
        self.brought = None;
        self.fastest = None;
        self.out.retain(|_, out| out.ended.is_none());
    }

    /// Whether something that a registrant wants is unread.
    pub(super) fn has_unread_for(&self, known: &Registrant) -> bool {
        let meta = self.meta.as_ref();
        meta.is_none_or(|meta| self.unread.has_beyond(&known.outside(meta)))
    }

    /// What no lease covers and nobody in `held` has is unread.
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
                let silent = out.reported + LEASE_PATIENCE;
                let ended = out.ended.map(|at| at + SPREAD_PATIENCE);
                ended.map_or(silent, |ended| ended.min(silent))
            })
            .min();
        let paused = self.not_before.filter(|_| self.has_work());
        [silent, paused, self.validation_ends()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn has_work(&self) -> bool {
        self.meta.is_none() || !self.unread.is_empty()
    }

    /// Whether reads have brought blocks of late.
    pub(super) fn gets_on(&self, now: Now) -> bool {
        self.brought
            .is_some_and(|at| now.saturating_since(at) < GETS_ON)
    }

    /// Reads under way.
    pub(super) fn readers(&self) -> usize {
        let out = self.out.values();
        out.filter(|out| out.ended.is_none()).count()
    }

    /// A read is over. Whether that is news: until its blocks have left the reader, it says so again and again.
    pub(super) fn end(&mut self, now: Now, id: u64) -> bool {
        let Some(holder) = self.out.get(&id).map(|out| out.holder) else {
            return false;
        };
        let others = self.out.iter().filter(|(other, _)| **other != id);
        let spreading = others.filter(|(_, out)| out.ended.is_some());
        let (all, its_own) = spreading.fold((0, 0), |(all, its_own), (_, out)| {
            (all + 1, its_own + usize::from(out.holder == holder))
        });
        let is_full = all >= MAX_SPREADING || its_own >= MAX_SPREADING_EACH;
        let Some(out) = self.out.get_mut(&id) else {
            return false;
        };
        let is_news = out.ended.is_none();
        out.ended.get_or_insert(now);
        let run = out.run.clone();
        let is_open = self.meta.as_ref().is_some_and(|meta| {
            let end = out.run.end.min(meta.layout.blocks().unwrap_or(0));
            meta.ranges && !meta.single && out.read_to < end
        });
        if !is_open || is_full {
            self.out.remove(&id);
        }
        if is_news {
            self.cut_at(&run);
        }
        is_news
    }

    /// What has not spread by now is waited for no more, whatever its holder says.
    pub(super) fn end_spreading(&mut self, now: Now) {
        let lasts = |at: Now| now.saturating_since(at) < SPREAD_PATIENCE;
        self.out.retain(|_, out| out.ended.is_none_or(lasts));
    }

    pub(super) fn held_by(&self, peer: &PeerId) -> usize {
        let out = self.out.values();
        out.filter(|out| out.holder == *peer && out.ended.is_none())
            .count()
    }
}

/// The moment that was so long ago.
pub(super) fn before(now: Now, age_ms: u64) -> Option<Now> {
    now.as_micros()
        .checked_sub(age_ms.checked_mul(1000)?)
        .map(Now::from_micros)
}

pub(super) fn lease_start(lease: &Lease) -> u32 {
    match &lease.extent {
        Extent::Blocks { run, .. } => run.start,
        Extent::Probe | Extent::Validate { .. } => 0,
    }
}
