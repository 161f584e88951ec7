//! Decides which registrant gets a lease on the source, and when.
//!
//! A reader that finishes its lease gets another, unless its blocks have not spread and another reader is free.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::{OpenLease, SourceLimits, lease_start};
use super::registrants::Registrant;
use super::source_failure_streak::FailureStreak;
use super::table::{Role, Table};
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::protocol::message::{Extent, Lease, LeaseEnd, LeaseReport, Outcome};

/// With fewer readers than this, each gets its next lease shortly before the current one ends, to hide the source's
/// latency. With more, the other readers keep the source busy.
pub(super) const FEW_READERS: usize = 8;
/// The probe's reader gets its next lease after this long even if the first piece is incomplete, so that the request
/// starts while its credentials are still valid. Hosts that started together have registered by then, so leases
/// may also become longer than a piece.
pub(super) const PROBE_HEAD_START: Duration = Duration::from_secs(1);

/// Backoff after a search found no eligible reader, when only parts of the file are wanted. New registrations are still
/// served immediately.
const SEARCH_BACKOFF: Duration = Duration::from_millis(100);

impl Table {
    /// The lease that `to` should have next, if any.
    pub(super) fn next_lease(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        to: PeerId,
    ) -> Option<Lease> {
        if self.role != Role::Active {
            return None;
        }
        if self.awaits_validation(&to) {
            if let Some(extent) = self.validate_for(cx, &to) {
                return Some(self.grant(cx, to, extent));
            }
            if self.leases.meta.is_some() {
                return None;
            }
        }
        if !self.registrants.get(&to)?.may_read() {
            return None;
        }
        let leases = &self.leases;
        if leases.not_before.is_some_and(|at| cx.now < at) || leases.readers() >= limits.readers {
            return None;
        }
        if !self.needs_next_lease(cx.now, &to) {
            return None;
        }
        let is_idle = leases.held_by(&to) == 0;
        let extent = match &leases.meta {
            _ if !self.is_reader(&to) || self.search.is_open() => return None,
            None if leases.readers() == 0 || is_idle && leases.probe_is_silent(cx.now) => {
                Extent::Probe
            }
            None => return None,
            Some(meta) => {
                let piece_blocks = meta.layout.blocks_per_piece();
                if !self.may_read_on(cx.now, &to, piece_blocks) {
                    return None;
                }
                if !meta.ranges && leases.readers() > 0
                    || self.leaves_reading_to_other_zone(&to, piece_blocks)
                {
                    return None;
                }
                Extent::Blocks {
                    meta: meta.clone(),
                    run: self.next_run(cx.now, limits, meta, &to)?,
                }
            }
        };
        Some(self.grant(cx, to, extent))
    }

    fn grant(&mut self, cx: &mut Context<'_>, to: PeerId, extent: Extent) -> Lease {
        let lease = Lease {
            id: cx.rng.draw() | 1,
            extent,
        };
        self.leases
            .insert_lease(cx.now, to, lease.clone(), lease_start(&lease));
        if let Some(out) = self.leases.out.get_mut(&lease.id) {
            out.is_granted_here = true;
        }
        if let Some(known) = self.registrants.get_mut(&to) {
            known.relay.supplier = None;
        }
        self.changed(cx.now);
        lease
    }

    /// Whether `peer` holds no lease, or is one of few readers and about to finish its only lease.
    fn needs_next_lease(&self, now: Now, peer: &PeerId) -> bool {
        let out = self.leases.out.values();
        let mut held = out.filter(|out| out.holder == *peer && out.ended.is_none());
        let (Some(first), None) = (held.next(), held.next()) else {
            return self.leases.held_by(peer) == 0;
        };
        let Some(meta) = self.leases.meta.as_ref().filter(|_| !first.is_validation()) else {
            return false;
        };
        let known = self.registrants.get(peer);
        let outside = known.map_or_default(|known| known.outside(meta));
        // A reader that wants nothing from the probe's piece reads only the response head.
        let left = outside.first_absent(first.reached()).0;
        let rest = first.run.end.saturating_sub(left);
        let ends_soon = rest <= meta.layout.blocks_per_piece() / 2;
        let is_late = first.is_probe && now.saturating_since(first.granted) >= PROBE_HEAD_START;
        let readers = self.registrants.values().filter(|known| known.may_read());
        (ends_soon || is_late) && readers.take(FEW_READERS).count() < FEW_READERS
    }

    /// Whether `reader` has passed on enough of its blocks to get another lease.
    ///
    /// A reader that cannot upload its blocks would only accumulate data that others wait for. It still gets a lease if
    /// no better reader is available. A reader with a weak link gets none while stronger readers exist and reads make
    /// progress: one 4 MiB piece may take it longer than the whole file takes them.
    fn may_read_on(&self, now: Now, reader: &PeerId, extent_blocks: u32) -> bool {
        let is_weak = self
            .registrants
            .get(reader)
            .is_some_and(Registrant::is_weak);
        if is_weak && self.leases.is_progressing(now) {
            let stronger = |(peer, known): (&PeerId, &Registrant)| {
                known.may_read()
                    && known.wants_all()
                    && !known.is_weak()
                    && !known.fails
                    && self.is_reader(peer)
            };
            return !self.registrants.iter().any(stronger);
        }
        let spread = |known: &Registrant| known.unspread <= extent_blocks;
        let better = |peer: &PeerId, known: &Registrant| {
            peer != reader
                && known.may_read()
                && self.is_reader(peer)
                && spread(known)
                && !known.is_weak()
                && !known.fails
                && self.needs_next_lease(now, peer)
        };
        self.registrants.get(reader).is_some_and(spread)
            || !self
                .registrants
                .iter()
                .any(|(peer, known)| better(peer, known))
    }

    /// Whether a registrant whose callers wait can read the whole file.
    pub(super) fn has_foreground_reader(&self) -> bool {
        self.registrants.iter().any(|(peer, known)| {
            !known.is_background
                && known.may_read()
                && known.wants_all()
                && !known.is_weak()
                && !known.fails
                && self.is_reader(peer)
        })
    }

    /// Grants leases to randomly chosen registrants while there is something to read.
    pub(super) fn grant_others(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let now = cx.now;
        let has_work = |table: &Self| table.leases.has_work() || table.leases.has_shareable(now);
        if self.role != Role::Active || self.leases.readers() >= limits.readers || !has_work(self) {
            return;
        }
        // If only parts are wanted, the rest stays unread forever, and each search costs time proportional to the
        // number of parts.
        let wants_all = self
            .registrants
            .values()
            .any(|known| known.wants && known.wants_all());
        if !wants_all && self.search_backoff_until.is_some_and(|at| cx.now < at) {
            return;
        }
        let mut eligible: Vec<(usize, u64, PeerId)> = self
            .registrants
            .iter()
            .filter(|(peer, known)| {
                known.may_read()
                    && self.is_reader(peer)
                    && (known.wants_all()
                        || self.leases.has_unread_for(known)
                        || self.leases.unread.is_empty())
            })
            .map(|(peer, _)| (self.leases.held_by(peer), cx.rng.draw(), *peer))
            .collect();
        self.search_backoff_until = eligible.is_empty().then(|| cx.now + SEARCH_BACKOFF);
        eligible.sort_unstable();
        for (_, _, peer) in eligible {
            if self.leases.readers() >= limits.readers || !has_work(self) {
                break;
            }
            if let Some(lease) = self.next_lease(cx, limits, peer) {
                self.welcome(cx, peer, 0, Some(lease), &[]);
            }
        }
    }

    /// Handles a reader's progress report.
    pub(super) fn report(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        from: PeerId,
        report: LeaseReport,
    ) {
        self.last_used = cx.now;
        if let Role::HandedOver { to, .. } = self.role {
            // A reader that missed the handover would keep reporting here while the new coordinator reassigns its
            // lease.
            self.send_outcome(cx, from, 0, Outcome::Redirect { coordinator: to });
            return;
        }
        if let Some(known) = self.registrants.get_mut(&from) {
            known.heard = cx.now;
            known.unspread = report.unspread;
        }
        if self
            .leases
            .out
            .get(&report.lease)
            .is_none_or(|out| out.holder != from)
        {
            if report.end.is_none() {
                // A coordinator that is not active yet may not know all leases.
                let outcome = if self.role == Role::Active {
                    Outcome::LeaseGone {
                        lease: report.lease,
                    }
                } else {
                    Outcome::Report
                };
                self.send_outcome(cx, from, 0, outcome);
            }
            return;
        }
        let out = self.leases.out.get(&report.lease);
        let ends_validation = report.end.is_some() && out.is_some_and(OpenLease::is_validation);
        let first_meta = self.adopt_probe_meta(cx, &report);
        if first_meta || ends_validation && report.end == Some(LeaseEnd::Done) {
            self.leases.note_response(cx.now, report.lease);
        }
        let resumes = self.registrants.get(&from).is_some_and(|known| known.fails);
        self.note_outcome(&from, &report);
        self.note_progress(cx.now, &report, resumes);
        self.leases.note_rate(cx.now, report.lease);
        let mut ends = report.end.is_some();
        match report.end {
            None => {}
            Some(LeaseEnd::Done) if first_meta => {
                // The reader turned the probe into a validation, so there are no blocks to spread.
                self.lease_done(cx, report.lease);
                self.leases.out.remove(&report.lease);
            }
            Some(LeaseEnd::Done) => {
                // The reader already has the blocks that another reader waits for and would be leased them again
                // immediately. It gets no lease until it registers again.
                let is_needless = report.bytes == 0 && self.leases.is_shared(report.lease);
                ends = self.lease_done(cx, report.lease);
                if is_needless && let Some(known) = self.registrants.get_mut(&from) {
                    known.is_resting |= std::mem::take(&mut known.can_read);
                }
            }
            Some(LeaseEnd::Returned) => {
                let before = self.leases.unread.len();
                let returned = self.leases.revoke(report.lease);
                let has_read = returned.is_some_and(|out| out.reached() > out.run.start);
                // Unless the reader stopped at blocks that others have read, it would return the next lease too. In
                // that case it gets none until it registers again.
                let may_go_on = has_read && self.leases.unread.len() == before;
                if !may_go_on && let Some(known) = self.registrants.get_mut(&from) {
                    known.is_resting |= std::mem::take(&mut known.can_read);
                }
            }
            Some(LeaseEnd::Failed(failure)) => self.lease_failed(cx, from, report.lease, &failure),
        }
        self.changed(cx.now);
        ends |= self.end_overtaken(cx, report.lease).contains(&from);
        if ends || first_meta || self.awaits_validation(&from) {
            let lease = self.next_lease(cx, limits, from);
            self.welcome(cx, from, 0, lease, &[]);
        } else {
            self.acknowledge(cx, from);
        }
        if first_meta {
            self.end_other_probes(cx, report.lease);
            self.welcome_waiting(cx, limits, Some(from));
        } else if ends_validation {
            self.serve_withheld(cx, limits);
        }
        self.open_borders(cx);
        self.grant_others(cx, limits);
    }

    /// Records the bytes and blocks that a report adds to its lease. A reader `resumes` if its last read failed.
    fn note_progress(&mut self, now: Now, report: &LeaseReport, resumes: bool) {
        // An interrupted single-response version cannot be resumed, so its bytes do not count as progress.
        let is_kept = !self.leases.is_single();
        // Without ranges, every read begins at the first byte of the file.
        let has_ranges = self.leases.can_share();
        let Some(out) = self.leases.out.get_mut(&report.lease) else {
            return;
        };
        out.note_report(now);
        out.inherited = false;
        if out.bytes == 0 && report.bytes > 0 {
            out.begin_rating(now, report.bytes);
        }
        let has_blocks = report.read_to > out.read_to;
        if has_blocks {
            self.leases.last_block_at = Some(now);
            if is_kept {
                self.leases.failing = FailureStreak::default();
            }
            if self.census_until.is_some() {
                self.leases.fresh.insert_run(out.read_to..report.read_to);
            }
            out.read_to = report.read_to;
        }
        if report.bytes > out.bytes || has_blocks {
            out.bytes = report.bytes.max(out.bytes);
            out.last_data_at = now;
            if is_kept {
                let meta = self.leases.meta.as_ref().filter(|_| has_ranges);
                let block_bytes = meta.map_or(u64::MAX, |meta| meta.layout.block_bytes().into());
                let (bytes, resumes) = (report.bytes % block_bytes, resumes && has_ranges);
                self.leases.failing.note_bytes(out.read_to, bytes, resumes);
            }
        }
    }

    /// Records how a reader's requests end, so that a failing reader is not preferred over others.
    fn note_outcome(&mut self, from: &PeerId, report: &LeaseReport) {
        let known = self.registrants.get_mut(from);
        let (Some(known), Some(out)) = (known, self.leases.out.get(&report.lease)) else {
            return;
        };
        known.has_read |= report.end == Some(LeaseEnd::Done) && report.bytes > 0;
        known.fails &= report.read_to <= out.read_to;
        known.fails |= matches!(report.end, Some(LeaseEnd::Failed(_)));
    }

    /// Adopts the metadata in a probe's report. Returns whether the version has just become known.
    fn adopt_probe_meta(&mut self, cx: &mut Context<'_>, report: &LeaseReport) -> bool {
        let Some(meta) = &report.meta else {
            return false;
        };
        if let Some(known) = &mut self.leases.meta {
            if known.version == meta.version && known.layout.length().is_none() {
                known.layout = meta.layout;
            }
            return false;
        }
        let probed = |out: &&mut OpenLease| !out.is_validation();
        let Some(out) = self.leases.out.get_mut(&report.lease).filter(probed) else {
            // A validation only repeats a version that this coordinator has deliberately discarded.
            return false;
        };
        let end = if meta.single || !meta.ranges {
            meta.layout.blocks().unwrap_or(u32::MAX)
        } else {
            meta.layout.blocks_of(crate::file::ids::PieceIndex(0)).end
        };
        out.run = 0..end;
        out.lease.extent = Extent::Blocks {
            meta: meta.clone(),
            run: 0..end,
        };
        self.leases.unread = match meta.layout.blocks() {
            Some(blocks) if end < blocks => {
                let mut unread = BlockSet::new();
                unread.insert_run(end..blocks);
                unread
            }
            Some(_) | None => BlockSet::new(),
        };
        self.leases.failed = None;
        self.leases.meta = Some(meta.clone());
        self.leases.note_reply(cx.now, report.lease);
        true
    }

    /// Cancels the other probes once one of them has a response.
    fn end_other_probes(&mut self, cx: &mut Context<'_>, answered: u64) {
        let others = self.leases.out.extract_if(.., |id, out| {
            *id != answered && out.ended.is_none() && out.lease.extent == Extent::Probe
        });
        for (lease, out) in others.collect::<Vec<_>>() {
            self.send_outcome(cx, out.holder, 0, Outcome::LeaseGone { lease });
        }
    }

    /// Sends the version, and leases where due, to all waiting registrants in random order. In a fixed order, one host
    /// would read every task that many hosts want at once.
    pub(super) fn welcome_waiting(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        except: Option<PeerId>,
    ) {
        let mut waiting: Vec<(u64, PeerId)> = self
            .registrants
            .wanting()
            .into_iter()
            .filter(|peer| Some(*peer) != except)
            .map(|peer| (cx.rng.draw(), peer))
            .collect();
        waiting.sort_unstable();
        for (_, peer) in waiting {
            let lease = self.next_lease(cx, limits, peer);
            self.welcome(cx, peer, 0, lease, &[]);
        }
    }

    /// Handles a completed lease. Returns `false` for a repeated report.
    fn lease_done(&mut self, cx: &mut Context<'_>, id: u64) -> bool {
        let validates = |out: &OpenLease| matches!(&out.lease.extent, Extent::Validate { meta } if Some(meta.version) == self.leases.version());
        if self.leases.out.get(&id).is_some_and(validates) {
            self.validation_done(cx, id);
        }
        let is_new = self.leases.end(cx.now, id);
        if is_new {
            self.leases.failing = FailureStreak::default();
            self.leases.failed = None;
            let lacks = |known: &Registrant| known.wants && self.leases.has_unread_for(known);
            if self.leases.versions > 0
                && self.leases.readers() == 0
                && !self.registrants.values().any(lacks)
            {
                self.leases.versions = 0;
            }
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::ids::TaskId;
    use crate::protocol::message::NEVER_SPREADS;

    #[test]
    fn weak_hosts_get_no_lease_while_others_progress() {
        let now = Now::from_micros(0);
        let [weak, other] = [1, 2].map(|name| PeerId::from_bytes([name; 32]));
        let mut table = Table::new(TaskId::from_bytes([7; 32]), now);
        for peer in [weak, other] {
            let known = table.registrants.enter(now, peer);
            (known.wants, known.can_read) = (true, true);
        }
        let may_read = |table: &Table| [weak, other].map(|peer| table.may_read_on(now, &peer, 16));
        let say = |table: &mut Table, peer, change: fn(&mut Registrant)| {
            table
                .registrants
                .get_mut(&peer)
                .map(change)
                .expect("a registrant");
            may_read(table)
        };
        table.leases.last_block_at = Some(now);
        assert_eq!(
            may_read(&table),
            [true, true],
            "nobody has shown to be weak"
        );
        let barred = say(&mut table, weak, |known| known.unspread = NEVER_SPREADS);
        assert_eq!(barred, [false, true]);
        let fails = say(&mut table, other, |known| known.fails = true);
        assert_eq!(fails, [true, true], "the source fails the other");
        let both = say(&mut table, other, |known| {
            (known.fails, known.unspread) = (false, NEVER_SPREADS);
        });
        assert_eq!(both, [true, true], "both are weak");
        say(&mut table, other, |known| known.unspread = 100);
        let slow = say(&mut table, weak, |known| {
            known.unspread = 0;
            known.is_slow = true;
        });
        assert_eq!(slow, [false, true], "they must not wait for each other");
    }
}
