//! Finds the slow sources, the stalls and the failures among this host's downloads.

use dfnode_api::get::{GetError, Outcome};
use dfnode_base::ambient::unix_millis;
use dfnode_node::get::WaitReason;
use dfnode_node::internal_api::{Incidents, Record};
use dfnode_view::problems::{Finding, ProblemKind};
use dfnode_view::traffic::Origins;
use dfnode_view::{Names, Text};

use super::entries::NamedDownload;
use super::{HostDownloads, by_id};
use crate::view::View;
use crate::warning_findings::of_stall;

/// A source is slow if a host has waited this long for it, and all its downloads from there got less than this each second.
const SLOW_SECONDS: u64 = 5;
const SLOW_RATE: u64 = 1 << 20;
/// A store that sends or authorizes this many small files each second is not slow, however few bytes those are.
const SLOW_FILES_PER_SECOND: u64 = 16;

impl HostDownloads {
    /// Whether any download has lately failed or waited. That is much cheaper to learn than their names.
    pub(in crate::view) fn may_have_findings(view: &View) -> bool {
        let since = unix_millis().saturating_sub(Incidents::MEMORY_MS);
        let records = view.cx.node.hooks().journal().snapshot().records;
        records.iter().any(|record| match &record.end {
            None if record.stalled_for.is_some() => true,
            Some((end, _)) if *end < since => false,
            Some((_, Outcome::Failed(error))) => !is_left_out(error),
            Some(_) | None => source_rate(record, None).is_some_and(|rate| rate < SLOW_RATE),
        })
    }

    /// The files and the packs.
    fn single_downloads(&self) -> impl Iterator<Item = &NamedDownload> {
        self.all.iter().filter(|it| it.files.is_none())
    }

    /// The folders whose packs come slowly. A pack waits for those before it, so only all together tell a rate.
    fn slow_folders(&self, since: u64) -> impl Iterator<Item = Finding> {
        self.all.iter().filter_map(move |entry| {
            let files = entry.files.as_ref().filter(|it| it.has_packs)?;
            let (record, subject) = (&entry.record, &entry.subject);
            let rate = source_rate(record, self.rate_limit(record))?;
            let mean_length = record.length?.checked_div(files.wanted)?;
            let limit = SLOW_RATE.min(mean_length.saturating_mul(SLOW_FILES_PER_SECOND));
            let is_recent = record.end.as_ref().is_none_or(|(end, _)| *end >= since);
            // Packs arrive in bursts, and between two the store may be answering hundreds of checks.
            let checked = record.checked_files.saturating_mul(mean_length);
            let mean = mean_rate(record).saturating_add(checked / seconds_taken(record));
            let fastest = rate.saturating_add(record.rates[0]).max(mean);
            (is_recent && fastest < limit).then(|| Finding {
                amount: rate,
                since_unix_ms: Some(record.began_unix_ms),
                download: entry.is_shown.then(|| subject.id.clone()),
                ..Finding::new(
                    ProblemKind::SlowSource,
                    subject.server.clone(),
                    Names::default(),
                )
            })
        })
    }

    /// Whether a later request for the same URL has succeeded. It may have had another task.
    fn was_repeated(&self, failed: &Record) -> bool {
        self.single_downloads().any(|NamedDownload { record, .. }| {
            matches!(record.end, Some((_, Outcome::Done)))
                && record.began_unix_ms > failed.began_unix_ms
                && record.request.url.for_node() == failed.request.url.for_node()
        })
    }

    /// The rate of the other downloads from `server` while `slow` ran. They have shared the host's link with it.
    fn rate_beside(&self, slow: &Record, server: &Text) -> u64 {
        let now = unix_millis();
        let span = |it: &Record| (it.began_unix_ms, it.end.as_ref().map_or(now, |end| end.0));
        let (began, ended) = span(slow);
        let others = self
            .single_downloads()
            .filter(|it| it.subject.server == *server && !std::ptr::eq(&raw const it.record, slow));
        let bytes = others.map(|it| {
            let ((from, to), got) = (span(&it.record), Origins::from(it.record.bytes));
            let common = to.min(ended).saturating_sub(from.max(began));
            (got.from_source + got.from_peers).saturating_mul(common)
                / to.saturating_sub(from).max(1)
        });
        bytes.sum::<u64>().saturating_mul(1000) / ended.saturating_sub(began).max(1)
    }

    /// The slow sources, the stalls, and the downloads that have failed and not succeeded since. They name no host yet.
    pub(in crate::view) fn findings(&self) -> Vec<Finding> {
        let (mut found, since) = (
            Vec::new(),
            unix_millis().saturating_sub(Incidents::MEMORY_MS),
        );
        found.extend(self.slow_folders(since));
        for entries in by_id(self.single_downloads()) {
            let mut has_succeeded = false;
            for NamedDownload {
                record,
                subject,
                is_shown,
                ..
            } in entries
            {
                let is_pack = record.request.packed_files.is_some();
                let id = subject.within.as_ref().filter(|_| is_pack);
                let download = || is_shown.then(|| id.unwrap_or(&subject.id).clone());
                if let Some(idle) = record.stalled_for {
                    found.push(Finding {
                        download: download(),
                        ..of_stall(&subject.server, record.waiting_for, idle)
                    });
                }
                let outcome = record.end.as_ref().map(|(_, outcome)| outcome);
                has_succeeded |= outcome == Some(&Outcome::Done);
                let (kind, amount) = match (outcome, source_rate(record, self.rate_limit(record))) {
                    _ if record.end.as_ref().is_some_and(|(end, _)| *end < since) => break,
                    (Some(Outcome::Failed(error)), _)
                        if !has_succeeded && !is_left_out(error) && !self.was_repeated(record) =>
                    {
                        (ProblemKind::FailedDownloads, 1)
                    }
                    (None | Some(Outcome::Done | Outcome::Abandoned), Some(rate @ ..SLOW_RATE))
                        if !is_pack
                            && self.rate_beside(record, &subject.server) < SLOW_RATE - rate =>
                    {
                        (ProblemKind::SlowSource, rate)
                    }
                    _ => continue,
                };
                let error = record.errors_for(self.who).pop();
                found.push(Finding {
                    detail: error.map_or_default(|(_, text)| text.into()),
                    amount,
                    since_unix_ms: Some(record.began_unix_ms),
                    download: download(),
                    ..Finding::new(kind, subject.server.clone(), Names::default())
                });
            }
        }
        found
    }
}

/// Whether a failure is a lack of room, which is a problem of its own, or the caller's own matter, such as a wrong or
/// blocked URL. Status 407 is about the node's own proxy.
const fn is_left_out(error: &GetError) -> bool {
    matches!(
        error,
        GetError::NotFound | GetError::SourceRefused { status: ..=406 | 408.. } | GetError::Cluster { .. } | GetError::Usage { .. } | GetError::NoSource | GetError::NoSpace | GetError::Unproved | GetError::Cancelled
    )
}

/// The rate since the download began, from all origins.
fn mean_rate(record: &Record) -> u64 {
    Origins::from(record.bytes).total() / seconds_taken(record)
}

/// At least one.
fn seconds_taken(record: &Record) -> u64 {
    let end = record
        .end
        .as_ref()
        .map_or_else(unix_millis, |(end, _)| *end);
    end.saturating_sub(record.began_unix_ms)
        .div_ceil(1000)
        .max(1)
}

/// The rate at which the source has sent while the download waited for it, if that took long. A job yields on purpose,
/// and a download that has reached a rate limit says nothing about what its source can do.
fn source_rate(record: &Record, limit: Option<u64>) -> Option<u64> {
    let is_near_limit = limit.is_some_and(|limit| mean_rate(record) >= limit / 2);
    let mut reasons = record.waited().iter().map(|(reason, _)| *reason);
    if is_near_limit || reasons.any(|reason| reason == WaitReason::Limit) {
        return None;
    }
    let is_on_source = |reason| matches!(reason, WaitReason::Source | WaitReason::Validation);
    let times = record
        .waited()
        .iter()
        .filter(|(reason, _)| is_on_source(*reason));
    let seconds: u64 = times.map(|(_, time)| time.as_secs()).sum();
    let average = (seconds >= SLOW_SECONDS && !record.request.is_background)
        .then(|| record.bytes[1] / seconds)?;
    let is_reading = record.waiting_for.is_some_and(is_on_source);
    Some(if is_reading { record.rates[1] } else { average })
}
