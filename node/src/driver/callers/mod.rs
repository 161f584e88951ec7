//! Local callers: how they join a task, and how they leave it.

pub(super) mod admission;
pub(super) mod audit;
pub(super) mod direct;
pub(super) mod direct_sink;
pub(super) mod runs;
pub(super) mod session;
pub(super) mod wait_reason;

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_source::check_scheme;
use dfnode_store::Returns;
use dfnode_tracker::{DownloadRequest, Part, TaskId, Tracker as _, VersionId, WaitReason};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, info_span};

use self::audit::Audit;
use self::runs::clip;
use self::session::{LastReported, Left, Pump, wanted};
use super::access::{AccessDecision, Credential, task_of};
use super::tasks::{Destination, Entry, FileState, Waiting};
use super::{Driver, Report};
use crate::get::{
    Caller, ContentName, DownloadSender, GetError, GetRequest, NO_VALIDATOR, SourcePolicy,
};

/// Maximum number of concurrent callers across all tasks.
const MAX_CALLERS: usize = 4096;
/// A caller waits for free space as long as its download would take at this rate, up to [`MAX_SPACE_WAIT`]. Waiting
/// pays because a direct download costs the source another full copy.
const SPACE_WAIT_BYTES_PER_SEC: u64 = 100_000_000;
const MAX_SPACE_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of tasks that are known to redirect to a host-local URL.
const MAX_REDIRECTED_HERE: usize = 4096;
/// Maximum age at which [`GetRequest::seen`] counts as current.
const MAX_SEEN_AGE: Duration = Duration::from_secs(2);

/// A caller's history of waiting for free space.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SpaceRetries {
    /// Whether it has already waited once.
    pub(super) has_waited: bool,
    /// Its failed returns from a direct download to the cache.
    pub(super) returns: Returns,
}

/// A request with its caller and the channel for its events.
pub(crate) struct DownloadJob {
    pub(crate) caller: Caller,
    pub(crate) request: Arc<GetRequest>,
    pub(crate) sender: DownloadSender,
}

impl Driver {
    /// Validates a caller's request and starts the download.
    pub(super) fn handle_get(&mut self, now: Now, job: DownloadJob) {
        if self.tasks.callers() + self.directs >= MAX_CALLERS {
            job.sender.fail(GetError::Internal {
                what: "too many downloads at once on this node".to_owned(),
            });
            return;
        }
        if let Err(unknown) = check_scheme(&job.request.url) {
            let what = unknown.to_string();
            job.sender.fail(GetError::Usage { what });
            return;
        }
        // Another site's content would be cached under this URL for all callers.
        if has_host(&job.request) {
            let what = "`Host` is what the URL says; no header may say otherwise".to_owned();
            job.sender.fail(GetError::Usage { what });
            return;
        }
        self.context.stats.downloads.add(1);
        self.begin_or_inherit(now, job);
    }

    /// Starts the download for a valid request.
    pub(super) fn begin(&mut self, now: Now, mut job: DownloadJob) {
        let known = &self.redirected_here;
        if !known.is_empty() && known.contains(&task_of(&job.request, None)) {
            Arc::make_mut(&mut job.request).tag = self.context.here.tag(&job.request.tag);
        }
        let credential = Credential::of(&job.request, &self.context.credential_key);
        let owner = self.owner_of(&job.request, credential);
        let task = task_of(&job.request, owner);
        if job.request.source == SourcePolicy::Only {
            self.get_direct(task, credential, job, None);
        } else {
            self.join(now, task, owner, credential, job, SpaceRetries::default());
        }
    }

    /// Sends later requests like this one to the task with this host's marker.
    pub(super) fn note_host_local(&mut self, request: &GetRequest) {
        if self.redirected_here.len() >= MAX_REDIRECTED_HERE {
            self.redirected_here.pop_first();
        }
        self.redirected_here.insert(task_of(request, None));
    }

    /// Starts a direct download, on request or because the cache cannot serve the caller. With `space_retries`, the download
    /// may return to the cache once there is free space.
    fn get_direct(
        &mut self,
        task: TaskId,
        credential: Credential,
        job: DownloadJob,
        space_retries: Option<SpaceRetries>,
    ) {
        let number = self.tasks.next_caller();
        let id = short_id(number, task);
        info!(id, task = %task.short(), "download from the source alone begins");
        job.sender.wait_reason().set(Some(WaitReason::Source));
        self.directs += 1;
        let context = self.context.clone();
        let space = space_retries.map(|space_retries| {
            context
                .store
                .places()
                .watch(Some(task), space_retries.returns)
        });
        self.context.spawn(async move {
            let back = Box::pin(direct::run(&context, task, id, job, space)).await;
            context.report(Report::DirectEnded).await;
            if let Some((job, returns)) = back {
                let report = Report::WaitedForSpace {
                    task,
                    credential,
                    job: Box::new(job),
                    returns,
                };
                context.report(report).await;
            }
        });
    }

    /// Delays a caller, then lets it try the cache again.
    fn wait_for_space(
        &mut self,
        task: TaskId,
        credential: Credential,
        bytes: u64,
        job: DownloadJob,
        returns: Returns,
    ) {
        let delay = Duration::from_millis(bytes / (SPACE_WAIT_BYTES_PER_SEC / 1000));
        let delay = delay.min(MAX_SPACE_WAIT);
        job.sender.wait_reason().set(Some(WaitReason::Room));
        let timeout = job.request.timeout.unwrap_or(Duration::MAX);
        self.directs += 1;
        let context = self.context.clone();
        self.context.spawn(async move {
            let stays = tokio::select! {
                () = job.sender.gone() => false,
                () = context.stop.cancelled() => false,
                () = sleep(delay) => true,
                () = sleep(timeout) => {
                    job.sender.fail(GetError::Timeout);
                    false
                }
            };
            context.report(Report::DirectEnded).await;
            if stays {
                let job = Box::new(job);
                let report = Report::WaitedForSpace {
                    task,
                    credential,
                    job,
                    returns,
                };
                context.report(report).await;
            }
        });
    }

    /// Adds a caller to a task.
    pub(super) fn join(
        &mut self,
        now: Now,
        task: TaskId,
        owner: Option<Credential>,
        credential: Credential,
        job: DownloadJob,
        space_retries: SpaceRetries,
    ) {
        let DownloadJob {
            caller,
            request,
            sender,
        } = job;
        let takes_pipe = request.pipe && request.source != SourcePolicy::Never;
        let number = self.tasks.next_caller();
        let id = short_id(number, task);
        let default_limit = self.context.limits.task;
        let entry = self
            .tasks
            .entries
            .entry(task)
            .or_insert_with(|| Entry::new(None, default_limit));
        entry.note_caller(&request, caller.uid, credential, owner);
        let had = self
            .context
            .store
            .progress(task)
            .map(|progress| progress.borrow().byte_runs())
            .unwrap_or_default();
        let cached = clip(&had, &wanted(request.range, None));
        // The source has just authorized this caller for that version.
        if let Some((version, _)) = just_seen(&request) {
            entry
                .authorizations
                .grant(now, version, (credential, caller.uid));
        }
        let access = watch::Sender::new(AccessDecision::Pending);
        let admission = watch::Sender::new(None);
        let wait_reason = sender.wait_reason();
        let pump = Pump {
            id: id.clone(),
            task,
            sender,
            access: access.subscribe(),
            request: Arc::clone(&request),
            source: self.context.source.clone(),
            admission: admission.subscribe(),
            stop: self.context.stop.clone(),
            audit: Audit::new(self.context.clone(), task, &cached),
            reported: LastReported::at(now, &entry.state.borrow(), had),
            state: entry.state.subscribe(),
            stats: Arc::clone(&self.context.stats),
            takes_pipe,
            has_waited: space_retries.has_waited,
        };
        info!(id, task = %task.short(), host = request.url.host_str().unwrap_or_default(), "download begins");
        let part = part_of(&request);
        let came = just_seen(&request).map_or(now, |(_, asked)| Clock::at(asked).min(now));
        let waiting = Waiting {
            came,
            admission,
            destination: Destination::Private,
            request,
            credential,
            uid: caller.uid,
            access,
            space_retries,
            wait_reason,
            asked: false,
            check: None,
            refused: false,
        };
        self.tasks.enter(now, &task, number, waiting);
        self.tasks.adjust_limit(&task, default_limit);
        let context = self.context.clone();
        self.context
            .spawn_in(info_span!("download", id), async move {
                let left = pump.run().await;
                context
                    .report(Report::CallerLeft {
                        task,
                        caller: number,
                        left,
                    })
                    .await;
            });
        if let Some(entry) = self.tasks.entries.get_mut(&task) {
            entry
                .pin
                .get_or_insert_with(|| self.context.store.pin(task));
        }
        self.context.activity.busy();
        self.ask_for_room(task);
        self.ensure_file(now, task);
        self.recall_previous(now, task);
        self.register(now, task, number, part);
        self.report_limit(now, &task);
        // Start the tracker's reads first: one of them may authorize this caller without a separate request.
        self.drain(now);
        self.admit_callers(now, task);
        self.decide_access(now, task);
    }

    /// Forces a new reservation if the current one covers only the ranges of earlier callers.
    fn ask_for_room(&mut self, task: TaskId) {
        let entry = self.tasks.entries.get_mut(&task);
        if let Some(entry) = entry.filter(|entry| matches!(entry.file, FileState::Ready))
            && self.context.store.is_part(task)
        {
            entry.file = FileState::Absent;
        }
    }

    /// Registers a caller with the tracker, for `part` of the file.
    pub(super) fn register(&mut self, now: Now, task: TaskId, caller: u64, part: Option<Part>) {
        let entry = self.tasks.entries.get(&task);
        let Some((entry, waiting)) = entry.zip(entry.and_then(|entry| entry.callers.get(&caller)))
        else {
            return;
        };
        let request = &waiting.request;
        // A previous version is what it is, like content that is named by its digest.
        let previous = entry.meta.as_ref().filter(|_| entry.is_previous);
        let named = request.content.as_ref().map(ContentName::version);
        let wish = DownloadRequest {
            can_read: request.source != SourcePolicy::Never && !entry.is_previous,
            credentialed: waiting.credential.is_secret(),
            named: named.or_else(|| previous.map(|meta| meta.version)),
            seen: just_seen(request).map(|(version, _)| version),
            max_age: request.max_age.unwrap_or(self.context.max_age),
            part,
        };
        self.tracker.register_since(now, task, wish, waiting.came);
    }

    /// Lets a caller that was moved out of `task` join the task that it belongs to.
    fn rejoin(
        &mut self,
        now: Now,
        task: TaskId,
        (credential, destination): (Credential, Destination),
        job: DownloadJob,
    ) {
        let (task, owner) = match destination {
            Destination::ThisHost => return self.begin(now, job),
            Destination::Private => {
                let owner = self.owner_of(&job.request, credential);
                let owner = owner.unwrap_or_else(|| credential.as_owner());
                (task_of(&job.request, Some(owner)), Some(owner))
            }
            Destination::Previous => {
                let previous = self.previous_of(task);
                let Some(entry) = self.tasks.entries.get_mut(&previous) else {
                    return job.sender.fail(GetError::NoSource);
                };
                entry.is_previous = true;
                (previous, None)
            }
        };
        self.join(now, task, owner, credential, job, SpaceRetries::default());
    }

    /// Handles a caller that finished, failed, disconnected or must be served another way.
    pub(super) fn handle_caller_left(&mut self, now: Now, task: TaskId, caller: u64, left: Left) {
        let Some(waiting) = self.tasks.leave(&task, caller) else {
            return;
        };
        self.tasks.adjust_limit(&task, self.context.limits.task);
        let caller = Caller { uid: waiting.uid };
        let request = waiting.request;
        match left {
            Left::Done => {}
            Left::Moved(sender) => {
                let job = DownloadJob {
                    caller,
                    request,
                    sender,
                };
                self.rejoin(now, task, (waiting.credential, waiting.destination), job);
            }
            Left::NoSpace { sender, bytes } => {
                let job = DownloadJob {
                    caller,
                    request,
                    sender,
                };
                let returns = waiting.space_retries.returns;
                let part = wanted(part_of(&job.request), Some(bytes));
                let bytes = part.end - part.start;
                self.wait_for_space(task, waiting.credential, bytes, job, returns);
            }
            Left::Through { sender, reached } => {
                let job = DownloadJob {
                    caller,
                    request,
                    sender,
                };
                // Without peers, returning to the cache would only read the delivered bytes from the source again.
                let is_alone = self.gossip.members().next().is_none();
                let space_retries = reached.filter(|_| !is_alone).map(|reached| {
                    let mut space_retries = waiting.space_retries;
                    space_retries.returns.lost(reached);
                    space_retries
                });
                self.get_direct(task, waiting.credential, job, space_retries);
            }
        }
        let is_last = self
            .tasks
            .entries
            .get(&task)
            .is_none_or(|entry| entry.callers.is_empty());
        if is_last {
            let _always_told = self.tasks.touch(&task);
            self.context.store.touch(task);
            let is_stored = self.context.store.progress(task).is_some();
            if let Some(entry) = self.tasks.entries.get_mut(&task) {
                entry.pin = None;
                entry.close_file();
            }
            if !is_stored {
                self.tasks.entries.remove(&task);
            }
            self.tracker.service_down(now, &task);
        }
    }
}

/// The range to fetch for a request. Checking a digest requires the whole file.
pub(super) fn part_of(request: &GetRequest) -> Option<Part> {
    request.range.filter(|_| request.digest.is_none())
}

/// The version that the source has just named to the caller.
fn just_seen(request: &GetRequest) -> Option<(VersionId, Instant)> {
    request
        .seen
        .filter(|(version, asked)| *version != NO_VALIDATOR && asked.elapsed() < MAX_SEEN_AGE)
}

fn has_host(request: &GetRequest) -> bool {
    let mut names = request.headers.iter().map(|(name, _)| name.trim());
    names.any(|name| name.eq_ignore_ascii_case("host"))
}

/// A download id that is short enough for every log line.
fn short_id(number: u64, task: TaskId) -> String {
    format!("{number:04x}{:02x}", task.as_bytes()[0])
}
