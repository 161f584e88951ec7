//! Adds up the downloads that people see as one.

use std::time::Duration;

use dfnode_api::get::{Outcome, WaitHistory, WaitReason};
use dfnode_base::ambient::unix_millis;

use super::rate;
use super::record::{Record, Request};

/// The figures of several downloads.
#[derive(Debug, Clone, Default)]
pub(super) struct Sum {
    /// The files that have begun, and those that are done.
    pub(super) files: u64,
    pub(super) done_files: u64,
    /// The lengths that are known.
    pub(super) length: u64,
    pub(super) bytes: [u64; 3],
    from_parent: u64,
    checked_files: u64,
    peers: u32,
    waits: WaitHistory,
    /// What each running download waits for.
    reasons: Vec<WaitReason>,
    /// The recent rates of the running downloads.
    rates: [u64; 3],
    pub(super) running: u64,
}

impl Sum {
    pub(super) fn add(&mut self, record: &Record) {
        let outcome = record.end.as_ref().map(|(_, outcome)| outcome);
        let files = record.request.packed_files.unwrap_or(1) as u64;
        let files = files * u64::from(record.request.has_start);
        self.running += u64::from(outcome.is_none());
        self.peers = self.peers.max(record.peers);
        // A file that is tried again must not count twice.
        if matches!(outcome, None | Some(Outcome::Done)) {
            self.files += files;
            self.done_files += files * u64::from(outcome.is_some());
            self.length = self.length.saturating_add(record.length.unwrap_or(0));
        }
        for at in 0..3 {
            self.bytes[at] = self.bytes[at].saturating_add(record.bytes[at]);
            self.rates[at] += record.rates[at] * u64::from(outcome.is_none());
        }
        self.from_parent = self.from_parent.saturating_add(record.from_parent);
        self.checked_files += record.checked_files;
        self.reasons.extend(record.waiting_for);
        for (reason, time) in &record.waits.times {
            self.waits.add(*reason, *time);
        }
        // A short download ends before anybody has looked what it waits for, and thousands of them take long.
        let reason = match record.bytes {
            [0, 0, _] => return,
            [_, 0, _] => WaitReason::Peers,
            _ => WaitReason::Source,
        };
        if let Some((end, _)) = record.end.as_ref().filter(|_| record.waited().is_empty()) {
            let time = Duration::from_millis(end.saturating_sub(record.began_unix_ms));
            self.waits.add(reason, time);
        }
    }

    /// The sum as one download, which has waited no longer than it has lasted.
    pub(super) fn record(
        &self,
        request: Request,
        began_unix_ms: u64,
        end: Option<(u64, Outcome)>,
    ) -> Record {
        let until = end.as_ref().map_or_else(unix_millis, |(end, _)| *end);
        let took = Duration::from_millis(until.saturating_sub(began_unix_ms));
        let mut waits = self.waits.clone();
        let waited: Duration = waits.times.iter().map(|(_, time)| *time).sum();
        for (_, time) in waits.times.iter_mut().filter(|_| waited > took) {
            *time = time.mul_f64(took.div_duration_f64(waited));
        }
        let commonest = self
            .reasons
            .iter()
            .copied()
            .max_by_key(|reason| self.reasons.iter().filter(|it| *it == reason).count());
        let longest = waits.times.iter().max_by_key(|(_, time)| *time);
        let longest = longest.filter(|(_, time)| time.as_secs() > 0);
        Record {
            request,
            task: None,
            began_unix_ms,
            length: Some(self.length).filter(|it| *it > 0),
            bytes: self.bytes,
            rates: match end {
                Some(_) => self.bytes.map(|bytes| rate(bytes, took)),
                None => self.rates,
            },
            from_parent: self.from_parent,
            checked_files: self.checked_files,
            peers: self.peers,
            waiting_for: commonest
                .or_else(|| longest.map(|(reason, _)| *reason))
                .filter(|_| end.is_none()),
            stalled_for: None,
            waits,
            end,
        }
    }
}

impl Record {
    /// The parts of an image or a share as one download, unless there are none. It runs while any part does, and has
    /// succeeded if all have.
    pub fn sum(parts: &[&Self]) -> Option<Self> {
        let mut sum = Sum::default();
        for part in parts {
            sum.add(part);
        }
        let ends: Option<Vec<_>> = parts.iter().map(|it| it.end.as_ref()).collect();
        let end = ends.and_then(|ends| {
            let rank = |outcome: &&Outcome| match outcome {
                Outcome::Done => 0,
                Outcome::Abandoned => 1,
                Outcome::Failed(_) => 2,
            };
            let worst = ends.iter().map(|it| &it.1).max_by_key(rank)?;
            Some((ends.iter().map(|it| it.0).max()?, worst.clone()))
        });
        let began = parts.iter().map(|it| it.began_unix_ms).min()?;
        let request = Request {
            is_range: false,
            ..parts.first()?.request.clone()
        };
        let mut record = sum.record(request, began, end);
        let lengths = parts.iter().filter_map(|it| it.length);
        record.length = lengths.reduce(u64::saturating_add);
        Some(record)
    }
}
