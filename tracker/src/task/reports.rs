//! Reports the progress of leased reads to the coordinator.

use std::time::Duration;

use dfnode_gossip::Now;

use super::Task;
use crate::context::Context;
use crate::peers::failure_detector::NoAnswerReason;
use crate::protocol::message::{LeaseEnd, LeaseReport, Message, ReadDetail, millis};
use crate::protocol::rate_limit::{DiskLimit, RateLimit};
use crate::source_read::{Read, ReadPurpose};

/// How long to wait for the response to a read's final report before registering again.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
/// The answer to any other report is overdue after this time. The next report has been sent by then.
const OVERDUE_AFTER: Duration = Duration::from_millis(400);

impl Task {
    /// Sets the rate limit, and registers again to report a change. A limit counts as reached until it changes.
    pub(crate) fn set_limit(&mut self, now: Now, rate: Option<u64>, is_reached: bool) {
        let old = self.session.limit;
        let bytes_per_sec = rate.unwrap_or(u64::MAX);
        let was_reached = |old: RateLimit| old.is_reached && old.bytes_per_sec == bytes_per_sec;
        let new = RateLimit {
            task: self.id,
            bytes_per_sec,
            is_reached: is_reached || old.is_some_and(was_reached),
        };
        if old.map_or_else(|| rate.is_some(), |old| old != new) {
            self.session.limit = Some(new);
            self.report_new_limit(now);
        }
    }

    /// Sets the disk's limit, if another host could go on with this file, and the disk needs over a second for it.
    pub(crate) fn set_disk_limit(&mut self, now: Now, limit: Option<DiskLimit>) {
        let resumable = self.session.meta.as_ref().filter(|it| it.is_resumable());
        let length = resumable.and_then(|meta| meta.layout.length());
        let limit = limit.filter(|it| length > Some(it.bytes_per_sec));
        let new = limit.unwrap_or(DiskLimit::LIFTED);
        if !new.is_like(self.disk_limit.unwrap_or(DiskLimit::LIFTED)) {
            self.disk_limit = Some(new);
            self.report_new_limit(now);
        }
    }

    fn report_new_limit(&mut self, now: Now) {
        // A new request would void the response to a pending one.
        if self.waits() && !self.registration.is_asking() {
            self.registration.register_now(now);
        }
    }

    /// The lower of the rate limit and the disk's.
    pub(crate) fn lowest_limit(&self) -> Option<RateLimit> {
        let of_disk = self.disk_limit.map(|it| RateLimit {
            task: self.id,
            bytes_per_sec: it.bytes_per_sec,
            is_reached: it.is_reached,
        });
        let both = self.session.limit.into_iter().chain(of_disk);
        both.min_by_key(|it| it.bytes_per_sec)
    }

    /// Sends a [`ReadDetail`] to the coordinator.
    pub(super) fn send_read_detail(
        &self,
        cx: &mut Context<'_>,
        lease: u64,
        fresh_for: Option<Duration>,
    ) {
        let read = self.reads.get(&lease);
        let read = read.filter(|read| read.purpose == ReadPurpose::Leased);
        if let (Some(read), Some(coordinator)) = (read, self.registration.coordinator()) {
            let detail = ReadDetail {
                task: self.id,
                lease,
                done_to: read.done_to,
                fresh_for_ms: fresh_for.map(millis),
            };
            cx.send(coordinator, Message::ReadDetail(detail));
        }
    }

    pub(super) fn report(&mut self, cx: &mut Context<'_>, lease: u64, end: Option<LeaseEnd>) {
        let unspread = self.session.unspread();
        let is_leased = |read: &&Read| read.purpose == ReadPurpose::Leased;
        let Some(read) = self.reads.get(&lease).filter(is_leased) else {
            return;
        };
        let read_to = match &end {
            None => self.spread_to(read),
            Some(LeaseEnd::Done) => self.begin_spreading(cx.now, lease),
            // This node still serves the blocks that it has read.
            Some(LeaseEnd::Failed(_) | LeaseEnd::Returned) => read.done_to,
        };
        let Some(read) = self.reads.get_mut(&lease) else {
            return;
        };
        read.schedule_report(cx.now, cx.multiplier());
        let is_long = read.run.end.saturating_sub(read.run.start) > read.blocks_per_piece();
        let is_further = is_long && end.is_none() && read.done_to > read_to;
        // The coordinator takes the metadata in a report as the source's reply.
        let is_unanswered = read.is_validation() && end != Some(LeaseEnd::Done);
        let meta = if read.meta_reported || is_unanswered {
            None
        } else {
            read.meta.clone()
        };
        let Some(coordinator) = self.registration.coordinator() else {
            return;
        };
        read.meta_reported |= meta.is_some();
        read.unanswered.get_or_insert(cx.now);
        let report = LeaseReport {
            task: self.id,
            lease,
            read_to,
            bytes: read.bytes,
            meta,
            unspread,
            end,
        };
        let ends = report.end.is_some();
        if is_further {
            self.send_read_detail(cx, lease, None);
        }
        cx.send(coordinator, Message::LeaseReport(report));
        if ends {
            let timeout = cx.multiplier_for(&coordinator).period(RESPONSE_TIMEOUT);
            self.registration.expect_answer(cx.now + timeout);
        }
    }

    pub(super) fn tick_reads(&mut self, cx: &mut Context<'_>) {
        self.tick_spreading(cx);
        let due: Vec<u64> = self
            .reads
            .iter()
            .filter(|(_, read)| read.report_at <= cx.now)
            .map(|(id, _)| *id)
            .collect();
        for lease in due {
            // No peer is asked for a read's next piece, so a dead connection would hold it up until its timeout.
            let is_passed =
                |read: &Read| read.stands_still(cx.now) && self.meets_another(cx.now, read);
            if self.reads.get(&lease).is_some_and(is_passed) {
                self.stop_read(cx, lease);
            } else {
                self.tick_read(cx, lease);
            }
        }
    }

    /// Reports on a read, unless the coordinator is still behind with earlier reports.
    fn tick_read(&mut self, cx: &mut Context<'_>, lease: u64) {
        let Some(read) = self.reads.get_mut(&lease) else {
            return;
        };
        read.schedule_report(cx.now, cx.multiplier());
        let overdue = read
            .unanswered
            .filter(|sent| cx.now - *sent >= OVERDUE_AFTER);
        let Some((sent, coordinator)) = overdue.zip(self.registration.coordinator()) else {
            return self.report(cx, lease, None);
        };
        let status = cx.status(coordinator, sent);
        if status == NoAnswerReason::Behind {
            return;
        }
        (read.unanswered, read.meta_reported) = (None, false);
        if status == NoAnswerReason::CaughtUp {
            self.report(cx, lease, None);
        } else if !self.registration.is_asking() {
            self.registration.coordinator_is_silent(cx.now);
        }
    }
}
