//! Accepts a caller's request, finds its task and adds the caller to that.

use std::sync::{Arc, Once};

use dfnode_api::access::{CallerAccess, CallerId, CredentialHash, Decision, ReroutedTask, task_of};
use dfnode_api::get::{Claim, GetError, GetRequest, SourcePolicy};
use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_source::{Redacted, authority};
use dfnode_store::version_id;
use dfnode_tracker::{TaskId, VersionId};
use tokio::sync::watch;
use tracing::debug;
use url::Url;

use super::background_events::NextStep;
use super::caller_request::DownloadJob;
use super::hub_check::HubCheck;
use super::last_report::LastReported;
use super::range_sets::clip;
use super::register::just_seen;
use super::session::Session;
use super::verification::UnverifiedRanges;
use super::wait_reason::StallTimer;
use super::{Callers, WaitingCaller, cross_authority, serve, sharer_file};
use crate::driver::context::StateMachines;
use crate::driver::legacy_host_local;
use crate::driver::stats::BypassReason;
use crate::driver::tasks::{Tasks, part_of, wanted};

/// Maximum number of concurrent callers across all tasks.
const MAX_CALLERS: usize = 4096;

/// Where a request has led.
#[derive(Clone, Copy)]
struct TaskAssignment {
    /// The caller in the task that serves it.
    caller: CallerId,
    /// The task of its URL.
    asked_for: TaskId,
    /// The earlier version that it gets in the place of that task's.
    earlier: Option<VersionId>,
}

impl Callers {
    /// Validates a caller's request and starts the download.
    pub(in crate::driver) fn handle_get(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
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
            let what = "a `Host` header cannot override the host in the URL; leave the header out"
                .to_owned();
            job.sender.fail(GetError::Usage { what });
            return;
        }
        if let Err(blocked) = self.context.policy.check_fetch(&job.request) {
            return job.sender.fail(blocked.into());
        }
        self.context.stats.downloads.add(1);
        self.context.activity.busy();
        self.running += 1;
        job.request.claim().into_iter().for_each(Claim::end);
        let stage = match legacy_host_local::inherited(tasks, &job.request) {
            Some(inherited) => NextStep::Inherit(Box::new(inherited)),
            None => self.route(now, machines, tasks, job.clone(), None),
        };
        self.context
            .spawn(serve::run(self.context.clone(), job, stage));
    }

    /// Finds the task that a caller belongs to, and lets it join unless it wants the source alone.
    pub(super) fn route(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        mut job: DownloadJob,
        moved: Option<(TaskId, ReroutedTask)>,
    ) -> NextStep {
        let mut common = task_of(&job.request, None);
        if moved.is_none_or(|(_, to)| to == ReroutedTask::ThisHost)
            && machines.access.is_redirected_here(common)
        {
            if job.request.allowlist().is_some() {
                let what = "it redirects to an address of this host, which pods may not reach";
                let what = what.to_owned();
                return NextStep::Failed(GetError::Usage { what });
            }
            Arc::make_mut(&mut job.request).tag = self.context.here.tag(&job.request.tag);
            common = task_of(&job.request, None);
        }
        if job.sender.output().has_started() {
            Arc::make_mut(&mut job.request).set_may_offer_draft(false);
        }
        let credential = CredentialHash::of(&job.request, &self.context.credential_key);
        let owner = machines.access.owner_of(&job.request, credential);
        let (asked_for, owner) = match moved {
            None | Some((_, ReroutedTask::ThisHost)) => {
                let task = owner.map_or(common, |_| task_of(&job.request, owner));
                (
                    cross_authority::first_task(tasks, &job.request, task),
                    owner,
                )
            }
            Some((from, ReroutedTask::OwnAuthority(why))) => {
                tasks.remove_remnant(now, machines, from);
                (self.separate(&job.request, from, why), None)
            }
            Some((_, ReroutedTask::Private)) => {
                let owner = owner.or_else(|| Some(credential.as_owner()));
                (task_of(&job.request, owner), owner)
            }
            Some((from, ReroutedTask::Earlier(..))) => (from, None),
        };
        let earlier = if let Some((_, ReroutedTask::Earlier(version, age))) = moved {
            let id = version_id(asked_for, version);
            machines.tracker.restore_confirmation(now, id, version, age);
            Some(version)
        } else {
            let is_aside = |it: &VersionId| self.context.store.has_all(version_id(asked_for, *it));
            job.request.version().filter(is_aside)
        };
        let task = earlier.map_or(asked_for, |version| version_id(asked_for, version));
        self.last_number += 1;
        let caller = CallerId {
            task,
            number: self.last_number,
        };
        job.sender.set_task(task);
        if earlier.is_some() {
            job.sender.set_file_task(asked_for);
        }
        if job.is_sparse || job.request.source == SourcePolicy::Only {
            return NextStep::Direct {
                caller,
                why: if job.is_sparse {
                    BypassReason::Sparse
                } else {
                    BypassReason::SourceOnly
                },
                may_return: false,
            };
        }
        if let Some(meta) = sharer_file::find(&self.context, &job) {
            return NextStep::Referenced(task, Box::new(meta));
        }
        let applicant = CallerAccess::new(Arc::clone(&job.request), credential, job.caller.uid);
        machines.access.enter(caller, applicant, owner);
        let place = TaskAssignment {
            caller,
            asked_for,
            earlier,
        };
        let session = self.join(now, machines, tasks, place, credential, job);
        NextStep::Cached(Box::new(session))
    }

    /// Adds a caller to its task.
    fn join(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        route: TaskAssignment,
        credential: CredentialHash,
        job: DownloadJob,
    ) -> Session {
        let TaskAssignment {
            caller,
            asked_for,
            earlier,
        } = route;
        let (task, request) = (caller.task, &job.request);
        debug!(url = %Redacted(&request.url), task = %task.short(), "download begins");
        let reader = self.context.store.reader(task);
        let held = self.context.store.held(task).map(|held| held.byte_runs());
        let progress = self.context.store.progress(task);
        let had = progress.map_or_default(|progress| progress.borrow().byte_runs());
        let audit = UnverifiedRanges::new(
            self.context.clone(),
            task,
            &clip(&had, &wanted(request.range, None)),
        );
        let seen = just_seen(request, machines.tracker.multiplier(now));
        // Only a response that the node reads itself can undo a refusal.
        if let Some((version, _)) = seen
            && !self.context.answers.refusals(request, None).own
        {
            machines.access.authorize(now, caller, version);
        }
        let state = tasks.enter(now, machines, caller, Arc::clone(request));
        let reported = LastReported::at(now, &state.borrow(), held.unwrap_or_default());
        let asked = seen.map(|(_, asked)| asked);
        let came = request.claim().map(Claim::began).or(asked);
        let (decide, decision) = watch::channel(Decision::Pending);
        let (admit, admission) = watch::channel(None);
        let owner = machines.access.owner(task);
        let waiting = WaitingCaller {
            request: Arc::clone(request),
            asked_for,
            file: owner.map_or(asked_for, |_| task_of(request, None)),
            earlier,
            comparison: Once::new(),
            is_compared: request.version().is_some(),
            has_secrets: credential.is_secret(),
            came: came.map_or(now, |came| Clock::at(came).min(now)),
            admission: admit,
            decision: decide,
            wait_reason: job.sender.wait_reason(),
            patience: cross_authority::patience_of(now, request, task),
        };
        tasks.publish(now, machines, asked_for);
        self.register(now, machines, task, &waiting, part_of(request));
        tasks.report_limit(now, &mut machines.tracker, &task);
        machines
            .tracker
            .set_source(now, &task, &server_of(&request.url));
        self.waiting.insert(caller, waiting);
        self.active
            .entry(task)
            .or_insert_with(|| StallTimer::new(now, 0));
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
            follows_draft: false,
        }
    }
}

pub(crate) fn has_host(request: &GetRequest) -> bool {
    let mut names = request.headers.iter().map(|(name, _)| name.trim());
    names.any(|name| name.eq_ignore_ascii_case("host"))
}

/// The server that `url` names, which for a store or hub may be its endpoint.
fn server_of(url: &Url) -> String {
    let endpoint = url.query_pairs().find(|(name, _)| name == "endpoint");
    let endpoint = endpoint.filter(|_| !url.scheme().starts_with("http"));
    let endpoint = endpoint.and_then(|(_, endpoint)| endpoint.parse().ok());
    authority(endpoint.as_ref().unwrap_or(url))
}
