//! Carries out the [plan](super::plan): starts copies and hand-overs, takes and ends holds, and declines jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::internal_api::UNCLAIMED;
use dfnode_node::metrics::Metric;
use dfnode_node::store::{SpaceLimits, Store, UnsavedHold, version_id};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::capacity::CacheWithHolds;
use super::command_support::end_preliminary;
use super::evidence_query;
use super::holds::Holds;
use super::plan::{Action, Plan, PlanInput, PreviousJobState};
use super::release_rule::{EntryStatus, MemberReports, ReleaseReason};
use crate::entries::job::{AllJobs, Job};
use crate::entries::share::check_blocks;
use crate::jobs::Jobs;
use crate::jobs::blocked::{first_block, is_any_blocked};
use crate::jobs::copy::{self, HoldOutcome, report};
use crate::jobs::placement::GRACE;
use crate::jobs::status::progress::Problem;
use crate::jobs::versions::{VersionOverrides, can_change};

const PINS_MISSING: Metric =
    Metric::new("pins_missing", "Pins that this host should hold and cannot");
/// How often a busy host makes a new plan, because nothing signals that a grace period has ended or that the cache's size
/// has changed.
const PERIOD: Duration = Duration::from_secs(2);
/// The pause before another attempt at a hold that could not be saved.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long a host that cannot trust its record waits for a member.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_hours(24);
/// How long a job that the record does not accept stays declined after the last question about it.
const UNACCEPTED_MEMORY: Duration = Duration::from_mins(10);

struct Reconciler {
    jobs: Arc<Jobs>,
    began: Instant,
    holds: Holds,
    /// Whether the store keeps everything, because it does not know which holds it had.
    has_unclaimed: bool,
    /// Whether the daemon has stopped after a revocation, perhaps before the entries that were signed again had arrived.
    was_interrupted: bool,
    /// The jobs from the disk.
    inherited: BTreeSet<u32>,
    /// The listed jobs of the last plan, and those of them whose holds have expired.
    seen: BTreeSet<u32>,
    expired: BTreeSet<u32>,
    duties: BTreeMap<u32, JobWork>,
    /// For each job or hold, the job's state when it was checked against the blocks, and the result.
    blocked: BTreeMap<u32, (Option<Arc<Job>>, Option<String>)>,
    /// The running question to the members.
    hearing: Option<oneshot::Receiver<MemberReports>>,
    /// Locked while a plan ends holds. New copies wait for that, because they may need the room.
    ending: Arc<Mutex<()>>,
}

/// This host's work on a job.
struct JobWork {
    job: Arc<Job>,
    duty: Action,
    /// Holds the files of a preheat, and those of a pin until its hold is saved.
    unsaved: UnsavedHold,
    /// When the hold is to be written, and the outcome of the last attempt.
    write_at: Option<Instant>,
    written: watch::Sender<HoldOutcome>,
    /// Ends when this host has a preheat, or others have taken over.
    task: AbortOnDropHandle<()>,
}

/// Returns when the first plan has been carried out.
pub(crate) async fn start(jobs: &Arc<Jobs>) {
    end_preliminary(jobs).await;
    let holds = Holds::read(jobs);
    let was_interrupted = holds
        .standings(&jobs.all())
        .values()
        .any(|it| *it == EntryStatus::Revoked);
    let mut holdings = Reconciler {
        jobs: Arc::clone(jobs),
        began: Instant::now(),
        holds,
        was_interrupted,
        has_unclaimed: jobs
            .cx
            .node
            .hooks()
            .holds()
            .iter()
            .any(|it| it.id == UNCLAIMED),
        inherited: jobs.all().keys().copied().collect(),
        seen: BTreeSet::new(),
        expired: BTreeSet::new(),
        duties: BTreeMap::new(),
        blocked: BTreeMap::new(),
        hearing: None,
        ending: Arc::default(),
    };
    let (mut changes, mut rosters) = (jobs.subscribe(), jobs.members.subscribe());
    let own = Arc::clone(jobs);
    Box::pin(holdings.update()).await;
    jobs.cx.spawn(async move {
        loop {
            let is_busy = holdings.is_busy();
            tokio::select! {
                _ = changes.changed() => {}
                _ = rosters.changed(), if is_busy => {}
                () = own.record.blocks_changed.notified() => holdings.blocked.clear(),
                () = own.needs_plan.notified() => {}
                () = sleep(PERIOD), if is_busy => {}
            }
            Box::pin(holdings.update()).await;
        }
    });
}

impl Reconciler {
    fn is_busy(&self) -> bool {
        self.has_unclaimed
            || !self.holds.kept.is_empty()
            || !self.jobs.unaccepted.lock().is_empty()
            || self.jobs.all().values().any(|job| job.is_active())
    }

    async fn update(&mut self) {
        let jobs = Arc::clone(&self.jobs);
        let _waiters = std::mem::take(&mut *jobs.awaiting_plan.lock());
        let Some(store) = jobs.cx.node.hooks().store() else {
            return;
        };
        let of_readers = std::mem::take(&mut *jobs.held_until_plan.lock());
        let space = store.space().await;
        let heard = self.hearing.as_mut().and_then(|it| it.try_recv().ok());
        // An end and the entry that replaces it come together, so the jobs must be no older than the standings.
        let mut standings = self.holds.standings(&jobs.all());
        if heard.is_some() || !standings.is_empty() {
            jobs.refresh();
        }
        let (all, members) = (jobs.all(), heard.unwrap_or_default());
        standings.retain(|id, _| !all.contains_key(id));
        self.check_blocks(&all, &store);
        for (id, (_, block)) in &self.blocked {
            if block.is_some() {
                self.holds.release_blocked(*id, &store).await;
            }
        }
        let plan = self.plan(&all, &store, space, &standings, members);
        let ending = if plan.ends.is_empty() {
            None
        } else {
            Some(Arc::clone(&self.ending).lock_owned().await)
        };
        self.assign(&all, &plan, &store);
        drop(store);
        self.write_holds().await;
        drop(of_readers);
        for (id, reason) in plan.ends {
            if self.holds.end(id, reason).await && reason == ReleaseReason::Expired {
                self.expired.insert(id);
            }
        }
        drop(ending);
        self.expired.retain(|id| all.contains_key(id));
        self.end_unclaimed(&all, members).await;
        self.holds.save_time().await;
        self.holds.report(&all, space);
        self.decline(&all);
        if heard.is_some() {
            self.hearing = None;
        } else if self.hearing.is_none() {
            self.ask_members(&standings);
        }
    }

    fn check_blocks(&mut self, all: &AllJobs, store: &Store) {
        let (policy, holds) = (self.jobs.cx.node.hooks().policy(), &self.holds.kept);
        let mut before = std::mem::take(&mut self.blocked);
        let active = all.values().filter(|job| job.is_active()).map(|job| job.id);
        for id in active.chain(holds.keys().copied()).collect::<BTreeSet<_>>() {
            let job = all.get(&id);
            let check = || {
                let unlisted = holds
                    .get(&id)
                    .filter(|_| job.is_none_or(|it| !it.is_listed));
                let is_blocked = unlisted.is_some_and(|kept| {
                    kept.share
                        .iter()
                        .any(|it| check_blocks(policy, it).is_err())
                        || is_any_blocked(policy, store, &kept.tasks)
                });
                let block = job.and_then(|job| first_block(policy, job));
                (
                    job.cloned(),
                    block.or_else(|| is_blocked.then(|| "it is blocked".to_owned())),
                )
            };
            let known = before
                .remove(&id)
                .filter(|it| it.0.as_ref().map(Arc::as_ptr) == job.map(Arc::as_ptr));
            self.blocked.insert(id, known.unwrap_or_else(check));
        }
    }

    fn plan(
        &self,
        all: &AllJobs,
        store: &Store,
        space: SpaceLimits,
        standings: &BTreeMap<u32, EntryStatus>,
        members: MemberReports,
    ) -> Plan {
        let situation = PlanInput {
            me: self.jobs.cx.node.peer(),
            roster: &self.jobs.members.roster(),
            now: Instant::now(),
            unix_ms: unix_millis(),
            members,
            began: self.began,
            inherited: &self.inherited,
            has_unclaimed: self.has_unclaimed,
            cache: CacheWithHolds {
                space,
                references: &store.references(),
                holds: &self.holds.kept,
            },
            past: &|id| self.past(id),
            standing: &|id| standings.get(&id).copied().unwrap_or(EntryStatus::Open),
            block_of: &|id| self.blocked.get(&id)?.1.clone(),
            is_cached: &|task| store.ids_of(task).any(|id| store.has_any(id)),
        };
        situation.plan(all)
    }

    fn past(&self, id: u32) -> PreviousJobState {
        // A task also ends when the daemon stops, so its end proves nothing.
        let is_taken_over = self
            .jobs
            .local
            .lock()
            .get(&id)
            .is_some_and(|it| it.is_taken_over);
        match self.duties.get(&id) {
            Some(work) if work.duty == Action::HandOver && is_taken_over => {
                PreviousJobState::HandedOver
            }
            Some(_) => PreviousJobState::Duty,
            None if self.expired.contains(&id) => PreviousJobState::Expired,
            None if self.seen.contains(&id) => PreviousJobState::NoDuty,
            None => PreviousJobState::New,
        }
    }

    /// Starts and stops the work on the jobs.
    fn assign(&mut self, all: &AllJobs, plan: &Plan, store: &Store) {
        let mut before = std::mem::take(&mut self.duties);
        for (job, decision) in &plan.decisions {
            let duty = match decision {
                Ok(duty) => *duty,
                Err(why) => {
                    report(&self.jobs, job, Some(why.clone()));
                    self.jobs.local.lock().entry(job.id).or_default().is_secured = false;
                    continue;
                }
            };
            if let Some(kept) = self.holds.kept.get(&job.id)
                && before.get(&job.id).is_none_or(|it| !it.job.is_listed)
            {
                let versions = VersionOverrides::of_hold(store, job, &kept.tasks);
                self.jobs.local.lock().entry(job.id).or_default().versions = versions;
            }
            let is_same = before.get(&job.id).is_some_and(|it| it.duty == duty);
            let old = is_same.then(|| before.remove(&job.id)).flatten();
            let mut work = old.unwrap_or_else(|| self.begin(job, duty));
            if !is_same || !Arc::ptr_eq(&work.job, job) {
                if !self.holds.kept.contains_key(&job.id) {
                    let known = if work.unsaved.is_empty() {
                        0
                    } else {
                        job.files.common_start(&work.job.files)
                    };
                    for file in &job.files[known..] {
                        work.unsaved.add(store, file.task);
                        if job.spec.is_pin && can_change(file) {
                            work.unsaved.add(store, version_id(file.task, file.version));
                        }
                    }
                }
                work.job = Arc::clone(job);
                work.write_at = (job.spec.is_pin && job.is_listed).then(Instant::now);
            }
            if work.task.is_finished() {
                work.unsaved.clear();
            }
            self.duties.insert(job.id, work);
        }
        let decided: BTreeSet<_> = plan.decisions.iter().map(|(job, _)| job.id).collect();
        self.jobs.local.lock().retain(|id, _| decided.contains(id));
        self.seen = all
            .values()
            .filter(|job| job.is_listed)
            .map(|job| job.id)
            .collect();
    }

    fn begin(&self, job: &Arc<Job>, duty: Action) -> JobWork {
        let (jobs, id, earliest) = (Arc::clone(&self.jobs), job.id, self.began + GRACE);
        let (written, outcome) = watch::channel(None);
        let mut all = self.jobs.local.lock();
        let local = all.entry(id).or_default();
        local.problem = None;
        local.is_leaving = duty == Action::HandOver;
        local.is_taken_over = false;
        drop(all);
        let is_new = !self.holds.kept.contains_key(&id);
        let ending = Arc::clone(&self.ending);
        let task = match duty {
            Action::Copy => self.jobs.cx.spawn(async move {
                drop(ending.lock().await);
                Box::pin(copy::run(jobs, id, is_new, outcome)).await;
            }),
            Action::HandOver => self.jobs.cx.spawn(async move {
                evidence_query::wait_for_successors(&jobs, id, earliest).await;
                jobs.local.lock().entry(id).or_default().is_taken_over = true;
                jobs.needs_plan.notify_one();
            }),
        };
        JobWork {
            job: Arc::clone(job),
            duty,
            unsaved: UnsavedHold::new(job.spec.protection()),
            write_at: None,
            written,
            task: AbortOnDropHandle::new(task),
        }
    }

    async fn write_holds(&mut self) {
        for work in self.duties.values_mut() {
            if !work.job.is_listed || work.write_at.is_some_and(|at| at > Instant::now()) {
                continue;
            }
            let id = work.job.id;
            let next = self
                .jobs
                .local
                .lock()
                .get_mut(&id)
                .and_then(|it| it.next_hold.take());
            if work.write_at.is_none() && next.is_none() {
                continue;
            }
            let outcome = self.holds.take(&work.job).await;
            if outcome.is_err() && next.is_some() {
                self.jobs.local.lock().entry(id).or_default().next_hold = next;
            }
            work.write_at = outcome.is_err().then(|| Instant::now() + RETRY_PAUSE);
            match &outcome {
                Ok(()) => work.unsaved.clear(),
                Err(why) if work.duty == Action::Copy => {
                    report(&self.jobs, &work.job, Some(why.clone()));
                }
                Err(_) => {}
            }
            work.written.send_replace(Some(outcome));
        }
    }

    /// Ends the store's hold on everything, once the jobs of a record that can be trusted have their own.
    async fn end_unclaimed(&mut self, all: &AllJobs, members: MemberReports) {
        if !self.has_unclaimed {
            return;
        }
        let (running, has_members) = (
            self.began.elapsed(),
            !self.jobs.members.roster().others().is_empty(),
        );
        let is_trusted = !self.jobs.record.was_damaged()
            || members.is_caught_up && has_members && running > GRACE;
        let lacks_list =
            |job: &Arc<Job>| job.spec.is_pin && job.feed.lists.is_some() && !job.is_listed;
        let is_claimed =
            !all.values().any(lacks_list) && self.duties.values().all(|it| it.write_at.is_none());
        if is_trusted && is_claimed && self.holds.take_unseen(all).await
            || running > UNCLAIMED_TIMEOUT
        {
            self.has_unclaimed = self.jobs.cx.node.hooks().end_hold(UNCLAIMED).await.is_err();
        }
    }

    /// Tells the members which jobs this host cannot hold, so that they choose another.
    fn decline(&self, all: &AllJobs) {
        let mut unaccepted = self.jobs.unaccepted.lock();
        unaccepted.retain(|id, asked| !all.contains_key(id) && asked.elapsed() < UNACCEPTED_MEMORY);
        let (mut declined, mut missing): (BTreeSet<_>, _) =
            (unaccepted.keys().copied().collect(), 0);
        drop(unaccepted);
        for (id, local) in &*self.jobs.local.lock() {
            let Some((job, problem)) = all.get(id).zip(local.problem.as_ref()) else {
                continue;
            };
            missing += i64::from(job.spec.is_pin);
            let is_own_fault = match problem {
                Problem::NoRoom(_) => true,
                Problem::Other(_) => job.spec.is_pin && job.is_listed,
                Problem::NoCopy | Problem::Blocked(_) => false,
            };
            declined.extend(is_own_fault.then_some(*id));
        }
        self.jobs.members.decline(declined);
        self.jobs.cx.node.metrics().set(PINS_MISSING, &[], missing);
    }

    /// Asks the members if their replies could end a hold. A later plan uses the replies.
    fn ask_members(&mut self, standings: &BTreeMap<u32, EntryStatus>) {
        let (now, unix_ms, mut holds) = (Instant::now(), unix_millis(), self.holds.kept.values());
        let wants_entries =
            self.has_unclaimed || standings.values().any(|it| *it == EntryStatus::Revoked);
        if wants_entries
            || holds.any(|it| it.witnesses_of_expiry(now, unix_ms, MemberReports::default()) > 0)
        {
            let (jobs, (answer, hearing)) = (Arc::clone(&self.jobs), oneshot::channel());
            let may_be_alone = !self.was_interrupted || now - self.began > UNCLAIMED_TIMEOUT;
            self.hearing = Some(hearing);
            self.jobs.cx.spawn(async move {
                let _ = answer.send(evidence_query::hear(&jobs, wants_entries, may_be_alone).await);
            });
        }
    }
}
