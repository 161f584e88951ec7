//! Keeps the running downloads and the last ones that ended, so that an operator can ask about them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::{
    Caller, Download, Ending, Fetch, GetError, Outcome, SourcePolicy, WaitReason, Waits, Watch,
};
use dfnode_api::names::{Audience, Confidential};
use dfnode_api::principal::Principal;
use dfnode_base::ambient::{Clock, unix_millis};
use dfnode_gossip::Now;
use dfnode_source::{Redacted, is_web};
use dfnode_tracker::TaskId;
use parking_lot::{Mutex, MutexGuard};

use crate::names::shorten;

/// The limit on ended downloads. Failures have their own, so that successes do not push them out.
const MAX_ENDED: usize = 256;
const MAX_FAILED: usize = 64;
/// A rate is measured over at least this time.
const RATE_WINDOW: Duration = Duration::from_secs(4);
/// A range of a file that begins this soon after the last one continues its record.
const MAX_RANGE_GAP_MS: u64 = 10_000;
/// A download that makes no progress for this long is in the list of problems.
pub const STALLED_AFTER: Duration = Duration::from_mins(1);
/// A download that has all its bytes gets the time to hash them at this rate.
const SLOW_HASH_BYTES_PER_SEC: u64 = 50_000_000;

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
    is_range: bool,
    /// Whether it reads a URL from the source alone. That may yield a sign-in page, which gives no right to the URL's task.
    is_source_only: bool,
    /// Whether it is a job's copy from peers. The job reports its failures and stalls.
    is_copy: bool,
    /// Whether it names its content by a digest, which a registry or hub has already given to this caller.
    names_content: bool,
    /// Whether a job asked.
    pub is_background: bool,
}

impl Request {
    fn of(caller: Caller, request: &Fetch, audience: Audience) -> Self {
        Self {
            url: Confidential::new(shorten(&Redacted(&request.url)), audience),
            caller,
            local_limit: request.local_limit,
            is_range: request.range.is_some(),
            is_source_only: request.source == SourcePolicy::Only && request.content.is_none(),
            is_copy: false,
            names_content: request.content.is_some(),
            is_background: request.is_background(),
        }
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
    /// The peers that it exchanges blocks with.
    pub peers: u32,
    /// What it waits for.
    pub waiting_for: Option<WaitReason>,
    /// For how long it has made no progress, once that is [`STALLED_AFTER`] or more.
    pub stalled_for: Option<Duration>,
    /// What it has waited for, and its errors.
    waits: Waits,
}

impl Record {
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
    fn covers(&self, copy: &Self) -> bool {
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
    fn absorb(&mut self, earlier: Self) {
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

/// The downloads of one node.
#[derive(Debug, Default)]
pub struct Journal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    running: BTreeMap<u64, Arc<Running>>,
    /// The oldest first.
    ended: VecDeque<Record>,
    failed: VecDeque<Record>,
    /// What the callers of ended downloads got.
    delivered: u64,
}

#[derive(Debug)]
struct Running {
    watch: Watch,
    began_unix_ms: u64,
    request: Mutex<Request>,
    /// Two readings of its bytes, the older first.
    readings: Mutex<[(Now, [u64; 3]); 2]>,
    /// When its bytes were first seen to have this count.
    gained: Mutex<(Now, [u64; 3])>,
}

/// Names a running download.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket(u64);

impl Journal {
    pub(crate) fn begin(&self, caller: Caller, request: &Fetch, download: &Download) -> Ticket {
        let audience = if is_web(&request.url) {
            Audience::of_request(request, caller.uid)
        } else {
            // The request may yet get credentials.
            Audience::Users(vec![caller.uid])
        };
        self.insert(Request::of(caller, request, audience), download)
    }

    /// Like [`Self::begin`], for a job's copy. Its name is private until it is [published](Self::publish).
    pub(crate) fn begin_copy(&self, request: &Fetch, download: &Download) -> Ticket {
        let mut request = Request::of(Caller::REMOTE, request, Audience::OPERATORS);
        request.is_copy = true;
        self.insert(request, download)
    }

    /// Shows the name of a running download to everybody.
    pub(crate) fn publish(&self, ticket: Ticket) {
        if let Some(running) = self.0.lock().running.get(&ticket.0) {
            running.request.lock().url.set_audience(Audience::Everybody);
        }
    }

    fn insert(&self, request: Request, download: &Download) -> Ticket {
        let running = Running {
            watch: download.watch(),
            began_unix_ms: unix_millis(),
            request: Mutex::new(request),
            readings: Mutex::new([(Clock::now(), [0; 3]); 2]),
            gained: Mutex::new((Clock::now(), [0; 3])),
        };
        let mut state = self.0.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.running.insert(number, Arc::new(running));
        Ticket(number)
    }

    /// Notes the request for a store, a hub or a file, once the node has given it its credentials.
    pub(crate) fn prepared(&self, ticket: Ticket, request: &Fetch) {
        if let Some(running) = self.0.lock().running.get(&ticket.0) {
            let mut noted = running.request.lock();
            let audience = Audience::of_request(request, noted.caller.uid);
            noted.url.set_audience(audience);
            noted.names_content = request.content.is_some();
        }
    }

    pub(crate) fn end(&self, ticket: Ticket, ending: &Ending) {
        let mut state = self.0.lock();
        let Some(running) = state.running.remove(&ticket.0) else {
            return;
        };
        let (mut record, now) = (running.record(ending), unix_millis());
        state.delivered = state.delivered.saturating_add(delivered(&record));
        // A job that finds its file here must not hide the download that brought it.
        let is_cached = ending.outcome == Outcome::Done && record.bytes[..2] == [0, 0];
        // Neither must a volume, which asks for a folder's files again to see that none has changed.
        let is_same = |it: &Record| it.task == record.task && it.request.caller == Caller::POD;
        let is_check = record.request.is_background
            || record.request.caller == Caller::POD && state.ended.iter().any(is_same);
        let has_copied = ending.outcome == Outcome::Done && record.bytes[0] > 0;
        if is_check && is_cached || record.request.is_copy && !has_copied {
            return;
        }
        record.end = Some((now, ending.outcome.clone()));
        let (records, limit) = if let Outcome::Failed(error) = &ending.outcome {
            record.waits.add_error(now, shorten(error));
            // The caller has forgotten its login, or the error quotes a block. A child cluster never sends a login,
            // and nothing has shown a job's name to be public.
            if matches!(record.request.caller, Caller::REMOTE | Caller::POD)
                || record.request.is_background
                || matches!(
                    error,
                    GetError::SourceRefused { .. } | GetError::Cluster { .. }
                )
            {
                let Request { url, caller, .. } = &mut record.request;
                url.set_audience(Audience::Users(vec![caller.uid]));
            }
            (&mut state.failed, MAX_FAILED)
        } else {
            let is_continued = |earlier: &Record| {
                let has_just_ended =
                    |(end, _): &(u64, _)| end + MAX_RANGE_GAP_MS > record.began_unix_ms;
                earlier.task == record.task
                    && earlier.request == record.request
                    && earlier.end.as_ref().is_some_and(has_just_ended)
            };
            let at = record
                .is_range()
                .then(|| state.ended.iter().rposition(is_continued));
            if let Some(earlier) = at.flatten().and_then(|at| state.ended.remove(at)) {
                record.absorb(earlier);
            }
            (&mut state.ended, MAX_ENDED)
        };
        let time = Duration::from_millis(now.saturating_sub(record.began_unix_ms));
        record.rates = record.bytes.map(|bytes| rate(bytes, time));
        records.push_back(record);
        records.drain(..records.len().saturating_sub(limit));
    }

    /// The running downloads, and the last ones that ended.
    pub fn records(&self) -> Vec<Record> {
        let state = self.0.lock();
        let mut all: Vec<_> = state.ended.iter().chain(&state.failed).cloned().collect();
        all.extend(running_records(state));
        let (mut copies, mut all): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.request.is_copy);
        copies.retain(|copy| !all.iter().any(|it| it.covers(copy)));
        all.extend(copies);
        all
    }

    /// Whether somebody on this host waits for a download. Jobs, volumes and child clusters do not count.
    pub fn has_local_callers(&self) -> bool {
        self.0.lock().running.values().any(|running| {
            let request = running.request.lock();
            !request.is_background && !matches!(request.caller, Caller::REMOTE | Caller::POD)
        })
    }

    /// Counts bytes that a client of the proxy has got after its download had failed.
    pub fn count_delivered(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.delivered = state.delivered.saturating_add(bytes);
    }

    /// The bytes that callers have got since the node started, apart from jobs. Call it every few seconds, for rates and stalls.
    pub fn delivered(&self) -> u64 {
        let state = self.0.lock();
        let ended = state.delivered;
        running_records(state).fold(ended, |sum, it| sum.saturating_add(delivered(&it)))
    }
}

/// Releases the journal first, because a download that ends holds its own lock while it waits for that one.
fn running_records(state: MutexGuard<'_, State>) -> impl Iterator<Item = Record> + use<> {
    let running: Vec<_> = state.running.values().cloned().collect();
    drop(state);
    running.into_iter().filter_map(|running| running.look())
}

impl Running {
    fn record(&self, ending: &Ending) -> Record {
        let summary = &ending.summary;
        let mut request = self.request.lock().clone();
        // Only a version shows that a URL needs no login: a source may be down, or call a private file missing.
        let has_version = self.watch.has_started() || ending.outcome == Outcome::Done;
        if !(has_version || request.names_content || request.is_copy) {
            let audience = Audience::Users(vec![request.caller.uid]);
            request.url.set_audience(audience);
        }
        Record {
            task: ending.task.filter(|_| !request.is_source_only),
            request,
            began_unix_ms: self.began_unix_ms,
            end: None,
            length: ending.length,
            bytes: [summary.from_peers, summary.from_source, summary.from_cache],
            rates: [0; 3],
            from_parent: ending.from_parent.min(summary.from_source),
            peers: summary.peers,
            waiting_for: None,
            stalled_for: None,
            waits: self.watch.wait_reason().waits(),
        }
    }

    /// Returns `None` if it has just ended.
    fn look(&self) -> Option<Record> {
        let (so_far, now, cell) = (self.watch.so_far()?, Clock::now(), self.watch.wait_reason());
        let (mut record, mut readings) = (self.record(&so_far), self.readings.lock());
        if now - readings[1].0 >= RATE_WINDOW {
            *readings = [readings[1], (now, record.bytes)];
        }
        let is_receiving = cell.source().is_some_and(|it| it.silence < RATE_WINDOW);
        // A slow source may take longer than the window for one block.
        let is_between_blocks = is_receiving && readings[0].1 == record.bytes;
        let (then, before) = if is_between_blocks {
            (so_far.began, [0; 3])
        } else {
            readings[0]
        };
        let fetched = |at: usize| rate(record.bytes[at].saturating_sub(before[at]), now - then);
        record.rates = [fetched(0), fetched(1), 0];
        record.waiting_for = cell.get();
        record.stalled_for = self.stalled_for(now, &record);
        Some(record)
    }

    fn stalled_for(&self, now: Now, record: &Record) -> Option<Duration> {
        let mut gained = self.gained.lock();
        // A guest sees no byte before the end, and the node ends its wait if the other copy does not grow.
        if gained.1 != record.bytes || record.waiting_for == Some(WaitReason::Digest) {
            *gained = (now, record.bytes);
        }
        let mut idle = now.saturating_since(gained.0);
        // Data from the source is progress even if it completes no block.
        if record.waiting_for != Some(WaitReason::Peers)
            && let Some(source) = self.watch.wait_reason().source()
        {
            idle = idle.min(source.silence);
        }
        let bytes: u64 = record.bytes.iter().sum();
        let mut limit = STALLED_AFTER;
        if record.length == Some(bytes) {
            limit += Duration::from_secs(bytes / SLOW_HASH_BYTES_PER_SEC);
        }
        (idle >= limit && !record.request.is_copy).then_some(idle)
    }
}

fn delivered(record: &Record) -> u64 {
    let counted = record
        .bytes
        .iter()
        .filter(|_| !record.request.is_background);
    counted.fold(0, |sum, bytes| sum.saturating_add(*bytes))
}

fn rate(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}

/// No critical section leaves its data half changed, so poisoning is ignored.
#[cfg(test)]
mod tests {
    use dfnode_api::get::{DownloadSender, GetError, GetEvent, GetProgress, GetSummary};

    use super::*;

    fn start(
        journal: &Arc<Journal>,
        range: Option<(u64, Option<u64>)>,
    ) -> (DownloadSender, Download) {
        let ((sender, download), journal) = (Download::channel(), Arc::clone(journal));
        let mut request = Fetch::new("http://h/a?secret".parse().unwrap());
        request.range = range;
        let ticket = journal.begin(Caller { uid: 1 }, &request, &download);
        download.on_end(move |ending| journal.end(ticket, &ending));
        (sender, download)
    }

    #[test]
    fn a_failure_without_a_version_is_private() {
        let user = Caller { uid: 1 };
        for (caller, error) in [
            (user, GetError::NotFound),
            (user, GetError::Timeout),
            (user, GetError::SourceRefused { status: 401 }),
            (Caller::REMOTE, GetError::NotFound),
        ] {
            let ((sender, download), journal) = (Download::channel(), Arc::<Journal>::default());
            let request = Fetch::new("http://h/a".parse().unwrap());
            let (ticket, own) = (
                journal.begin(caller, &request, &download),
                Arc::clone(&journal),
            );
            download.on_end(move |ending| own.end(ticket, &ending));
            sender.fail(error);
            assert!(journal.records()[0].request.url.is_private());
        }
    }

    #[test]
    fn a_read_of_the_source_alone_has_no_task() {
        for (source, has_task) in [(SourcePolicy::Auto, true), (SourcePolicy::Only, false)] {
            let ((sender, download), journal) = (Download::channel(), Journal::default());
            let mut request = Fetch::new("http://h/a".parse().unwrap());
            request.source = source;
            journal.begin(Caller { uid: 1 }, &request, &download);
            download.on_end(drop);
            sender.set_task(TaskId::from_bytes([1; 32]));
            assert_eq!(journal.records()[0].task.is_some(), has_task);
        }
    }

    #[test]
    fn a_failure_outlasts_many_successes() {
        let journal = Arc::default();
        let (failing, _caller) = start(&journal, None);
        assert_eq!(journal.records()[0].request.url.for_node(), "http://h/a?…");
        failing.fail(GetError::NotFound);
        for range in [None, Some((0, Some(1)))] {
            for _ in 0..2 * MAX_ENDED {
                let (sender, _caller) = start(&journal, range);
                let summary = GetSummary {
                    from_cache: 2,
                    ..GetSummary::default()
                };
                sender.send(GetEvent::Done(summary)).unwrap();
            }
        }
        let mut records = journal.records();
        assert_eq!((records.len(), journal.delivered()), (MAX_ENDED + 1, 2048));
        assert!(records.pop().unwrap().waits.errors[0].1.contains("404"));
        assert_eq!(records.pop().unwrap().bytes, [0, 0, 1024]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_minute_without_data_is_a_stall() {
        let journal = Arc::default();
        let (sender, _caller) = start(&journal, None);
        let is_stalled_after = async |seconds| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            journal.records()[0].stalled_for.is_some()
        };
        assert!(!is_stalled_after(55).await);
        assert!(is_stalled_after(10).await);
        sender.wait_reason().reset_source();
        assert!(!is_stalled_after(55).await, "a part of a block counts");
        sender.wait_reason().set(Some(WaitReason::Peers));
        let progress = GetProgress {
            done_bytes: 1,
            from_peers: 1,
            ..GetProgress::default()
        };
        for (seconds, expected) in [(0, false), (55, false), (10, true)] {
            sender.send(GetEvent::Progress(progress.clone())).unwrap();
            assert_eq!(is_stalled_after(seconds).await, expected);
        }
    }
}
