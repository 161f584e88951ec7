//! What the journal knows of one download.

use std::time::Duration;

use dfnode_api::get::{Caller, Fetch, GetError, Outcome, SourcePolicy, WaitHistory, WaitReason};
use dfnode_api::names::{Audience, Confidential};
use dfnode_api::principal::Principal;
use dfnode_source::Redacted;
use dfnode_tracker::TaskId;

use crate::telemetry::display_names::shorten;

/// What was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct Request {
    /// The URL as the caller named it, without login and query.
    pub url: Confidential<String>,
    /// Who asked.
    pub caller: Caller,
    /// The caller's rate limit.
    pub local_limit: Option<u64>,
    pub(super) is_range: bool,
    /// Whether it reads a URL from the source alone. That may yield a sign-in page, which gives no right to the URL's task.
    pub(super) is_source_only: bool,
    /// Whether it is a job's copy from peers. The job reports its failures and stalls.
    pub(super) is_copy: bool,
    /// Whether it names its content by a digest, which a registry or hub has already given to this caller.
    pub(super) names_content: bool,
    /// Whether a job asked.
    pub is_background: bool,
    /// The number of the [batch](super::BatchRecord) that it belongs to.
    pub batch: Option<u64>,
    /// The number of its files, if it is a pack. Its URL is then that of their folder.
    pub packed_files: Option<usize>,
    /// Whether it has the first byte of its file, by which a file that is read in ranges counts once.
    pub(super) has_start: bool,
}

impl Request {
    pub(super) fn of(caller: Caller, request: &Fetch, audience: Audience) -> Self {
        Self {
            url: Confidential::new(shorten(&Redacted(&request.url)), audience),
            caller,
            local_limit: request.local_limit,
            is_range: request.range.is_some(),
            is_source_only: request.source == SourcePolicy::Only && request.content.is_none(),
            is_copy: false,
            names_content: request.content.is_some(),
            is_background: request.is_background(),
            batch: None,
            packed_files: request.packed_files(),
            has_start: request.read_range().is_none_or(|(first, _)| first == 0),
        }
    }

    /// Whether it may be a further range for the same caller.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let mut own = self.clone();
        own.has_start = earlier.has_start;
        own == *earlier
    }
}

/// A download, or a series of ranges of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// What was asked for.
    pub request: Request,
    /// Its task, once the node has found that.
    pub task: Option<TaskId>,
    /// When it began, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// When and how it ended.
    pub end: Option<(u64, Outcome)>,
    /// The requested bytes, once they are known.
    pub length: Option<u64>,
    /// The bytes that the caller has from peers, from the source and from the cache.
    pub bytes: [u64; 3],
    /// The same in bytes per second: the recent rate of a running download, or the average of one that has ended.
    pub rates: [u64; 3],
    /// Of the bytes from the source, those that a parent cluster has supplied.
    pub from_parent: u64,
    /// The files that the source has authorized, in packs that have no bytes yet.
    pub checked_files: u64,
    /// The peers that it exchanges blocks with.
    pub peers: u32,
    /// What it waits for.
    pub waiting_for: Option<WaitReason>,
    /// For how long it has made no progress, once that is [`STALLED_AFTER`](super::STALLED_AFTER) or more.
    pub stalled_for: Option<Duration>,
    /// What it has waited for, and its errors.
    pub(super) waits: WaitHistory,
}

impl Record {
    /// One file of a pack, with its part of the pack's figures.
    #[must_use]
    pub fn of_packed_file(&self, task: TaskId, url: String, length: u64) -> Self {
        let whole = self.length.unwrap_or(u64::MAX);
        let part = |of: u64| {
            let part = (u128::from(of) * u128::from(length)).checked_div(whole.into());
            u64::try_from(part.unwrap_or(0)).unwrap_or(length)
        };
        let mut bytes = self.bytes.map(part);
        if self.bytes.iter().sum::<u64>() == whole {
            let most = (0..3).max_by_key(|at| self.bytes[*at]).unwrap_or(0);
            bytes[most] += length.saturating_sub(bytes.iter().sum());
        }
        Self {
            request: Request {
                url: self.request.url.map(|_| url),
                packed_files: None,
                ..self.request.clone()
            },
            task: Some(task),
            length: self.length.and(Some(length)),
            bytes,
            rates: self.rates.map(part),
            ..self.clone()
        }
    }

    /// Whether it is a part of its file.
    pub const fn is_range(&self) -> bool {
        self.request.is_range
    }

    /// How long it has waited for each reason.
    pub fn waited(&self) -> &[(WaitReason, Duration)] {
        &self.waits.times
    }

    /// Its last errors with their times. An error may quote the URL, so only those who see that get a free text.
    pub fn errors_for(&self, who: Principal) -> Vec<(u64, String)> {
        let errors = self.request.url.map(|_| &self.waits.errors);
        if let Some(errors) = errors.give_to(who) {
            return errors.clone();
        }
        let kind = match &self.end {
            Some((_, Outcome::Failed(error))) => without_names(error),
            Some(_) | None => "a read of the source failed".to_owned(),
        };
        let times = self.waits.errors.iter().map(|(unix_ms, _)| *unix_ms);
        times.map(|unix_ms| (unix_ms, kind.clone())).collect()
    }

    /// Whether it has fetched the file of `copy` at the same time, and so counts the same bytes.
    pub(super) fn covers(&self, copy: &Self) -> bool {
        let lasts_until = |it: &Self, unix_ms: u64| {
            it.end
                .as_ref()
                .is_none_or(|(end, outcome)| *outcome == Outcome::Done && *end >= unix_ms)
        };
        self.task == copy.task
            && !self.is_range()
            && lasts_until(self, copy.began_unix_ms)
            && lasts_until(copy, self.began_unix_ms)
    }

    /// Adds an earlier range of the same file.
    pub(super) fn absorb(&mut self, earlier: Self) {
        self.began_unix_ms = self.began_unix_ms.min(earlier.began_unix_ms);
        self.length = self
            .length
            .zip(earlier.length)
            .map(|(a, b)| a.saturating_add(b));
        self.bytes = std::array::from_fn(|at| self.bytes[at].saturating_add(earlier.bytes[at]));
        self.from_parent = self.from_parent.saturating_add(earlier.from_parent);
        for (reason, time) in earlier.waits.times {
            self.waits.add(reason, time);
        }
    }
}

/// The cause of a failure, in words that quote neither a URL nor a digest.
fn without_names(error: &GetError) -> String {
    let words = match error {
        GetError::SourceRefused { .. }
        | GetError::NotFound
        | GetError::NoSpace
        | GetError::Timeout
        | GetError::NoSource
        | GetError::Changed
        | GetError::Unproved
        | GetError::Cancelled => return error.to_string(),
        GetError::DigestMismatch { .. } => "the content does not match its digest",
        GetError::SourceFailed { .. } => "the source cannot be reached, or has sent an error",
        GetError::Cluster { .. } => "it is blocked",
        GetError::Usage { .. } => "the request is invalid or not allowed",
        GetError::Internal { .. } => "the node or its disk has failed",
    };
    words.to_owned()
}
