//! Handles failed and unresponsive readers: retries, backoff, and giving up on a task.
//!
//! # A slow source
//!
//! A read resumes at the next byte after a disconnect. After ten seconds of silence, plus the time that the probe
//! waited, a second host reads the same blocks, and after 90 s more a third. The first to receive data continues. A
//! task fails after five minutes without a byte, or five failures with no new byte between them. Five retries take
//! only 3.75 s, so a source that has served the file gets 15 s.
//!
//! A node that finds no way to the source marks its failure as a *gap*, by the end of its text. A node whose callers
//! have got a block within the last five minutes ignores the coordinator's word of such a failure, and registers again.
//! If a body stalls for 15 s, its reader also asks for the rest on another connection, and keeps whichever goes on
//! first.
//!
//! # A changed source
//!
//! Each later read sends `If-Match` or `If-Unmodified-Since`, and checks the response's validator. Another one ends the
//! lease as `Changed`; the next reader probes, and sessions restart. The task fails after `MAX_VERSIONS` changes in a
//! row before the wanted blocks were read. A reader that never received the version, and gets another with every
//! response, reports `Final`, and the version stays. If the proxy thus loses the version of a whole file that it has
//! begun to send, it reads the file again in one response. It goes on only if the date, the length and the bytes
//! already sent are the same.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::{LEASE_TIMEOUT, OpenLease, SPREAD_TIMEOUT, SourceLimits};
use super::source_failure_streak::FailureStreak;
use super::table::{MAX_REGISTRANTS, Role, Table};
use crate::context::Context;
use crate::file::meta::SourceFailure;
use crate::peers::failure_detector::CHECK_TIME;
use crate::protocol::message::Outcome;
use crate::source_retries::{MAX_FAILURES, MAX_RETRY_AFTER, MIN_RETRY_TIME};

/// A table gives up after this many version changes in which the wanted blocks were never all read.
const MAX_VERSIONS: u32 = 4;

impl Table {
    pub(super) fn lease_failed(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        id: u64,
        failure: &SourceFailure,
    ) {
        let revoked = self.leases.revoke(id);
        let validating = revoked.as_ref().is_some_and(OpenLease::is_validation);
        let has_begun = !validating && self.leases.meta.is_some();
        let last_data_at = revoked.map_or(cx.now, |out| out.last_data_at);
        match failure {
            // A reader whose token has expired registers again, and ignores failures until it has the answer. So the
            // table keeps the refusal until the reader reports that no peer helps it.
            SourceFailure::Refused { status: 401 } if has_begun => {
                self.stop_leasing_to(from, failure);
            }
            SourceFailure::Refused { .. } => self.exclude_reader(cx, from, failure),
            SourceFailure::Final { .. } => {
                // The cause may be specific to this host: its trust store, its proxy or its caller's signature.
                self.leases.failing.finals += 1;
                if validating || self.leases.failing.finals >= MAX_FAILURES {
                    self.give_up(cx, failure);
                } else {
                    self.exclude_reader(cx, from, failure);
                }
            }
            SourceFailure::NotFound => self.give_up(cx, failure),
            SourceFailure::Changed => {
                self.leases.versions += 1;
                self.drop_version(cx);
                if self.leases.versions >= MAX_VERSIONS {
                    self.leases.versions = 0;
                    self.give_up(cx, &SourceFailure::Changed);
                }
            }
            SourceFailure::Busy { .. } | SourceFailure::Transient { .. } if validating => {
                self.begin_survey(cx);
            }
            SourceFailure::Busy { .. } if failure.is_over_quota() => {
                self.exclude_reader(cx, from, failure);
            }
            SourceFailure::Busy { retry_after_ms, .. } => {
                let wait = Duration::from_millis(*retry_after_ms);
                let wait = wait.max(self.leases.failing.backoff());
                self.backoff(cx, failure, last_data_at, wait, wait > MAX_RETRY_AFTER);
            }
            SourceFailure::Transient { .. } => {
                self.backoff(
                    cx,
                    failure,
                    last_data_at,
                    self.leases.failing.backoff(),
                    false,
                );
            }
        }
    }

    /// Stops leasing to `from`. Other nodes may still be able to read the source.
    fn exclude_reader(&mut self, cx: &mut Context<'_>, from: PeerId, failure: &SourceFailure) {
        self.stop_leasing_to(from, failure);
        self.fail_if_no_reader(cx);
    }

    fn stop_leasing_to(&mut self, from: PeerId, failure: &SourceFailure) {
        if self.leases.refused.len() < MAX_REGISTRANTS {
            self.leases.refused.insert(from);
        }
        if let Some(known) = self.registrants.get_mut(&from) {
            known.can_read = false;
        }
        // A definite refusal supersedes an earlier transient failure.
        let known = self.leases.failed.as_ref();
        if !known.is_some_and(|(known, _)| known.is_reader_specific()) {
            self.leases.failed = Some((failure.clone(), None));
        }
    }

    fn backoff(
        &mut self,
        cx: &mut Context<'_>,
        failure: &SourceFailure,
        last_data_at: Now,
        wait: Duration,
        too_long: bool,
    ) {
        // Concurrent readers report the same outage, so count it only once.
        if let Some(at) = self.leases.not_before.filter(|at| cx.now < *at) {
            let asked_for = matches!(failure, SourceFailure::Busy { .. });
            self.leases.not_before = Some(if asked_for { at.max(cx.now + wait) } else { at });
            if !too_long {
                return;
            }
        }
        // Data received by other readers also counts as progress.
        let out = self.leases.out.values().filter(|out| out.bytes > 0);
        let others = out
            .map(|out| out.last_data_at)
            .chain(self.leases.last_block_at);
        let last_data_at = others.fold(last_data_at, Now::max);
        self.leases.failing.add(cx.now, last_data_at);
        let timeout = match self.leases.meta {
            Some(_) => MIN_RETRY_TIME,
            None => Duration::ZERO,
        };
        if too_long || self.leases.failing.is_over(cx.now, timeout) {
            self.give_up(cx, failure);
        } else {
            self.leases.not_before = Some(cx.now + wait);
        }
    }

    /// Fails the task and notifies every registrant that still wants it.
    fn give_up(&mut self, cx: &mut Context<'_>, failure: &SourceFailure) {
        self.leases.failing = FailureStreak::default();
        self.leases.refused.clear();
        self.leases.not_before = None;
        self.leases.failed = Some((failure.clone(), Some(cx.now)));
        if matches!(failure, SourceFailure::NotFound) {
            self.leases.forget_version();
        }
        self.send_failure(cx, failure);
    }

    fn send_failure(&mut self, cx: &mut Context<'_>, failure: &SourceFailure) {
        self.send_failure_to(cx, failure, self.registrants.wanting());
    }

    fn send_failure_to(
        &mut self,
        cx: &mut Context<'_>,
        failure: &SourceFailure,
        peers: Vec<PeerId>,
    ) {
        for peer in peers {
            self.send_outcome(
                cx,
                peer,
                0,
                Outcome::Failed {
                    failure: failure.clone(),
                },
            );
            if let Some(known) = self.registrants.get_mut(&peer) {
                (known.wants, known.need) = (false, None);
            }
        }
    }

    /// Fails waiting registrants if they need unread blocks, no read is running and none of them can read.
    pub(super) fn fail_if_no_reader(&mut self, cx: &mut Context<'_>) {
        // A registrant whose part has been read only waits for peers. It does not read for others.
        let lacking: Vec<PeerId> = self
            .registrants
            .iter()
            .filter(|(_, known)| known.wants && self.leases.has_unread_for(known))
            .map(|(peer, _)| *peer)
            .collect();
        let reads = |peer| {
            self.registrants
                .get(peer)
                .is_some_and(|known| known.can_read)
        };
        if self.role != Role::Active
            || self.search.is_open()
            || lacking.is_empty()
            || lacking.iter().any(reads)
            || self.leases.readers() > 0
        {
            return;
        }
        let nobody = || {
            SourceFailure::Final {
            what: "no other host has the whole file, and none of the hosts that are downloading it can use the source"
                .to_owned(),
        }
        };
        let rests = |peer| self.registrants.get(peer).is_some_and(|it| it.is_resting);
        match self.leases.failure() {
            // The next registration of a resting registrant says whether it will read the source.
            None if lacking.iter().any(rests) => {}
            Some(failure) if failure.is_reader_specific() => {
                // The source refused only these callers. A later one may have other credentials.
                self.send_failure(cx, &failure);
                self.leases.failed = None;
                self.leases.failing = FailureStreak::default();
                self.leases.refused.clear();
            }
            Some(failure) => self.give_up(cx, &failure),
            // The source has not failed, so a later registrant may still read it.
            None => self.send_failure_to(cx, &nobody(), lacking),
        }
    }

    /// Revokes the leases of unresponsive readers, and resumes granting when the backoff ends.
    pub(super) fn expire_leases(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        self.leases.end_spreading(cx.now);
        let silent = self.silent_leases(cx);
        let any = !silent.is_empty();
        for (id, holder) in silent {
            let reported = self.leases.revoke(id).map_or(cx.now, |out| out.reported);
            self.send_outcome(cx, holder, 0, Outcome::LeaseGone { lease: id });
            // Until the holder responds, it gets no lease and is left out of peer lists. If it has just registered
            // without the lease, it is alive and its blocks count.
            let answered_after = reported + LEASE_TIMEOUT.saturating_sub(CHECK_TIME);
            let known = self.registrants.get_mut(&holder);
            if let Some(known) = known.filter(|known| known.reported_at < answered_after) {
                known.asked = Some(cx.now);
                self.send_outcome(cx, holder, 0, Outcome::Report);
            }
            self.changed(cx.now);
        }
        if any {
            self.keep_spread();
        }
        if self.leases.not_before.is_some_and(|at| cx.now >= at) {
            self.leases.not_before = None;
        }
        self.grant_others(cx, limits);
    }

    /// Returns the leases that have timed out, with their holders. A holder is asked to register first, because its
    /// last report may have been lost or have gone to another rank.
    fn silent_leases(&mut self, cx: &mut Context<'_>) -> Vec<(u64, PeerId)> {
        let (mut overdue, mut silent) = (Vec::new(), Vec::new());
        for (id, out) in &mut self.leases.out {
            if cx.now < out.report_due() {
                continue;
            }
            let multiplier = cx.multiplier_for(&out.holder);
            let due = out.reported + multiplier.timeout(LEASE_TIMEOUT.saturating_sub(CHECK_TIME));
            if out.asked.is_none() && cx.now < due {
                out.waits_until = Some(due.min(cx.now + LEASE_TIMEOUT));
                continue;
            }
            let asked = *out.asked.get_or_insert_with(|| {
                overdue.push(out.holder);
                cx.now
            });
            // A reader that has finished and is alive has its blocks, however late it reports.
            let is_alive = cx.detector.is_heard_since(&out.holder, asked);
            let ended = out.ended.filter(|_| is_alive);
            let until = ended.map_or(asked + CHECK_TIME, |at| at + SPREAD_TIMEOUT);
            out.waits_until = cx.keep_waiting(out.holder, out.reported, asked, until);
            if out.waits_until.is_none() {
                silent.push((*id, out.holder));
            }
        }
        for holder in overdue {
            self.send_outcome(cx, holder, 0, Outcome::Report);
        }
        silent
    }
}
