//! Local callers: finds the task of each, and tells it what it may have. `serve` runs one caller from start to end.

mod admission;
mod audit;
mod bypassed;
mod direct;
mod direct_sink;
mod guests;
mod hub_check;
mod job;
mod patience;
mod replica;
mod reported;
mod runs;
mod serve;
mod session;
mod wait_reason;
mod waits;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{Applicant, CallerId, Credential, Decision, Destination, task_of};
use dfnode_api::claims::{ClaimRequest, OpenClaims};
use dfnode_api::get::{
    Claim, ContentName, Fetch, GetError, GetRequest, NO_VALIDATOR, SourcePolicy, WaitReasonCell,
};
use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_source::Redacted;
use dfnode_tracker::{BlockIndex, DownloadRequest, LocalTracker, Part, TaskId, VersionId};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tracing::debug;

use self::audit::Audit;
use self::bypassed::Bypassed;
use self::hub_check::HubCheck;
pub(crate) use self::job::DownloadJob;
use self::patience::Patience;
use self::reported::LastReported;
use self::runs::clip;
use self::serve::Stage;
use self::session::{Admission, Session};
use self::wait_reason::Stall;
use super::compat;
use super::context::Machines;
use super::reads::Reads;
use super::stats::Bypass;
use super::tasks::{Tasks, part_of, wanted};
use crate::hooks::Replica;

type Context = super::context::Context<Report>;

/// Maximum number of concurrent callers across all tasks.
const MAX_CALLERS: usize = 4096;
/// Maximum age at which [`GetRequest::seen`] counts as current.
const MAX_SEEN_AGE: Duration = Duration::from_secs(2);

/// A message from a caller's background task.
pub(super) enum Report {
    /// The caller asks how to go on, perhaps because it was moved out of a task.
    Route {
        job: DownloadJob,
        moved: Option<(TaskId, Destination)>,
        stage: oneshot::Sender<Stage>,
    },
    /// The caller asks whether this node has no peers.
    IsAlone(oneshot::Sender<bool>),
    /// The caller has left its task.
    Left(CallerId),
    /// A direct download has delivered this version, which the source named at that time. The caller learns of its
    /// success only after the reply, so that neither its next request nor a stop overtakes this.
    Bypassed(TaskId, VersionId, Instant, oneshot::Sender<()>),
    /// The caller has left a copy that is not the file that its hub names. The last such caller removes it.
    WrongCopy(TaskId, oneshot::Sender<()>),
    /// A granted claim was dropped, or its caller has joined the task.
    ClaimEnded(TaskId),
    /// The caller's download has ended.
    Ended,
    /// The store found a block damaged.
    Damaged { task: TaskId, block: BlockIndex },
}

/// All local callers.
pub(super) struct Callers {
    context: Context,
    /// The callers that are in a task.
    waiting: BTreeMap<CallerId, Waiting>,
    replicas: BTreeMap<CallerId, Replica>,
    claims: OpenClaims,
    /// The tasks that have callers.
    active: BTreeMap<TaskId, Stall>,
    /// The tasks whose new callers are yet to be judged.
    joined: VecDeque<TaskId>,
    /// The number of downloads, including the direct ones and those that wait for free space.
    running: usize,
    bypassed: Bypassed,
    last_number: u64,
    wait_reasons_published: Now,
}

/// A caller that waits for a task.
struct Waiting {
    request: Arc<Fetch>,
    /// The task that it asks for. It may wait for the previous version of that.
    asked_for: TaskId,
    has_secrets: bool,
    /// When the caller came, for the rule for versions.
    came: Now,
    admission: watch::Sender<Option<Admission>>,
    decision: watch::Sender<Decision>,
    wait_reason: WaitReasonCell,
    /// Present while the caller is in the common task of a digest.
    patience: Option<Patience>,
}

impl Callers {
    pub(super) fn new(context: Context, now: Now) -> Self {
        let (store, reports) = (context.store.clone(), context.clone());
        context.spawn(async move { store.tend_outside().await });
        context.spawn(async move {
            loop {
                let (task, block) = reports.store.next_lost().await;
                reports.report(Report::Damaged { task, block }).await;
            }
        });
        Self {
            bypassed: Bypassed::load(&context.data),
            context,
            waiting: BTreeMap::new(),
            replicas: BTreeMap::new(),
            claims: OpenClaims::default(),
            active: BTreeMap::new(),
            joined: VecDeque::new(),
            running: 0,
            last_number: 0,
            wait_reasons_published: now,
        }
    }

    /// Saves what the next start must know. Blocking.
    pub(super) fn save(&self) {
        self.bypassed.save();
    }

    /// The number of callers that are in a task.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.running > 0
    }

    /// The next task with a new caller to judge. The tracker's reads must start first: one of them may authorize the
    /// caller without a separate request.
    pub(super) fn poll_joined(&mut self) -> Option<TaskId> {
        self.joined.pop_front()
    }

    pub(super) fn handle_claim(&mut self, now: Now, machines: &mut Machines, claim: ClaimRequest) {
        let machines = (&mut machines.tracker, &machines.access);
        let key = &self.context.credential_key;
        self.claims.add(now, machines, key, claim);
    }

    pub(super) fn answer_claim(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        answer: (TaskId, Option<u64>),
    ) {
        if let Some(ended) = self.claims.answer(now, tracker, answer) {
            let report = self.context.report(Report::ClaimEnded(answer.0));
            self.context.spawn(async move {
                ended.cancelled().await;
                report.await;
            });
        }
    }

    /// Validates a caller's request and starts the download.
    pub(super) fn handle_get(
        &mut self,
        now: Now,
        machines: &mut Machines,
        tasks: &mut Tasks,
        job: DownloadJob,
    ) {
        if self.running >= MAX_CALLERS {
            job.sender.fail(GetError::Internal {
                what: "too many downloads at once on this node".to_owned(),
            });
            return;
        }
        // Another site's content would be cached under this URL for all callers.
        if has_host(&job.request) {
            let what = "`Host` is what the URL says; no header may say otherwise".to_owned();
            job.sender.fail(GetError::Usage { what });
            return;
        }
        if let Err(blocked) = self.context.policy.check_request(&job.request) {
            return job.sender.fail(blocked.into());
        }
        self.context.stats.downloads.add(1);
        self.context.activity.busy();
        self.running += 1;
        job.request.claim().into_iter().for_each(Claim::end);
        let stage = match compat::inherited(tasks, &job.request) {
            Some(inherited) => Stage::Inherit(Box::new(inherited)),
            None => self.route(now, machines, tasks, job.clone(), None),
        };
        self.context
            .spawn(serve::run(self.context.clone(), job, stage));
    }

    /// `is_alone` says whether this node has no peers.
    pub(super) fn handle_report(
        &mut self,
        now: Now,
        machines: &mut Machines,
        (tasks, reads): (&mut Tasks, &mut Reads),
        is_alone: bool,
        report: Report,
    ) {
        // A reply is lost only when the node stops.
        match report {
            Report::Route { job, moved, stage } => {
                drop(stage.send(self.route(now, machines, tasks, job, moved)));
            }
            Report::IsAlone(reply) => drop(reply.send(is_alone)),
            Report::Left(caller) => {
                self.waiting.remove(&caller);
                self.replicas.remove(&caller);
                if self.callers_of(caller.task).next().is_none() {
                    self.active.remove(&caller.task);
                }
                reads.forget_caller(caller);
                machines.access.leave(caller);
                tasks.leave(now, machines, caller);
            }
            Report::Bypassed(task, version, named, noted) => {
                self.bypassed.add(task, version, named);
                let _ = noted.send(());
            }
            Report::WrongCopy(task, removed) => {
                tasks.remove(now, machines, task);
                let _ = removed.send(());
            }
            Report::ClaimEnded(task) => machines.tracker.end_claim(now, &task),
            Report::Ended => self.running -= 1,
            Report::Damaged { task, block } => {
                tasks.handle_damaged(now, &mut machines.tracker, task, block);
            }
        }
    }

    /// Finds the task that a caller belongs to, and lets it join unless it wants the source alone.
    fn route(
        &mut self,
        now: Now,
        machines: &mut Machines,
        tasks: &mut Tasks,
        mut job: DownloadJob,
        moved: Option<(TaskId, Destination)>,
    ) -> Stage {
        if moved.is_none_or(|(_, to)| to == Destination::ThisHost)
            && machines
                .access
                .is_redirected_here(task_of(&job.request, None))
        {
            if job.request.allowlist().is_some() {
                let what = "it redirects to an address of this host, which pods may not reach";
                let what = what.to_owned();
                return Stage::Failed(GetError::Usage { what });
            }
            Arc::make_mut(&mut job.request).tag = self.context.here.tag(&job.request.tag);
        }
        let credential = Credential::of(&job.request, &self.context.credential_key);
        let owner = machines.access.owner_of(&job.request, credential);
        let (task, owner) = match moved {
            None | Some((_, Destination::ThisHost)) => {
                let task = task_of(&job.request, owner);
                (guests::first_task(tasks, &job.request, task), owner)
            }
            Some((from, Destination::OwnAuthority(why))) => {
                tasks.remove_remnant(now, machines, from);
                (self.separate(&job.request, from, why), None)
            }
            Some((_, Destination::Private)) => {
                let owner = owner.or_else(|| Some(credential.as_owner()));
                (task_of(&job.request, owner), owner)
            }
            Some((from, Destination::Previous)) => match tasks.open_previous(from) {
                Some(previous) => (previous, None),
                None => return Stage::Failed(GetError::NoSource),
            },
        };
        self.last_number += 1;
        let caller = CallerId {
            task,
            number: self.last_number,
        };
        job.sender.set_task(task);
        if job.request.source == SourcePolicy::Only {
            return Stage::Direct {
                caller,
                why: Bypass::SourceOnly,
                may_return: false,
            };
        }
        let applicant = Applicant::new(Arc::clone(&job.request), credential, job.caller.uid);
        machines.access.enter(caller, applicant, owner);
        let asked_for = match moved {
            Some((from, Destination::Previous)) => from,
            Some(_) | None => task,
        };
        let session = self.join(now, machines, tasks, (caller, asked_for), credential, job);
        Stage::Cached(Box::new(session))
    }

    /// Adds a caller to its task.
    fn join(
        &mut self,
        now: Now,
        machines: &mut Machines,
        tasks: &mut Tasks,
        (caller, asked_for): (CallerId, TaskId),
        credential: Credential,
        job: DownloadJob,
    ) -> Session {
        let (task, request) = (caller.task, &job.request);
        debug!(url = %Redacted(&request.url), task = %task.short(), "download begins");
        let reader = self.context.store.reader(task);
        let held = self.context.store.held(task).map(|held| held.byte_runs());
        let progress = self.context.store.progress(task);
        let had = progress
            .map(|progress| progress.borrow().byte_runs())
            .unwrap_or_default();
        let audit = Audit::new(
            self.context.clone(),
            task,
            &clip(&had, &wanted(request.range, None)),
        );
        let seen = just_seen(request);
        if let Some((version, _)) = seen {
            machines.access.authorize(now, caller, version);
        }
        let state = tasks.enter(now, machines, caller, Arc::clone(request));
        let reported = LastReported::at(now, &state.borrow(), held.unwrap_or_default());
        let asked = seen.map(|(_, asked)| asked);
        let came = request.claim().map(Claim::began).or(asked);
        let (decide, decision) = watch::channel(Decision::Pending);
        let (admit, admission) = watch::channel(None);
        let waiting = Waiting {
            request: Arc::clone(request),
            asked_for,
            has_secrets: credential.is_secret(),
            came: came.map_or(now, |came| Clock::at(came).min(now)),
            admission: admit,
            decision: decide,
            wait_reason: job.sender.wait_reason(),
            patience: guests::patience_of(now, request, task),
        };
        self.register(now, machines, tasks, task, &waiting, part_of(request));
        tasks.report_limit(now, &mut machines.tracker, &task);
        self.waiting.insert(caller, waiting);
        self.active
            .entry(task)
            .or_insert_with(|| Stall::new(now, 0));
        self.joined.push_back(task);
        Session {
            context: self.context.clone(),
            caller,
            request: job.request,
            sender: job.sender,
            state,
            decision,
            admission,
            reported,
            audit,
            hub_check: HubCheck::default(),
            reader,
            has_waited: false,
        }
    }

    /// Registers a caller with the tracker, for `part` of the file.
    fn register(
        &self,
        now: Now,
        machines: &mut Machines,
        tasks: &Tasks,
        task: TaskId,
        waiting: &Waiting,
        part: Option<Part>,
    ) {
        let (request, is_previous) = (&waiting.request, tasks.is_previous(task));
        // A previous version is what it is, like content that is named by its digest.
        let previous = tasks.meta(task).filter(|_| is_previous);
        let named = request.content.as_ref().map(ContentName::version);
        let download = DownloadRequest {
            can_read: request.source != SourcePolicy::Never && !is_previous,
            credentialed: waiting.has_secrets,
            named: named.or_else(|| previous.map(|meta| meta.version)),
            seen: just_seen(request).map(|(version, _)| version),
            max_age: request
                .max_age
                .unwrap_or_else(|| self.context.settings.borrow().max_age()),
            part,
        };
        machines
            .tracker
            .register_since(now, task, download, waiting.came);
    }

    /// Registers again the callers of a task that the tracker has forgotten.
    pub(super) fn register_again(
        &self,
        now: Now,
        machines: &mut Machines,
        tasks: &Tasks,
        task: TaskId,
    ) {
        self.register_replicas(now, &mut machines.tracker, task);
        for (_, waiting) in self.callers_of(task) {
            self.register(
                now,
                machines,
                tasks,
                task,
                waiting,
                part_of(&waiting.request),
            );
        }
    }

    /// Registers a caller of a range for the whole file.
    pub(super) fn register_whole(
        &self,
        now: Now,
        machines: &mut Machines,
        tasks: &Tasks,
        caller: CallerId,
    ) {
        let waiting = self.waiting.get(&caller);
        if let Some(waiting) = waiting.filter(|waiting| waiting.request.range.is_some()) {
            self.register(now, machines, tasks, caller.task, waiting, None);
        }
    }

    /// Makes a caller accept only what the source names from now on.
    pub(super) fn revalidate(
        &mut self,
        now: Now,
        machines: &mut Machines,
        tasks: &Tasks,
        caller: CallerId,
    ) {
        if let Some(waiting) = self.waiting.get_mut(&caller) {
            Arc::make_mut(&mut waiting.request).max_age = Some(Duration::ZERO);
            waiting.came = now;
        }
        if let Some(waiting) = self.waiting.get(&caller) {
            self.register(
                now,
                machines,
                tasks,
                caller.task,
                waiting,
                part_of(&waiting.request),
            );
        }
    }

    /// Tells a caller's session whether it may read.
    pub(super) fn publish_decision(&self, caller: CallerId, decision: Decision) {
        if let Some(waiting) = self.waiting.get(&caller) {
            waiting.decision.send_replace(decision);
        }
    }

    fn callers_of(&self, task: TaskId) -> impl Iterator<Item = (CallerId, &Waiting)> {
        let callers = self.waiting.range(CallerId::all_of(task));
        callers.map(|(caller, waiting)| (*caller, waiting))
    }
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
