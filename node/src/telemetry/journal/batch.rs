//! Keeps *batches*: the downloads of one folder, model or job, which people see as one.
//!
//! `get` and jobs report their batches, and so know the totals. The node infers the others from the URLs that a client
//! of the proxy or a volume asks for, and their totals grow with each file.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::task_of;
use dfnode_api::get::{Caller, Fetch, GetError, Outcome};
use dfnode_api::names::Audience;
use dfnode_base::ambient::{Clock, seed, unix_millis};
use dfnode_http::ExpiringMap;
use dfnode_source::hubs::HubPath;
use dfnode_source::pack::is_in_store;
use dfnode_tracker::TaskId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use url::Url;

use super::record::{Record, Request};
use super::sum::Sum;
use super::{Journal, RateSamples, recent_rates};

/// The limit on batches. Those that tell least are forgotten first.
const MAX_BATCHES: usize = 128;
/// A batch of `get` counts as abandoned if it has neither a report nor a download for this long.
const MAX_SILENCE_MS: u64 = 5000;
/// An inferred batch runs for this long after its last download, and is continued by one that begins within the gap.
const LINGER_MS: u64 = 1000;
const MAX_GAP_MS: u64 = 10_000;
/// Up to this many objects of a store are shown by themselves, unless somebody has asked for their folder.
const FEW_FILES: u64 = 5;
/// For how long a listing shows that its caller may know the folder.
const LISTING_LIFETIME: Duration = Duration::from_mins(10);

/// How far the owner of a batch is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    /// The files that are listed so far.
    pub files: u64,
    /// Those that are done.
    pub done_files: u64,
    /// The length of the listed files, if it is known.
    pub bytes: Option<u64>,
    /// The length of those that are done.
    pub done_bytes: u64,
    /// Whether further files may follow.
    pub is_growing: bool,
}

/// A batch as the views see it.
#[derive(Debug, Clone)]
pub struct BatchRecord {
    /// What its downloads name it by.
    pub number: u64,
    /// All its downloads as one. The task is an id that the same batch has on other hosts.
    pub sum: Record,
    /// How many further names its job has.
    pub more_names: usize,
    /// Its files.
    pub totals: Totals,
    /// Whether some of them have come in packs.
    pub has_packs: bool,
    /// Whether its caller has got bytes of one of its files. Its totals prove nothing, because the caller reports them.
    pub has_read: bool,
    /// The last of its downloads that has had an error.
    pub troubled: Option<Record>,
}

/// A job's batch on this host.
#[derive(Debug, Clone)]
pub struct JobBatch {
    /// The job's id, which is also the batch's number.
    pub job: u32,
    /// The URL of its first folder or model.
    pub url: Url,
    /// How many further names it has.
    pub more_names: usize,
    /// Whether this host copies from peers, and does not read the source.
    pub is_copy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Owner {
    Command,
    Job,
    /// Nobody reports the batch. Its downloads have this bucket or model in common.
    Inferred(Url),
}

#[derive(Debug, Clone)]
pub(super) struct Batch {
    number: u64,
    id: TaskId,
    owner: Owner,
    request: Request,
    /// The URL of its folder or model.
    url: Url,
    more_names: usize,
    /// Whether its name becomes public with the first public file below it.
    may_publish: bool,
    began_unix_ms: u64,
    /// The time of its last report or ended download.
    last_unix_ms: u64,
    totals: Option<Totals>,
    outcome: Option<Outcome>,
    ended: Sum,
    has_packs: bool,
    has_read: bool,
    troubled: Option<Record>,
    readings: Arc<Mutex<RateSamples>>,
}

#[derive(Debug)]
pub(super) struct Batches {
    all: Vec<Batch>,
    /// The id and the audience of each folder that a user has lately listed, by a hash of the user and the URL.
    listed: ExpiringMap<[u8; 32], (TaskId, Audience)>,
}

impl Default for Batches {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            listed: ExpiringMap::new(LISTING_LIFETIME),
        }
    }
}

fn id_of(what: &[u8]) -> TaskId {
    TaskId::from_bytes(blake3::derive_key("dfnode 1 batch", what))
}

/// The id of a folder's batches. Whoever has it learns other hosts' figures, so public and private ones differ.
fn id_of_folder(url: &Url, is_private: bool) -> TaskId {
    let task = task_of(&Fetch::new(url.clone()), None);
    id_of(&[&task.as_bytes()[..], &[is_private.into()]].concat())
}

fn listing_key(uid: u32, url: &Url) -> [u8; 32] {
    blake3::hash(format!("{uid} {url}").as_bytes()).into()
}

fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or(url)
}

/// The model or bucket of a file, and the model or folder that it lies in.
fn surroundings(url: &Url) -> Option<(Url, Url)> {
    if let Some(place) = HubPath::of_pinned(url) {
        let model = place.at(&place.revision, "").url().ok()?;
        return Some((model.clone(), model));
    }
    let (mut bucket, mut folder) = (url.clone(), url.clone());
    bucket.set_path("/");
    folder.set_path(&url.path()[..=url.path().rfind('/')?]);
    is_in_store(url).then_some((bucket, folder))
}

impl Journal {
    /// Notes that the user `uid` has listed `url`, for which the node has `sent` this request.
    pub(crate) fn note_listing(&self, uid: u32, url: &Url, sent: &Fetch) {
        let audience = Audience::of_request(sent, uid);
        let id = id_of_folder(&sent.url, audience != Audience::Everybody);
        let key = listing_key(uid, url);
        self.0.lock().batches.listed.insert(key, (id, audience));
    }

    /// Begins or updates the batch of a command. Unless its user has listed `url`, only that user sees it, on this host.
    pub(crate) fn report(
        &self,
        caller: Caller,
        number: u64,
        url: &Url,
        totals: Totals,
        outcome: Option<Outcome>,
    ) {
        let batches = &mut self.0.lock().batches;
        if batches.get(number).is_none() {
            let own = || {
                (
                    id_of(&seed().to_le_bytes()),
                    Audience::Users(vec![caller.uid]),
                )
            };
            let listed = batches.listed.get(&listing_key(caller.uid, url));
            let (id, audience) = listed.unwrap_or_else(own);
            let request = Request::of(caller, &Fetch::new(url.clone()), audience);
            batches.insert(Batch::new(number, id, Owner::Command, request, url.clone()));
        }
        let is_own = |it: &&mut Batch| it.owner == Owner::Command && it.request.caller == caller;
        if let Some(batch) = batches.get(number).filter(is_own) {
            (batch.totals, batch.outcome) = (Some(totals), outcome);
            batch.last_unix_ms = unix_millis();
        }
    }

    /// Begins the batch of a job anew. It shows once it has a download.
    pub fn begin_job(&self, job: &JobBatch) {
        let (number, url) = (u64::from(job.job), job.url.clone());
        let request = Fetch::new(url.clone()).in_background();
        let mut request = Request::of(Caller::REMOTE, &request, Audience::OPERATORS);
        request.is_copy = job.is_copy;
        let id = id_of(&job.job.to_le_bytes());
        let batch = Batch {
            more_names: job.more_names,
            may_publish: true,
            ..Batch::new(number, id, Owner::Job, request, url)
        };
        let batches = &mut self.0.lock().batches;
        batches.all.retain(|it| it.number != number);
        batches.insert(batch);
    }

    /// Moves the downloads that name the number `early` into the batch of a job, whose id they could not know yet.
    pub fn move_to_job(&self, early: u64, job: u32) {
        let state = &mut *self.0.lock();
        for running in state.running.values() {
            let batch = &mut running.request.lock().batch;
            if *batch == Some(early) {
                *batch = Some(job.into());
            }
        }
        let ended = state.in_batches.iter_mut();
        for record in ended.filter(|it| it.request.batch == Some(early)) {
            record.request.batch = Some(job.into());
            state.batches.add(record);
        }
    }

    /// Updates the batch of a job.
    pub fn report_job(&self, job: u32, totals: Totals, outcome: Option<Outcome>) {
        if let Some(batch) = self.0.lock().batches.get(job.into()) {
            (batch.totals, batch.outcome) = (Some(totals), outcome);
            batch.last_unix_ms = unix_millis();
        }
    }
}

impl Batches {
    fn get(&mut self, number: u64) -> Option<&mut Batch> {
        self.all.iter_mut().rfind(|it| it.number == number)
    }

    fn insert(&mut self, batch: Batch) {
        let now = unix_millis();
        let worth = |it: &Batch| {
            let is_awaited = it.outcome.is_none()
                && (it.owner == Owner::Job || it.last_unix_ms + MAX_SILENCE_MS > now);
            (it.is_worth_a_row(&it.ended), is_awaited, it.last_unix_ms)
        };
        if self.all.len() >= MAX_BATCHES
            && let Some(least) = (0..self.all.len()).min_by_key(|at| worth(&self.all[*at]))
        {
            self.all.remove(least);
        }
        self.all.push(batch);
    }

    pub(super) fn all(&self) -> Vec<Batch> {
        self.all.clone()
    }

    /// Whether a download may be in the batch that it names.
    pub(super) fn admits(&mut self, number: u64, member: &Request) -> bool {
        // Only the daemon itself can ask in the background.
        member.is_background
            || self
                .get(number)
                .is_some_and(|it| it.owner == Owner::Command && it.request.caller == member.caller)
    }

    /// The batch of a prepared `request` whose caller reports none, unless that has asked for just this file.
    pub(super) fn infer(&mut self, request: &Fetch, member: &Request) -> Option<u64> {
        let is_one_of_many =
            request.is_for_proxy() || member.caller == Caller::POD || request.pack().is_some();
        let (top, url) = is_one_of_many.then(|| surroundings(&request.url))??;
        let (owner, may_publish) = (Owner::Inferred(top), !member.url.is_private());
        let now = unix_millis();
        let is_continued = |it: &&mut Batch| {
            (&it.owner, it.request.caller, it.may_publish) == (&owner, member.caller, may_publish)
                && it.last_unix_ms + MAX_GAP_MS > now
        };
        if let Some(batch) = self.all.iter_mut().rfind(is_continued) {
            batch.last_unix_ms = now;
            return Some(batch.number);
        }
        let (number, id) = (seed() | 1 << 32, id_of_folder(&url, !may_publish));
        let audience = Audience::Users(vec![member.caller.uid]);
        let request = Request::of(member.caller, &Fetch::new(url.clone()), audience);
        self.insert(Batch {
            may_publish,
            ..Batch::new(number, id, owner, request, url)
        });
        Some(number)
    }

    /// Counts a download that has ended.
    pub(super) fn add(&mut self, record: &Record) {
        let batch = record.request.batch.and_then(|number| self.get(number));
        if let Some(batch) = batch.filter(|it| it.counts(record)) {
            batch.note(record);
            batch.ended.add(record);
            if batch.outcome.is_none() {
                batch.last_unix_ms = unix_millis();
            }
        }
    }
}

impl Batch {
    fn new(number: u64, id: TaskId, owner: Owner, request: Request, url: Url) -> Self {
        Self {
            number,
            id,
            owner,
            request,
            url,
            more_names: 0,
            may_publish: false,
            began_unix_ms: unix_millis(),
            last_unix_ms: unix_millis(),
            totals: None,
            outcome: None,
            ended: Sum::default(),
            has_packs: false,
            has_read: false,
            troubled: None,
            readings: Arc::new(Mutex::new(RateSamples::new())),
        }
    }

    /// A host that reads a job's files also waits for them as a copy.
    fn counts(&self, record: &Record) -> bool {
        record.request.batch == Some(self.number) && record.request.is_copy == self.request.is_copy
    }

    /// Takes from a download all but its figures.
    fn note(&mut self, record: &Record) {
        self.has_packs |= record.request.packed_files.is_some();
        self.request.local_limit = record.request.local_limit;
        let outcome = record.end.as_ref().map(|(_, outcome)| outcome);
        if !record.waits.errors.is_empty() && outcome != Some(&Outcome::Done) {
            self.troubled = Some(record.clone());
        }
        let url = without_query(record.request.url.for_node());
        let is_inside = |name: &str| url.starts_with(without_query(name));
        // A failed request must not widen the folder, whose id tells other hosts' figures.
        if outcome == Some(&Outcome::Done) && matches!(self.owner, Owner::Inferred(_)) {
            while !is_inside(self.request.url.for_node())
                && let Some(above) = self.url.path().trim_end_matches('/').rfind('/')
                && is_in_store(&self.url)
            {
                let path = self.url.path()[..=above].to_owned();
                self.url.set_path(&path);
                self.id = id_of_folder(&self.url, !self.may_publish);
                let name = dfnode_source::Redacted(&self.url).to_string();
                self.request.url = self.request.url.map(|_| name);
            }
        }
        self.has_read |= record.bytes != [0; 3] && is_inside(self.request.url.for_node());
        if self.may_publish
            && !record.request.url.is_private()
            && is_inside(self.request.url.for_node())
        {
            self.request.url.set_audience(Audience::Everybody);
        }
    }

    fn is_worth_a_row(&self, sum: &Sum) -> bool {
        match &self.owner {
            Owner::Command => true,
            Owner::Job => sum.running > 0 || sum.bytes != [0; 3] || self.troubled.is_some(),
            Owner::Inferred(top) if is_in_store(top) => self.has_packs || sum.files > FEW_FILES,
            Owner::Inferred(_) => sum.files > 1,
        }
    }

    /// When and how it has ended, if none of its downloads runs.
    fn end(&self, sum: &Sum) -> Option<(u64, Outcome)> {
        let idle_ms = unix_millis().saturating_sub(self.last_unix_ms);
        let outcome = match (&self.owner, &self.outcome) {
            (_, Some(outcome)) => outcome.clone(),
            _ if sum.running > 0 => return None,
            (Owner::Command, None) if idle_ms > MAX_SILENCE_MS => Outcome::Abandoned,
            // Such a client may look for optional files, and a failure has its own row in the list of problems.
            (Owner::Inferred(_), None) if idle_ms > LINGER_MS => Outcome::Done,
            (Owner::Command | Owner::Job | Owner::Inferred(_), None) => return None,
        };
        Some((self.last_unix_ms, outcome))
    }

    /// The batch with those of the `running` downloads that are its own, unless it has too few to be shown.
    pub(super) fn record(&self, running: &[Record]) -> Option<BatchRecord> {
        let (mut batch, mut sum, mut running_bytes) = (self.clone(), self.ended.clone(), 0_u64);
        for record in running.iter().filter(|it| self.counts(it)) {
            batch.note(record);
            sum.add(record);
            running_bytes = running_bytes.saturating_add(record.bytes[0] + record.bytes[1]);
        }
        if !batch.is_worth_a_row(&sum) {
            return None;
        }
        let end = batch.end(&sum);
        if let Some(totals) = self.totals {
            // The owner also knows of the files that were here already, but its report comes later.
            let fetched = sum.bytes[0].saturating_add(sum.bytes[1]);
            let done = totals.done_bytes.saturating_add(running_bytes);
            let done = done.min(totals.bytes.unwrap_or(u64::MAX));
            sum.bytes[2] = done.saturating_sub(fetched);
        }
        let mut record = sum.record(batch.request, self.began_unix_ms, end);
        record.task = Some(self.id);
        let now = Clock::now();
        let reading = self.readings.lock().take(now, record.bytes);
        if record.end.is_none() {
            let rates = recent_rates(reading, now, record.bytes);
            // A slow source may take longer than the window for one block.
            if rates != [0; 3] {
                record.rates = rates;
            }
        }
        let totals = self.totals.unwrap_or_else(|| Totals {
            files: sum.files,
            done_files: sum.done_files,
            bytes: record.length,
            done_bytes: 0,
            is_growing: record.end.is_none(),
        });
        let done = record.end.as_ref().filter(|it| it.1 == Outcome::Done);
        record.length = totals.bytes.or_else(|| done.map(|_| totals.done_bytes));
        Some(BatchRecord {
            number: self.number,
            sum: record,
            more_names: self.more_names,
            totals,
            has_packs: batch.has_packs,
            has_read: batch.has_read,
            troubled: batch.troubled,
        })
    }
}

impl Totals {
    /// How a batch has ended whose owner has tried all that it will.
    pub fn outcome(&self) -> Outcome {
        match self.files.saturating_sub(self.done_files) {
            0 if !self.is_growing => Outcome::Done,
            _ => Outcome::Failed(GetError::Cancelled),
        }
    }
}
