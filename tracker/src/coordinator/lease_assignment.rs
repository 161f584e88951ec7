//! Who is given a lease on the source, and when.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::failures::Failing;
use super::leases::{Out, lease_start};
use super::registrants::Registrant;
use super::table::{Role, Table};
use crate::blocks::BlockSet;
use crate::context::Context;
use crate::message::{Extent, Lease, LeaseEnd, LeaseReport, Outcome};

/// Below this many readers each gets its next lease shortly before the one that it reads ends, so that it does not wait
/// for the source's next answer. In a crowd others read meanwhile.
const FEW_READERS: usize = 8;
/// The probe's reader gets its next lease after this long, even if the first piece takes longer: the source judges
/// credentials when a request begins, and these are fresh. A crowd has registered by then.
const PROBE_HEAD_START: Duration = Duration::from_secs(1);

/// How long the search for somebody to read is not repeated after it found nobody, where parts alone are wanted. Who
/// registers is served at once all the same.
const FUTILE_PAUSE: Duration = Duration::from_millis(100);

/// How hard a task may press its source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SourceRules {
    /// Readers of one task at once.
    pub(crate) readers: usize,
}

impl Table {
    /// The lease that `to` should have next, if any.
    pub(super) fn next_lease(
        &mut self,
        cx: &mut Context<'_>,
        rules: SourceRules,
        to: PeerId,
    ) -> Option<Lease> {
        let known = self.registrants.get(&to)?;
        if self.role != Role::Active || !known.may_read() {
            return None;
        }
        let leases = &self.leases;
        if leases.not_before.is_some_and(|at| cx.now < at) || leases.readers() >= rules.readers {
            return None;
        }
        if !self.has_use_for_more(cx.now, &to) {
            return None;
        }
        let is_idle = leases.held_by(&to) == 0;
        let extent = match &leases.meta {
            Some(meta) if is_idle && self.must_validate(cx.now, known) => {
                Extent::Validate { meta: meta.clone() }
            }
            _ if !self.is_reader(&to) => return None,
            None if leases.readers() == 0 || is_idle && leases.probe_is_silent(cx.now) => {
                Extent::Probe
            }
            None => return None,
            Some(meta) => {
                if !self.may_read_on(cx.now, &to, meta.layout.blocks_per_piece()) {
                    return None;
                }
                if !meta.ranges && leases.readers() > 0 {
                    return None;
                }
                Extent::Blocks {
                    meta: meta.clone(),
                    run: self.next_run(cx.now, rules, meta, &to)?,
                }
            }
        };
        let lease = Lease {
            id: cx.rng.next() | 1,
            extent,
        };
        self.leases
            .enter_lease(cx.now, to, lease.clone(), lease_start(&lease));
        self.changed(cx.now);
        Some(lease)
    }

    /// Whether a registrant reads nothing, or one of a few readers is about to end what it reads.
    fn has_use_for_more(&self, now: Now, peer: &PeerId) -> bool {
        let out = self.leases.out.values();
        let mut held = out.filter(|out| out.holder == *peer && out.ended.is_none());
        let (Some(first), None) = (held.next(), held.next()) else {
            return self.leases.held_by(peer) == 0;
        };
        let Some(meta) = self.leases.meta.as_ref().filter(|_| !first.is_validation()) else {
            return false;
        };
        let known = self.registrants.get(peer);
        let outside = known.map(|known| known.outside(meta)).unwrap_or_default();
        // Of the probe's piece a reader that wants none of it reads the head alone.
        let left = outside.first_absent(first.reached()).0;
        let rest = first.run.end.saturating_sub(left);
        let ends_soon = rest <= meta.layout.blocks_per_piece() / 2;
        let is_late = first.is_probe && now.saturating_since(first.granted) >= PROBE_HEAD_START;
        let readers = self.registrants.values().filter(|known| known.may_read());
        (ends_soon || is_late) && readers.take(FEW_READERS).count() < FEW_READERS
    }

    /// Whether a reader's fresh blocks have left it, so that it should read more.
    ///
    /// A reader that cannot spread what it has would only pile up blocks that others wait for. If that holds for
    /// all of them, the source is better read by somebody than by nobody. A weak one reads no more while others
    /// can and somebody's reads bring blocks: a piece of four MiB may take it longer than them the file.
    fn may_read_on(&self, now: Now, reader: &PeerId, extent_blocks: u32) -> bool {
        let is_weak = self
            .registrants
            .get(reader)
            .is_some_and(Registrant::is_weak);
        if is_weak && self.leases.gets_on(now) {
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
                && !known.fails
                && self.has_use_for_more(now, peer)
        };
        self.registrants.get(reader).is_some_and(spread)
            || !self
                .registrants
                .iter()
                .any(|(peer, known)| better(peer, known))
    }

    /// Whether the version must be shown to be current before it is served to somebody with this patience.
    fn must_validate(&self, now: Now, known: &Registrant) -> bool {
        self.leases.wants_validation(now)
            && !self.leases.has_unread_for(known)
            && self.leases.meta.as_ref().is_some_and(|meta| !meta.single)
            && !known.knows_current
            && !self.leases.is_fresh(now, known.max_age)
    }

    /// Gives leases to registrants chosen by chance, as long as there is something to read.
    pub(super) fn grant_others(&mut self, cx: &mut Context<'_>, rules: SourceRules) {
        let now = cx.now;
        let has_work = |table: &Self| table.leases.has_work() || table.leases.has_shareable(now);
        if self.role != Role::Active || self.leases.readers() >= rules.readers || !has_work(self) {
            return;
        }
        // Where parts alone are wanted the rest stays unread for ever, and each look at all who wait costs as much as
        // they want parts.
        let wants_all = self
            .registrants
            .values()
            .any(|known| known.wants && known.wants_all());
        if !wants_all && self.futile_until.is_some_and(|at| cx.now < at) {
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
            .map(|(peer, _)| (self.leases.held_by(peer), cx.rng.next(), *peer))
            .collect();
        self.futile_until = eligible.is_empty().then(|| cx.now + FUTILE_PAUSE);
        eligible.sort_unstable();
        for (_, _, peer) in eligible {
            if self.leases.readers() >= rules.readers || !has_work(self) {
                break;
            }
            if let Some(lease) = self.next_lease(cx, rules, peer) {
                self.welcome(cx, peer, 0, Some(lease), &[]);
            }
        }
    }

    /// A reader tells how far it is.
    pub(super) fn report(
        &mut self,
        cx: &mut Context<'_>,
        rules: SourceRules,
        from: PeerId,
        report: LeaseReport,
    ) {
        self.last_used = cx.now;
        if let Role::HandedOver { to, .. } = self.role {
            // Who missed the word of it would be at rest here while its lease is given to somebody else there.
            self.tell(cx, from, 0, Outcome::Redirect { coordinator: to });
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
                // Before it grants it may not have heard of all leases yet.
                let outcome = if self.role == Role::Active {
                    Outcome::LeaseGone {
                        lease: report.lease,
                    }
                } else {
                    Outcome::Report
                };
                self.tell(cx, from, 0, outcome);
            }
            return;
        }
        let first_meta = self.learn(cx, &report);
        self.note_failing(&from, &report);
        // Where one answer is the whole version, nothing stays of one that breaks off.
        let is_kept = self.leases.meta.as_ref().is_none_or(|meta| !meta.single);
        if let Some(out) = self.leases.out.get_mut(&report.lease) {
            out.reported = cx.now;
            out.hearsay = false;
            if out.bytes == 0 && report.bytes > 0 {
                (out.began, out.bytes_at_begin) = (cx.now, report.bytes);
            }
            if report.bytes > out.bytes || report.read_to > out.read_to {
                out.bytes = report.bytes.max(out.bytes);
                out.flowed = cx.now;
                if is_kept {
                    self.leases.failing.note_bytes();
                }
            }
            if report.read_to > out.read_to {
                self.leases.brought = Some(cx.now);
                if is_kept {
                    self.leases.failing = Failing::default();
                }
                if self.census_until.is_some() {
                    self.leases.fresh.insert_run(out.read_to..report.read_to);
                }
                out.read_to = report.read_to;
            }
        }
        self.leases.note_rate(cx.now, report.lease);
        let mut ends = report.end.is_some();
        match report.end {
            None => {}
            Some(LeaseEnd::Done) if first_meta => {
                // A probe that was answered by a validation: nothing was read that could have to spread.
                self.lease_done(cx, report.lease);
                self.leases.out.remove(&report.lease);
            }
            Some(LeaseEnd::Done) => {
                // It has the blocks that somebody else waits for, and would be given them again at once: it gets none until it
                // registers again.
                let is_needless = report.bytes == 0 && self.leases.is_shared(report.lease);
                ends = self.lease_done(cx, report.lease);
                if is_needless && let Some(known) = self.registrants.get_mut(&from) {
                    known.can_read = false;
                }
            }
            Some(LeaseEnd::Returned) => {
                let before = self.leases.unread.len();
                let returned = self.leases.revoke(report.lease);
                let has_read = returned.is_some_and(|out| out.reached() > out.run.start);
                // It came to blocks that others have read, or else it would return the next lease too: then it gets none
                // until it registers again.
                let may_go_on = has_read && self.leases.unread.len() == before;
                if !may_go_on && let Some(known) = self.registrants.get_mut(&from) {
                    known.can_read = false;
                }
            }
            Some(LeaseEnd::Failed(failure)) => self.lease_failed(cx, from, report.lease, &failure),
        }
        self.changed(cx.now);
        ends |= self.end_overtaken(cx, report.lease).contains(&from);
        if ends || first_meta {
            let lease = self.next_lease(cx, rules, from);
            self.welcome(cx, from, 0, lease, &[]);
        } else {
            self.acknowledge(cx, from);
        }
        if first_meta {
            self.end_other_probes(cx, report.lease);
            self.welcome_waiting(cx, rules, from);
        }
        self.grant_others(cx, rules);
    }

    /// Notes whether the source fails a reader: others are not left out for one who cannot read either.
    fn note_failing(&mut self, from: &PeerId, report: &LeaseReport) {
        let known = self.registrants.get_mut(from);
        let (Some(known), Some(out)) = (known, self.leases.out.get(&report.lease)) else {
            return;
        };
        known.fails &= report.read_to <= out.read_to;
        known.fails |= matches!(report.end, Some(LeaseEnd::Failed(_)));
    }

    /// Takes up what a probe learnt. Whether it is news for those who wait.
    fn learn(&mut self, cx: &mut Context<'_>, report: &LeaseReport) -> bool {
        let Some(meta) = &report.meta else {
            return false;
        };
        if let Some(known) = &mut self.leases.meta {
            if known.version == meta.version && known.layout.length().is_none() {
                known.layout = meta.layout;
            }
            return false;
        }
        let probed = |out: &&mut Out| !out.is_validation();
        let Some(out) = self.leases.out.get_mut(&report.lease).filter(probed) else {
            // What a validation names is what this coordinator knew, and forgot for a reason.
            return false;
        };
        let end = if meta.single || !meta.ranges {
            meta.layout.blocks().unwrap_or(u32::MAX)
        } else {
            meta.layout.blocks_of(crate::ids::PieceIndex(0)).end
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
        self.leases.validated = Some(cx.now);
        self.leases.failed = None;
        self.leases.meta = Some(meta.clone());
        true
    }

    /// The source answered one of several who asked for the first piece: the others need not wait any more.
    fn end_other_probes(&mut self, cx: &mut Context<'_>, answered: u64) {
        let others = self.leases.out.extract_if(.., |id, out| {
            *id != answered && out.ended.is_none() && out.lease.extent == Extent::Probe
        });
        for (lease, out) in others.collect::<Vec<_>>() {
            self.tell(cx, out.holder, 0, Outcome::LeaseGone { lease });
        }
    }

    /// Tells everybody who waits for the version, with leases where due: in order of chance, not of arrival.
    fn welcome_waiting(&mut self, cx: &mut Context<'_>, rules: SourceRules, except: PeerId) {
        let mut waiting: Vec<(u64, PeerId)> = self
            .registrants
            .wanting()
            .into_iter()
            .filter(|peer| *peer != except)
            .map(|peer| (cx.rng.next(), peer))
            .collect();
        waiting.sort_unstable();
        for (_, peer) in waiting {
            let lease = self.next_lease(cx, rules, peer);
            self.welcome(cx, peer, 0, lease, &[]);
        }
    }

    /// All of a lease is read. Whether that is news.
    fn lease_done(&mut self, cx: &mut Context<'_>, id: u64) -> bool {
        let validation = self
            .leases
            .out
            .get(&id)
            .and_then(|out| out.is_validation().then_some(out.holder));
        let is_news = self.leases.end(cx.now, id);
        if is_news {
            if validation.is_some() {
                self.leases.validated = Some(cx.now);
            }
            self.leases.failing = Failing::default();
            self.leases.failed = None;
        }
        if let Some(holder) = validation {
            self.end_validations(cx);
            self.release_validated(cx, Some(&holder));
        }
        is_news
    }

    /// Whoever still asks whether the version is current need not.
    pub(super) fn end_validations(&mut self, cx: &mut Context<'_>) {
        for (lease, holder) in self.leases.end_validations() {
            self.tell(cx, holder, 0, Outcome::LeaseGone { lease });
        }
    }

    /// The version is current: those who waited for that word get it.
    pub(super) fn release_validated(&mut self, cx: &mut Context<'_>, except: Option<&PeerId>) {
        let mut waiting = self.registrants.wanting();
        waiting.retain(|peer| Some(peer) != except);
        for peer in waiting {
            self.welcome(cx, peer, 0, None, &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TaskId;
    use crate::message::NEVER_SPREADS;

    #[test]
    fn a_weak_host_reads_no_more_while_somebody_else_gets_on() {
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
        table.leases.brought = Some(now);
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
    }
}
