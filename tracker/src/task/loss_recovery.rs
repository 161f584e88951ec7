//! Recovery from lost neighbours, lost blocks and unreachable holders.
//!
//! # Reading without a lease
//!
//! `Welcome` counts the open leases, at least one while anything wanted is unread. If there are none, and every named
//! peer is unreachable, isolated or useless, a node reads by itself: after 5 to 8 s, 15 to 18 s across zones, or
//! `ALL_ISOLATED_AFTER` if it has isolated them all. If all are reachable but none has a missing block, it starts after
//! 20 to 40 s, because the first 0.1.0 can report a block that it never signed. Under overload, the judge of
//! [back-to-source reads](crate::back_to_source::budget) makes it wait longer.
//!
//! It reads one piece, then doubles up to `MAX_UNLEASED_PIECES`, until a peer helps. It obeys the source's pauses, up
//! to `MAX_BACKOFF`. For a single response it keeps waiting instead.
//!
//! A caller that may not read the source fails after `STRANDED_TIMEOUT` in which no lease is open and no neighbour
//! sends anything, of this file or another. Waiting for its own limit does not count. A job's copies are exempt,
//! because they yield.

use std::time::Duration;

use super::Task;
use super::version_authorization::MAX_RESTARTS;
use crate::back_to_source::budget::BackToSourceReason;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockIndex, PieceIndex};
use crate::file::meta::SourceFailure;
use crate::output::TaskFailure;
use crate::protocol::message::{Extent, Lease, PeerRef};
use crate::source_read::ReadPurpose;

/// How often a node checks for lost neighbours and blocks.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// A node reports missing blocks at one in this many checks, because all nodes miss the same blocks.
const ONE_IN: u64 = 4;
/// A node that has isolated all known holders reads without a lease after this long without a new block.
const ALL_ISOLATED_AFTER: Duration = Duration::from_secs(1);
/// A node that cannot reach the listed holders reads without a lease after this long. The coordinator detects dead
/// peers sooner.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// The same delay for holders in other zones. The coordinator replaces gateways sooner.
const CUT_OFF_FAR_AFTER: Duration = Duration::from_secs(15);
/// A node reads without a lease after one to two times this long in which no lease is open and no neighbour has a
/// missing block. Every host of a swarm may be waiting, so the jitter is large.
const UNOFFERED_AFTER_MS: u64 = 20_000;
/// A caller that may not read the source fails after this long in which no lease is open and no neighbour sends anything.
const STRANDED_TIMEOUT: Duration = Duration::from_mins(1);
/// The upper limit on the source's `Retry-After`.
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// Maximum jitter added to the cut-off delays, so that one of several cut-off nodes reads for all of them.
const CUT_OFF_JITTER_MS: u64 = 3000;
/// Maximum number of pieces per unleased read. The size doubles with each consecutive read, to approach the speed of a
/// direct download.
const MAX_UNLEASED_PIECES: u32 = 64;

impl Task {
    /// Asks the coordinator to replace lost neighbours, and reports blocks that seem lost.
    pub(super) fn look_for_losses(&mut self, cx: &mut Context<'_>) {
        let recent = self
            .losses
            .looked
            .is_some_and(|at| cx.now.saturating_since(at) < cx.multiplier().timeout(CHECK_PERIOD));
        if recent || !self.session.wants {
            return;
        }
        self.losses.looked = Some(cx.now);
        let holes = self.session.holes(cx.now);
        let stay = holes.iter().any(|block| self.losses.holes.contains(block));
        self.losses.holes = holes;
        // Neighbours that yield are quiet, so their blocks look lost.
        let own_progress = self.session.last_gain.max(self.session.last_payment());
        let is_held_back = self.session.last_progress(cx) > own_progress;
        self.losses.should_report = stay && !is_held_back && cx.rng.below(ONE_IN) == 0;
        let asks = self.session.needs_neighbours()
            || self.session.misses_strangers(cx)
            || self.losses.should_report;
        if asks && !self.registration.is_asking() {
            self.registration.register_now(cx.now);
        }
        self.fail_if_stranded(cx);
    }

    /// Fails the download if this node may not read the source and the holders send nothing, for example because they
    /// have run out of descriptors.
    ///
    /// Background downloads are exempt. Jobs have their own limits, and yield for as long as other callers wait.
    fn fail_if_stranded(&mut self, cx: &mut Context<'_>) {
        let session = &self.session;
        let needs_holders = self.wish.is_some_and(|wish| !wish.can_read)
            && session.hops == 0
            && session.readers == 0
            && !session.is_complete();
        if !needs_holders {
            self.losses.stranded = None;
            return;
        }
        // A neighbour that sends other files is only busy.
        let links = session.neighbours().filter_map(|peer| cx.links.get(&peer));
        let began = *self.losses.stranded.get_or_insert(cx.now);
        let since = links.map(|link| link.moved).fold(began, Ord::max);
        if cx.now.saturating_since(since.max(session.last_payment())) >= STRANDED_TIMEOUT {
            self.fail(cx, TaskFailure::NoSource);
        }
    }

    /// Resets the cut-off timers and the unleased read size, for example after receiving a block or a lease.
    pub(super) const fn reset_cut_off(&mut self) {
        self.losses.cut_off = None;
        self.losses.unoffered = None;
        self.losses.stranded = None;
        self.losses.alone = 0;
    }

    /// Clears the backoff after a successful unleased read.
    pub(super) const fn unleased_read_done(&mut self) {
        self.losses.not_before = None;
    }

    /// Backs off after a failed unleased read.
    pub(super) fn unleased_read_failed(&mut self, cx: &mut Context<'_>, failure: &SourceFailure) {
        let pause = if let SourceFailure::Busy { retry_after_ms, .. } = failure {
            Duration::from_millis(*retry_after_ms)
        } else {
            Duration::ZERO
        };
        self.losses.not_before = Some(cx.now + pause.clamp(CUT_OFF_AFTER, MAX_BACKOFF));
        self.restarts += u32::from(*failure == SourceFailure::Changed);
        if self.restarts > MAX_RESTARTS {
            self.fail(cx, TaskFailure::KeepsChanging);
        }
    }

    /// Reads without a lease if all holders listed by the coordinator are isolated, unreachable or offer nothing.
    ///
    /// The coordinator trusts the holders' reports and grants no lease. Without this fallback, a lying sole holder
    /// could block the nodes that caught it, and a node that all holders isolate, or that cannot reach them, would wait
    /// forever. So would all nodes for a block that its only holder reports but never signed.
    pub(super) fn read_without_lease(&mut self, cx: &mut Context<'_>, peers: &[PeerRef]) {
        let is_idle = cx.now.saturating_since(self.session.last_gain) >= ALL_ISOLATED_AFTER
            && self.losses.not_before.is_none_or(|at| cx.now >= at)
            && self.reads.keys().all(|lease| self.is_race(*lease))
            && cx.ready
            && self.may_read();
        let Some(meta) = self
            .session
            .meta
            .clone()
            .filter(|meta| is_idle && !peers.is_empty() && !meta.single)
        else {
            return;
        };
        let needless = self.needless_blocks();
        let first = needless.first_absent(0);
        let Some(blocks) = meta.layout.blocks().filter(|blocks| first.0 < *blocks) else {
            return;
        };
        self.watch_reach(cx, peers, &needless);
        let is_isolated = |named: &PeerRef| cx.is_isolated(&named.peer);
        let all_isolated = peers.iter().all(is_isolated);
        let timers = [self.losses.cut_off, self.losses.unoffered];
        if !all_isolated && timers.into_iter().flatten().all(|until| cx.now < until) {
            return;
        }
        let stall = BackToSourceReason::Stall {
            waited: cx.now.saturating_since(self.session.last_gain),
            patience: ALL_ISOLATED_AFTER,
        };
        // No wait brings blocks from isolated peers, and further reads belong to the same back-to-source decision as the first.
        if !all_isolated && self.losses.alone == 0 && !cx.allow_back_to_source(stall) {
            return;
        }
        self.losses.alone = (self.losses.alone * 2).clamp(1, MAX_UNLEASED_PIECES);
        let piece = meta.layout.piece_of(first);
        let last = PieceIndex(piece.0.saturating_add(self.losses.alone - 1));
        let due = if meta.ranges {
            meta.layout.blocks_of(last).end.min(blocks)
        } else {
            blocks
        };
        let held = (first.0..due).find(|index| needless.contains(BlockIndex(*index)));
        let run = first.0..held.filter(|_| meta.ranges).unwrap_or(due);
        let lease = Lease {
            id: cx.rng.draw() | 1,
            extent: Extent::Blocks { meta, run },
        };
        self.begin_read(cx, &lease, ReadPurpose::Unleased);
    }

    /// Starts or clears the cut-off timers. They run while the coordinator knows holders but no reachable peer has a
    /// missing block.
    fn watch_reach(&mut self, cx: &mut Context<'_>, peers: &[PeerRef], needless: &BlockSet) {
        let session = &self.session;
        // While a read is running or pending, it may still deliver the missing blocks.
        let is_starved = session.readers == 0 && !session.nearby(cx.now).has_beyond(needless);
        if !is_starved {
            self.losses.unoffered = None;
        } else if self.losses.unoffered.is_none() {
            let timeout = UNOFFERED_AFTER_MS + cx.rng.below(UNOFFERED_AFTER_MS);
            self.losses.unoffered = Some(cx.now + Duration::from_millis(timeout));
        }
        let out_of_reach =
            |named: &PeerRef| cx.is_isolated(&named.peer) || session.is_unreachable(&named.peer);
        let is_cut_off = is_starved
            && peers.iter().any(&out_of_reach)
            && peers
                .iter()
                .all(|named| out_of_reach(named) || session.knows(&named.peer));
        if !is_cut_off {
            self.losses.cut_off = None;
        } else if self.losses.cut_off.is_none() {
            let are_far = peers.iter().any(|named| cx.view.is_far(&named.peer));
            let timeout = if are_far {
                CUT_OFF_FAR_AFTER
            } else {
                CUT_OFF_AFTER
            };
            let longer = Duration::from_millis(cx.rng.below(CUT_OFF_JITTER_MS));
            self.losses.cut_off = Some(cx.now + timeout + longer);
        }
    }
}
