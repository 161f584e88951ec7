//! The asking host's part: it alone reads the source, lists the files as they begin, and sees a preheat to its end.

pub(super) mod download_batch;
pub(crate) mod list_writer;
pub(super) mod packs;
pub(super) mod public_check;
pub(super) mod read_state;
pub(super) mod resume;
pub(super) mod retries;

use std::collections::LinkedList;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfnode_api::names::url_for_replicas;
use dfnode_api::policy::plain;
use dfnode_base::ambient::{seed, unix_millis};
use dfnode_content::File as Wanted;
use dfnode_content::catalogue::NameResolution;
use dfnode_content::catalogue::notes::job::{ResolvedName, of_listings, of_read};
use dfnode_node::get::{Caller, Fetch, GetError};
use dfnode_node::internal_api::{JobNote, ReplicaName, unconfirmed_for_job};
use dfnode_node::store::{UnsavedHold, version_id};
use dfnode_source::is_web;
use dfnode_source::pack::PackedFile;
use dfnode_source::share::DigestAddress;
use dfnode_tracker::{TaskId, VersionId};
use futures::{FutureExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use self::download_batch::DownloadBatch;
use self::list_writer::{GrowingList, write_notes};
use self::packs::{Pack, Packs, return_to_packs};
use self::read_state::ReadState;
use self::retries::Retries;
use super::retention::source_error;
use super::status::survey;
use super::{Jobs, lifecycle};
use crate::concurrency::DownloadSemaphore;
use crate::entries::draft;
use crate::entries::job::{File, SourceProgress, feed_key, key_of};
use crate::error::Error;
use crate::fetch_and_hold::{self, FetchEvent, StartedFetch, Watcher};

/// How often new files are listed. Each list costs every member a request, so the pause grows with their number.
const LIST_PAUSE: Duration = Duration::from_millis(100);
const MAX_LIST_PAUSE: Duration = Duration::from_secs(3);
/// Up to this many files, a job notes for each that its source holds the content.
const MAX_PROVED: usize = 1000;
/// The limit on the length of a listed URL.
const MAX_URL_BYTES: usize = 2048;
/// How often the hosts are asked whether they are ready.
const SURVEY_PAUSE: Duration = Duration::from_millis(250);

/// The reads of one job, the first of which has begun.
pub(super) struct JobSourceReads {
    first: Option<StartedFetch>,
    files: Vec<Wanted>,
    /// Their number, and the sum of the lengths that their listings name.
    count: usize,
    bytes: u64,
    resolved: Vec<NameResolution>,
    subjects: Vec<ResolvedName>,
    caller: Caller,
    known: Mutex<ReadResults>,
    is_pin: bool,
    is_unconfirmed: AtomicBool,
    has_exact_listing: AtomicBool,
    /// The files stay here until the hosts have them.
    hold: Mutex<UnsavedHold>,
}

/// What the reads of one job use together.
struct JobReadContext<'a> {
    jobs: &'a Jobs,
    id: u32,
    in_flight: DownloadSemaphore,
    packs: Packs<'a>,
    batch: DownloadBatch<'a>,
    /// The number that puts a download into the batch.
    batch_number: Option<u64>,
}

/// What the reads have found.
#[derive(Default)]
struct ReadResults {
    unlisted: Vec<File>,
    listing: GrowingList,
    notes: Vec<JobNote>,
    /// The files of a preheat that a pack may have too.
    packed: Vec<TaskId>,
}

impl JobSourceReads {
    /// Begins the first file, so that a wrong name or login is an error of the command.
    pub(super) async fn open(
        jobs: &Jobs,
        caller: Caller,
        is_pin: bool,
        files: Vec<Wanted>,
        resolved: Vec<NameResolution>,
        subjects: Vec<ResolvedName>,
    ) -> Result<Self, Error> {
        let first = files
            .first()
            .ok_or_else(|| Error::Invalid("there is no file".to_owned()))?;
        let begin_first = async || {
            let request = first.request().await?.for_preheat(!is_pin);
            let request = request.in_batch(first.folder().map(|_| seed()));
            begin(jobs, caller, request, first.is_named(), &|_| {}).await
        };
        let mut begun = begin_first().await;
        if waits_out(first, begun.as_ref().err()).await {
            begun = begin_first().await;
        }
        let lengths = files.iter().filter_map(|file| file.entry.length);
        let bytes = lengths.fold(0, u64::saturating_add);
        let first = match begun {
            Ok(begun) => Some(begun),
            // The cluster knows the file, so its name is right. The job waits for the source.
            Err(error) if error == unconfirmed_for_job() => None,
            Err(error) => return Err(source_error(jobs, first.name(), bytes, error).await),
        };
        Ok(Self {
            first,
            count: files.len(),
            is_unconfirmed: AtomicBool::new(files.iter().any(Wanted::is_unconfirmed)),
            has_exact_listing: AtomicBool::new(files.iter().any(Wanted::has_exact_listing)),
            bytes,
            files,
            resolved,
            subjects,
            caller,
            known: Mutex::default(),
            is_pin,
            hold: Mutex::default(),
        })
    }

    pub(super) fn feed(&self) -> SourceProgress {
        let begins_unconfirmed = self
            .first
            .as_ref()
            .is_some_and(|it| it.request.is_unconfirmed());
        SourceProgress {
            bytes: self.bytes,
            files: self.count,
            keeps_versions: self.is_pin,
            has_exact_listing: self.has_exact_listing.load(Ordering::Relaxed),
            is_unconfirmed: begins_unconfirmed || self.is_unconfirmed.load(Ordering::Relaxed),
            ..SourceProgress::default()
        }
    }

    pub(super) async fn run(mut self, jobs: Arc<Jobs>, id: u32, permit: OwnedSemaphorePermit) {
        let (first, mut changes) = (self.first.take(), jobs.subscribe());
        // These carry the credentials, so they are taken out here and dropped when the reads end.
        let files = std::mem::take(&mut self.files);
        let subjects = std::mem::take(&mut self.subjects);
        if let Some(job) = jobs.get(id) {
            self.hold = Mutex::new(UnsavedHold::new(job.spec.protection()));
        }
        let outcome = tokio::select! {
            outcome = Box::pin(self.read_all(&jobs, id, files, subjects, first)) => outcome,
            error = self.keep_listing(&jobs, id) => Err(error),
            _ = async { changes.wait_for(|all| all.get(&id).is_none_or(|job| !job.is_active())).await.is_ok() } => {
                jobs.reading.lock().remove(&id);
                return self.release(&jobs).await;
            }
        };
        let mut feed = self.feed();
        feed.resolved = std::mem::take(&mut self.resolved);
        drop(permit);
        if let Err(error) = outcome.and_then(|()| self.finish(&jobs, id, &mut feed)) {
            feed.error = Some(error.for_record());
        }
        conclude(&jobs, id, &feed);
        jobs.reading.lock().remove(&id);
        if self.is_pin {
            jobs.held_until_plan.lock().push(self.hold.into_inner());
            jobs.needs_plan.notify_one();
        } else {
            supervise(Arc::clone(&jobs), id).await;
            self.release(&jobs).await;
        }
    }

    /// Lets go of the files, because no host waits for them any more.
    async fn release(self, jobs: &Jobs) {
        drop(self.hold);
        // If this host is one of the job's, its plan holds the files too.
        jobs.wait_for_plan().await;
        return_to_packs(&jobs.cx.node, self.known.into_inner().packed).await;
    }

    /// Ends the list of the files, and writes the notes. The files are worth having without those.
    fn finish(&mut self, jobs: &Jobs, id: u32, feed: &mut SourceProgress) -> Result<(), Error> {
        let (known, record, key) = (self.known.get_mut(), &jobs.record, key_of(id));
        let mut listing = std::mem::take(&mut known.listing);
        listing.add(record, &key, feed, &known.unlisted)?;
        listing.finish(record, &key, feed)?;
        if let Err(error) = write_notes(record, &key, feed, &std::mem::take(&mut known.notes)) {
            warn!(
                job = id,
                "a job's names will not work during an outage: {error}"
            );
        }
        Ok(())
    }

    async fn read_all(
        &self,
        jobs: &Jobs,
        id: u32,
        files: Vec<Wanted>,
        mut subjects: Vec<ResolvedName>,
        mut first: Option<StartedFetch>,
    ) -> Result<(), Error> {
        let job = jobs
            .get(id)
            .ok_or_else(|| Error::Failed("the job has ended".to_owned()))?;
        let batch = DownloadBatch::new(jobs, &job, false);
        let batch_number = batch.join().map(u64::from);
        let (packs, mut pack_of) = Packs::of(&jobs.cx.node, self.caller, batch_number, &files);
        let cx = JobReadContext {
            jobs,
            id,
            in_flight: DownloadSemaphore::new(files.iter().any(|file| is_web(&file.entry.url))),
            packs,
            batch,
            batch_number,
        };
        if let Some(early) = first.as_ref().and_then(|it| it.request.batch()) {
            jobs.cx.node.hooks().journal().move_to_job(early, id);
        }
        // Unlike a vector, this frees each file's memory while the cache takes more.
        let files = LinkedList::from_iter(files).into_iter().enumerate();
        let reads = files.map(|(at, wanted)| {
            Box::pin(self.read(&cx, wanted, pack_of.remove(&at), first.take()))
        });
        let reads = cx.in_flight.run(reads).try_collect();
        let noting = of_listings(&jobs.notes, &mut subjects);
        let read_ahead = cx.packs.read_ahead().map(Ok);
        let read = tokio::try_join!(reads, read_ahead, noting.map(Ok::<_, Error>));
        cx.batch.end();
        let ((), (), mut noted) = read?;
        noted.extend(of_read(&jobs.notes, &subjects).await);
        let is_exact = subjects.iter().any(ResolvedName::has_exact_listing);
        self.has_exact_listing.store(is_exact, Ordering::Relaxed);
        self.known.lock().notes.extend(noted);
        Ok(())
    }

    /// Reads one file, for as long as [`Retries`] allows.
    async fn read(
        &self,
        cx: &JobReadContext<'_>,
        wanted: Wanted,
        pack: Option<Arc<Pack>>,
        mut begun: Option<StartedFetch>,
    ) -> Result<(), Error> {
        let mut retries = Retries::new(self.is_pin, wanted.part().is_some());
        let (jobs, id, reading) = (cx.jobs, cx.id, Mutex::new(ReadState::default()));
        if let Some(pack) = pack.as_ref().filter(|_| begun.is_none())
            && let Some(request) = Box::pin(cx.packs.request_for(pack, &wanted)).await
        {
            let request = self.marked(cx, request);
            begun = begin(jobs, self.caller, request, false, &|_| {}).await.ok();
        }
        drop(pack);
        let attempts = async {
            let mut is_retry = false;
            loop {
                let once = Box::pin(self.read_once(cx, &wanted, begun.take(), is_retry, &reading));
                let (Err(error), if_crowded) = cx.in_flight.attempt(once).await else {
                    return Ok(());
                };
                let attempt = reading.lock().end_attempt();
                let pause = retries.next(Instant::now(), &error, attempt).or(if_crowded);
                let error = source_error(jobs, wanted.name(), self.bytes, error).await;
                let Some(pause) = pause else {
                    return Err(error);
                };
                if !is_retry {
                    info!(
                        job = id,
                        "a job cannot read a file, and keeps trying: {}",
                        error.for_record()
                    );
                    is_retry = true;
                }
                sleep(pause).await;
            }
        };
        let bytes = || reading.lock().bytes_while_failing();
        jobs.stalls.watch(id, bytes, Box::pin(attempts)).await
    }

    const fn marked(&self, cx: &JobReadContext<'_>, request: Fetch) -> Fetch {
        request.for_preheat(!self.is_pin).in_batch(cx.batch_number)
    }

    async fn read_once(
        &self,
        cx: &JobReadContext<'_>,
        wanted: &Wanted,
        begun: Option<StartedFetch>,
        is_retry: bool,
        reading: &Mutex<ReadState>,
    ) -> Result<(), GetError> {
        let jobs = cx.jobs;
        let record = |step: FetchEvent<'_>| match step {
            FetchEvent::Requested(wait) => reading.lock().wait = Some(wait),
            FetchEvent::Started(_) => {}
            FetchEvent::Progress(bytes, _) => reading.lock().advance(bytes),
        };
        let begun = if let Some(begun) = begun {
            begun
        } else {
            let request = self.marked(cx, wanted.request().await?);
            // The source may have shown a later version before an earlier attempt failed.
            let takes_cached = wanted.is_named() && !is_retry;
            begin(jobs, self.caller, request, takes_cached, &record).await?
        };
        // The cluster may lack a part of such a version, so it is listed only when it is whole.
        let is_unconfirmed = begun.request.is_unconfirmed();
        let mut url = plain(&begun.request.url);
        url.truncate(url.floor_char_boundary(MAX_URL_BYTES));
        let list = |version, length| self.note(jobs, version, length, &url, wanted.base, reading);
        let watch = |step: FetchEvent<'_>| {
            if let FetchEvent::Started(started) = &step
                && let Some(length) = started.length
                && !is_unconfirmed
            {
                list((started.task, started.version), length);
            }
            record(step);
        };
        let unshared = || GetError::Usage {
            what: "the source's response cannot be shared between hosts".to_owned(),
        };
        let fetched = begun.finish(&jobs.cx.node, &self.hold, &watch).await?;
        let fetched = fetched.ok_or_else(unshared)?;
        wanted.compare_with_listing(fetched.version);
        self.is_unconfirmed
            .fetch_or(is_unconfirmed, Ordering::Relaxed);
        // Hosts often have a layer from another registry, so they need a note that this source holds it too. A data set
        // has too many files for a note on each.
        let with_supplier = wanted.part().is_some() || self.count <= MAX_PROVED;
        let proofs = jobs
            .cx
            .node
            .hooks()
            .proofs(fetched.task, with_supplier)
            .await;
        self.known.lock().notes.extend(proofs);
        list((fetched.file_task, fetched.version), fetched.length).ok_or_else(unshared)?;
        if !self.is_pin && PackedFile::of(&wanted.entry).is_some() {
            self.known.lock().packed.push(fetched.task);
        }
        cx.batch.add_file(fetched.length);
        Ok(())
    }

    /// Has a version listed. Returns `None` if the cache does not have it.
    fn note(
        &self,
        jobs: &Jobs,
        (task, version): (TaskId, VersionId),
        length: u64,
        url: &str,
        base: Option<DigestAddress>,
        reading: &Mutex<ReadState>,
    ) -> Option<()> {
        let store = jobs.cx.node.hooks().store()?;
        let current = store.summary(task).filter(|it| it.meta.version == version);
        let stored = current.or_else(|| store.summary(version_id(task, version)))?;
        let url = url_for_replicas(url, &stored);
        let digest = stored
            .about
            .digest
            .filter(|digest| TaskId::of_digest(digest) == task);
        let name = digest.map_or(ReplicaName::Task(task), ReplicaName::Content);
        let before = reading.lock().listed.replace((task, version));
        if before != Some((task, version)) {
            let file = File::new(name, version, length, url, base);
            self.known.lock().unlisted.push(file);
        }
        Some(())
    }

    async fn keep_listing(&self, jobs: &Jobs, id: u32) -> Error {
        loop {
            if let Err(error) = self.list(jobs, id) {
                return error;
            }
            let lists = self.known.lock().listing.additions;
            sleep(LIST_PAUSE.saturating_mul(1 + lists / 8).min(MAX_LIST_PAUSE)).await;
        }
    }

    /// Writes the files that have begun since the last call.
    fn list(&self, jobs: &Jobs, id: u32) -> Result<(), Error> {
        let (mut known, mut feed) = (self.known.lock(), self.feed());
        let files = std::mem::take(&mut known.unlisted);
        if known
            .listing
            .add(&jobs.record, &key_of(id), &mut feed, &files)?
        {
            write_feed(jobs, id, &feed)?;
        }
        Ok(())
    }
}

/// While its source is down, a file that `takes_cached` gets the cluster's version.
async fn begin(
    jobs: &Jobs,
    caller: Caller,
    request: Fetch,
    takes_cached: bool,
    watch: Watcher<'_>,
) -> Result<StartedFetch, GetError> {
    let request = request.in_background();
    let node = &jobs.cx.node;
    match Box::pin(fetch_and_hold::begin(node, caller, request.clone(), watch)).await {
        Err(error) if error == unconfirmed_for_job() && takes_cached => {
            let cached = Box::pin(fetch_and_hold::begin(
                node,
                caller,
                request.unconfirmed(),
                watch,
            ));
            cached.await.map_err(|_| error)
        }
        begun => begun,
    }
}

/// Waits if a store or hub has asked for a long pause. Returns whether it has.
async fn waits_out(wanted: &Wanted, error: Option<&GetError>) -> bool {
    let pause = error
        .and_then(GetError::pause)
        .filter(|_| !is_web(&wanted.entry.url));
    if let Some(pause) = pause {
        info!("the source of a job {pause}; waiting");
        sleep(pause.length).await;
    }
    pause.is_some()
}

pub(super) fn write_feed(jobs: &Jobs, id: u32, feed: &SourceProgress) -> Result<(), Error> {
    let mut next = draft(feed_key(&key_of(id)), Some(feed))?;
    // Skip one number, so that the number after each feed stays free for the failure after a restart.
    next.number = jobs.record.lock().next_number(unix_millis(), &next.key) + 1;
    let written = jobs.record.write(vec![next]);
    jobs.refresh();
    written
}

fn conclude(jobs: &Jobs, id: u32, feed: &SourceProgress) {
    let name = jobs
        .get(id)
        .map_or_default(|job| job.name().for_node().clone());
    match (&feed.error, &feed.end) {
        (Some(error), _) => warn!(job = id, "the job for {name} has failed: {error}"),
        (None, Some(end)) => info!(job = id, "{name} is ready on {} hosts", end.ready),
        (None, None) => {}
    }
    if let Err(error) = write_feed(jobs, id, feed) {
        warn!(job = id, %error, "cannot record the job's state");
    }
}

/// Waits until the hosts have what this one has read, and records the end of a preheat.
pub(super) async fn supervise(jobs: Arc<Jobs>, id: u32) {
    let (mut best, mut gained) = (0, Instant::now());
    while let Some(job) = jobs
        .get(id)
        .filter(|job| job.is_active() && !job.spec.is_pin)
    {
        let Some(view) = survey::views(&jobs, vec![Arc::clone(&job)]).await.pop() else {
            return;
        };
        if view.done_bytes != best {
            (best, gained) = (view.done_bytes, Instant::now());
        }
        if let Some(feed) = lifecycle::of_preheat(&job, view, gained.elapsed(), unix_millis()) {
            return conclude(&jobs, id, &feed);
        }
        sleep(SURVEY_PAUSE).await;
    }
}
