//! Keeps the running downloads and the last ones that ended, so that an operator can ask about them.

mod batch;
mod record;
mod sum;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::get::{
    Caller, Download, DownloadResult, Fetch, GetError, Outcome, WaitReason, WeakDownloadHandle,
};
use dfnode_api::names::Audience;
use dfnode_base::ambient::{Clock, unix_millis};
use dfnode_gossip::Now;
use dfnode_source::is_web;
use dfnode_source::pack::Pack;
use parking_lot::{Mutex, MutexGuard};

use self::batch::Batches;
pub use self::batch::{BatchRecord, JobBatch, Totals};
pub use self::record::{Record, Request};
use crate::telemetry::display_names::shorten;

/// The limit on ended downloads. Failures have their own, and so have the files of batches, so that a large folder
/// pushes nothing else out.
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

/// The downloads of one node.
#[derive(Debug, Default)]
pub struct Journal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    running: BTreeMap<u64, Arc<RunningDownload>>,
    /// The oldest first.
    ended: VecDeque<Record>,
    in_batches: VecDeque<Record>,
    failed: VecDeque<Record>,
    batches: Batches,
    /// What the callers of ended downloads got.
    delivered: u64,
}

#[derive(Debug)]
struct RunningDownload {
    watch: WeakDownloadHandle,
    began_unix_ms: u64,
    request: Mutex<Request>,
    /// Its pack, once the node has checked that.
    pack: Mutex<Weak<Pack>>,
    readings: Mutex<RateSamples>,
    /// When its bytes were first seen to have this count.
    gained: Mutex<(Now, [u64; 3])>,
}

/// Two readings of a download's bytes, the older first.
#[derive(Debug, Clone)]
struct RateSamples([(Now, [u64; 3]); 2]);

impl RateSamples {
    fn new() -> Self {
        Self([(Clock::now(), [0; 3]); 2])
    }

    /// Returns the reading since which the recent rate is measured.
    fn take(&mut self, now: Now, bytes: [u64; 3]) -> (Now, [u64; 3]) {
        if now - self.0[1].0 >= RATE_WINDOW {
            self.0 = [self.0[1], (now, bytes)];
        }
        self.0[0]
    }
}

/// All that the journal knows at one moment.
#[derive(Debug)]
pub struct Snapshot {
    /// The running downloads, and the last ones that ended.
    pub records: Vec<Record>,
    /// The batches, each with the sum of all its downloads.
    pub batches: Vec<BatchRecord>,
}

/// Names a running download.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DownloadTicket(u64);

impl Journal {
    pub(crate) fn begin(
        &self,
        caller: Caller,
        request: &Fetch,
        download: &Download,
    ) -> DownloadTicket {
        let audience = if is_web(&request.url) {
            Audience::of_request(request, caller.uid)
        } else {
            // The request may yet get credentials.
            Audience::Users(vec![caller.uid])
        };
        self.insert(Request::of(caller, request, audience), request, download)
    }

    /// Like [`Self::begin`], for a job's copy. Its name is private until it is [published](Self::publish).
    pub(crate) fn begin_copy(&self, request: &Fetch, download: &Download) -> DownloadTicket {
        let mut noted = Request::of(Caller::REMOTE, request, Audience::OPERATORS);
        noted.is_copy = true;
        self.insert(noted, request, download)
    }

    /// Shows the name of a running download to everybody.
    pub(crate) fn publish(&self, ticket: DownloadTicket) {
        if let Some(running) = self.0.lock().running.get(&ticket.0) {
            running.request.lock().url.set_audience(Audience::Everybody);
        }
    }

    fn insert(&self, mut noted: Request, request: &Fetch, download: &Download) -> DownloadTicket {
        let (watch, mut state) = (download.watch(), self.0.lock());
        noted.batch = request
            .batch()
            .filter(|it| state.batches.admits(*it, &noted));
        let running = RunningDownload {
            watch,
            began_unix_ms: unix_millis(),
            request: Mutex::new(noted),
            pack: Mutex::default(),
            readings: Mutex::new(RateSamples::new()),
            gained: Mutex::new((Clock::now(), [0; 3])),
        };
        state.last_number += 1;
        let number = state.last_number;
        state.running.insert(number, Arc::new(running));
        DownloadTicket(number)
    }

    /// Notes the request for a store, a hub or a file, once the node has given it its credentials.
    pub(crate) fn prepared(&self, ticket: DownloadTicket, request: &Fetch) {
        let state = &mut *self.0.lock();
        if let Some(running) = state.running.get(&ticket.0) {
            let mut noted = running.request.lock();
            let audience = Audience::of_request(request, noted.caller.uid);
            noted.url.set_audience(audience);
            noted.names_content = request.content.is_some();
            if noted.batch.is_none() {
                noted.batch = state.batches.infer(request, &noted);
            }
            *running.pack.lock() = request.pack().map_or_default(Arc::downgrade);
        }
    }

    pub(crate) fn end(&self, ticket: DownloadTicket, ending: &DownloadResult) {
        let state = &mut *self.0.lock();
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
            || record.request.caller == Caller::POD
                && state.ended.iter().chain(&state.in_batches).any(is_same);
        let has_copied = ending.outcome == Outcome::Done && record.bytes[0] > 0;
        // The files of a pack that has failed come one by one, and have their own records.
        let has_fallen_back =
            record.request.packed_files.is_some() && matches!(ending.outcome, Outcome::Failed(_));
        if is_check && is_cached || record.request.is_copy && !has_copied || has_fallen_back {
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
            state.batches.add(&record);
            (&mut state.failed, MAX_FAILED)
        } else {
            state.batches.add(&record);
            let ended = match record.request.batch {
                Some(_) => &mut state.in_batches,
                None => &mut state.ended,
            };
            let is_continued = |earlier: &Record| {
                let has_just_ended =
                    |(end, _): &(u64, _)| end + MAX_RANGE_GAP_MS > record.began_unix_ms;
                earlier.task == record.task
                    && record.request.continues(&earlier.request)
                    && earlier.end.as_ref().is_some_and(has_just_ended)
            };
            let at = record
                .is_range()
                .then(|| ended.iter().rposition(is_continued));
            if let Some(earlier) = at.flatten().and_then(|at| ended.remove(at)) {
                record.absorb(earlier);
            }
            (ended, MAX_ENDED)
        };
        let time = Duration::from_millis(now.saturating_sub(record.began_unix_ms));
        record.rates = record.bytes.map(|bytes| rate(bytes, time));
        records.push_back(record);
        records.drain(..records.len().saturating_sub(limit));
    }

    /// The downloads and their batches.
    pub fn snapshot(&self) -> Snapshot {
        let state = self.0.lock();
        let ended = [&state.ended, &state.in_batches, &state.failed];
        let mut all: Vec<_> = ended.into_iter().flatten().cloned().collect();
        let batches = state.batches.all();
        let running: Vec<_> = running_records(state).collect();
        let batches = batches.iter().filter_map(|it| it.record(&running));
        let batches = batches.collect();
        all.extend(running);
        let (mut copies, mut records): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.request.is_copy);
        copies.retain(|copy| !records.iter().any(|it| it.covers(copy)));
        records.extend(copies);
        Snapshot { records, batches }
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
        let (ended, batches) = (state.delivered, state.batches.all());
        let running: Vec<_> = running_records(state).collect();
        for batch in batches {
            drop(batch.record(&running));
        }
        // A pack's caller has nothing before the end.
        let files = running
            .iter()
            .filter(|it| it.request.packed_files.is_none());
        files.fold(ended, |sum, it| sum.saturating_add(delivered(it)))
    }
}

/// Releases the journal first, because a download that ends holds its own lock while it waits for that one.
fn running_records(state: MutexGuard<'_, State>) -> impl Iterator<Item = Record> + use<> {
    let running: Vec<_> = state.running.values().cloned().collect();
    drop(state);
    running.into_iter().filter_map(|running| running.look())
}

impl RunningDownload {
    fn record(&self, ending: &DownloadResult) -> Record {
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
            checked_files: 0,
            peers: summary.peers,
            waiting_for: None,
            stalled_for: None,
            waits: self.watch.wait_reason().waits(),
        }
    }

    /// Returns `None` if it has just ended.
    fn look(&self) -> Option<Record> {
        let (so_far, now, cell) = (self.watch.so_far()?, Clock::now(), self.watch.wait_reason());
        let mut record = self.record(&so_far);
        if let Some(pack) = self
            .pack
            .lock()
            .upgrade()
            .filter(|_| record.bytes == [0; 3])
        {
            let length = pack.files.iter().map(|it| it.length).sum();
            record.bytes[1] = pack.gathered.load(Ordering::Relaxed).min(length);
            let checked = pack.checked.load(Ordering::Relaxed);
            record.checked_files = checked.min(pack.files.len() as u64);
        }
        let reading = self.readings.lock().take(now, record.bytes);
        let is_receiving = cell.source().is_some_and(|it| it.silence < RATE_WINDOW);
        // A slow source may take longer than the window for one block.
        let is_between_blocks = is_receiving && reading.1 == record.bytes;
        let since = if is_between_blocks {
            (so_far.began, [0; 3])
        } else {
            reading
        };
        record.rates = recent_rates(since, now, record.bytes);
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

/// The rates from peers and from the source since a reading.
fn recent_rates((then, before): (Now, [u64; 3]), now: Now, bytes: [u64; 3]) -> [u64; 3] {
    let fetched = |at: usize| rate(bytes[at].saturating_sub(before[at]), now - then);
    [fetched(0), fetched(1), 0]
}

fn rate(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use dfnode_api::get::{DownloadSender, GetError, GetEvent, GetProgress, GetSummary};

    use dfnode_api::get::SourcePolicy;
    use dfnode_tracker::TaskId;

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
            assert!(journal.snapshot().records[0].request.url.is_private());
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
            assert_eq!(journal.snapshot().records[0].task.is_some(), has_task);
        }
    }

    #[test]
    fn a_failure_outlasts_many_successes() {
        let journal = Arc::default();
        let (failing, _caller) = start(&journal, None);
        assert_eq!(
            journal.snapshot().records[0].request.url.for_node(),
            "http://h/a?…"
        );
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
        let mut records = journal.snapshot().records;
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
            journal.snapshot().records[0].stalled_for.is_some()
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
