//! The table of local callers. `task_lookup` finds the task of each, and `serve` runs one from start to end.

mod background_events;
mod bypassed_versions;
mod caller_request;
mod credential_versions;
mod cross_authority;
mod direct;
mod earlier_version;
mod fallback;
mod from_peers;
mod hub_check;
mod last_report;
mod option_futures;
mod peer_pace;
mod range_sets;
mod register;
mod replica_journal;
mod replication;
mod serve;
mod session;
mod session_stream;
mod sharer_file;
mod sink;
mod slow_authority_check;
mod stream;
mod task_lookup;
mod verification;
mod version_admission;
mod wait_reason;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Once};

use dfnode_api::access::{CallerId, Decision};
use dfnode_api::first_read_claims::{ClaimRequest, OpenClaims};
use dfnode_api::get::{Fetch, WaitReasonCell};
use dfnode_gossip::Now;
use dfnode_tracker::{LocalTracker, TaskId, VersionId};
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) use self::background_events::CallerReport;
use self::background_events::Context;
use self::bypassed_versions::BypassedVersions;
pub(crate) use self::caller_request::DownloadJob;
use self::credential_versions::VersionsByCredential;
use self::session::AdmittedVersion;
use self::slow_authority_check::AuthorityPaceMonitor;
pub(crate) use self::task_lookup::has_host;
use self::wait_reason::StallTimer;
use super::context::StateMachines;
use super::source_reads::SourceReads;
use super::tasks::Tasks;
use crate::replica_request::ReplicaRequest;

/// All local callers.
pub(super) struct Callers {
    context: Context,
    /// The callers that are in a task.
    waiting: BTreeMap<CallerId, WaitingCaller>,
    replicas: BTreeMap<CallerId, ReplicaRequest>,
    claims: OpenClaims,
    /// The tasks that have callers.
    active: BTreeMap<TaskId, StallTimer>,
    /// The tasks whose new callers are yet to be judged.
    joined: VecDeque<TaskId>,
    /// The number of downloads, including the direct ones and those that wait for free space.
    running: usize,
    bypassed: BypassedVersions,
    copies: VersionsByCredential,
    last_number: u64,
    wait_reasons_published: Now,
}

/// A caller that waits for a task.
struct WaitingCaller {
    request: Arc<Fetch>,
    /// The task that it asks for.
    asked_for: TaskId,
    /// That task without a credential.
    file: TaskId,
    /// The earlier version of that task, if it waits for one.
    earlier: Option<VersionId>,
    /// Starts the comparison with the versions that lie aside, which must end before it gets an unconfirmed one.
    comparison: Once,
    is_compared: bool,
    has_secrets: bool,
    /// When the caller came, for the rule for versions.
    came: Now,
    admission: watch::Sender<Option<AdmittedVersion>>,
    decision: watch::Sender<Decision>,
    wait_reason: WaitReasonCell,
    /// Present while the caller is in the common task of a digest.
    patience: Option<AuthorityPaceMonitor>,
}

impl Callers {
    pub(super) fn new(context: Context, now: Now) -> Self {
        let (store, reports) = (context.store.clone(), context.clone());
        context.spawn(async move {
            tokio::join!(store.tend_outside(), store.tend_unreadable());
        });
        context.spawn(async move {
            loop {
                let (task, block) = reports.store.next_lost().await;
                reports.report(CallerReport::Lost { task, block }).await;
            }
        });
        Self {
            bypassed: BypassedVersions::load(&context.data, context.store.clock()),
            copies: VersionsByCredential::new(),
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

    /// Notes the version of a response that the proxy has relayed.
    pub(super) fn note_relayed(&mut self, task: TaskId, version: VersionId, named: Instant) {
        self.bypassed.add(task, version, named);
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

    pub(super) fn handle_claim(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        claim: ClaimRequest,
    ) {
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
            let report = self.context.report(CallerReport::ClaimEnded(answer.0));
            self.context.spawn(async move {
                ended.cancelled().await;
                report.await;
            });
        }
    }

    /// `is_alone` says whether this node has no peers.
    pub(super) fn handle_report(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        reads: &mut SourceReads,
        is_alone: bool,
        report: CallerReport,
    ) {
        // A reply is lost only when the node stops.
        match report {
            CallerReport::Route { job, moved, stage } => {
                drop(stage.send(self.route(now, machines, tasks, job, moved)));
            }
            CallerReport::IsAlone(reply) => drop(reply.send(is_alone)),
            CallerReport::Detour(task, back_to_source, reply) => {
                let _ = reply.send(machines.tracker.allow_back_to_source(
                    now,
                    Some(task),
                    back_to_source,
                ));
            }
            CallerReport::HasRoom(task) => tasks.ensure_file(now, machines, task),
            CallerReport::Compared(caller, newer) => {
                self.end_comparison(now, machines, tasks, caller, newer);
            }
            CallerReport::Left(caller) => {
                self.waiting.remove(&caller);
                self.replicas.remove(&caller);
                if self.callers_of(caller.task).next().is_none() {
                    self.active.remove(&caller.task);
                }
                reads.forget_caller(caller);
                machines.access.leave(caller);
                tasks.leave(now, machines, caller);
            }
            CallerReport::Bypassed(task, version, named, noted) => {
                self.bypassed.add(task, version, named);
                let _ = noted.send(());
            }
            CallerReport::WrongCopy(task, removed) => {
                tasks.remove(now, machines, task);
                let _ = removed.send(());
            }
            CallerReport::ClaimEnded(task) => machines.tracker.end_claim(now, &task),
            CallerReport::Ended => self.running -= 1,
            // A shared file has replaced the damaged copy since.
            CallerReport::Lost { task, .. } if self.context.store.has_all(task) => {}
            CallerReport::Lost { task, block } => {
                tasks.handle_lost(now, &mut machines.tracker, task, block);
            }
            CallerReport::Damaged { task, block } => {
                tasks.handle_damaged(now, &mut machines.tracker, task, block);
            }
        }
    }

    /// Tells a caller's session whether it may read.
    pub(super) fn publish_decision(&self, caller: CallerId, decision: Decision) {
        if let Some(waiting) = self.waiting.get(&caller) {
            waiting.decision.send_replace(decision);
        }
    }

    fn callers_of(&self, task: TaskId) -> impl Iterator<Item = (CallerId, &WaitingCaller)> {
        let callers = self.waiting.range(CallerId::all_of(task));
        callers.map(|(caller, waiting)| (*caller, waiting))
    }
}
