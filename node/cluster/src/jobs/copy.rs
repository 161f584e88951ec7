//! Copies a job's files from peers to this host.
//!
//! The asking host, on which the job was started, downloads as an ordinary caller, and lists each file's task when it
//! begins. Each host ranks the matching cards by a hash of host and name. A chosen one registers for the listed tasks
//! without a caller and without leave to read the source (`node/src/driver/callers/replication.rs`). Later callers are
//! authorized as ever.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_base::memory::files_at_once;
use dfnode_node::get::GetError;
use dfnode_node::internal_api::{
    AllowedContentLocation, HoldError, OfferedVersion, ReplicaRequest, WantedVersion,
};
use dfnode_node::store::{ProtectedFrom, TaskSummary, UnsavedHold, version_id};
use dfnode_tracker::{TaskId, VersionId};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryFutureExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::source::download_batch::DownloadBatch;
use super::state::MAX_COPIES;
use super::status::progress::Problem;
use super::versions::{HeldAmount, can_change, follows};
use super::{Jobs, fetch_from_holders};
use crate::entries::job::{File, Job};

/// The pauses between the attempts at a file, and then between the passes over all files.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
const ATTEMPTS: u32 = 4;
/// How often a copy that needs the listed version looks which one is arriving.
const VERSION_POLL: Duration = Duration::from_millis(50);
/// A pass ends after this many failed files.
const MAX_FAILURES: usize = 16;
/// How often a host looks whether it still has all of a job. Files can be damaged, or lie in outputs that are deleted.
const CHECK_PERIOD: Duration = Duration::from_secs(30);
/// Above this many files, a pin that is secured does not compare the version of each file, because that unpacks the
/// file's entry. Progress reports skip the comparison too while the list still grows, since no host can be ready then.
pub(super) const MAX_EXACT_FILES: usize = 256;

/// The outcome of the last attempt to write a pin's hold, if there was one.
pub(super) type HoldOutcome = Option<Result<(), Problem>>;

/// Sets or clears this host's problem with a job.
pub(super) fn report(jobs: &Jobs, job: &Job, problem: Option<Problem>) {
    let mut all = jobs.local.lock();
    let local = all.entry(job.id).or_default();
    if let Some(problem) = problem
        .as_ref()
        .filter(|new| local.problem.as_ref() != Some(new))
    {
        warn!(
            job = job.id,
            "{} is not on this host, which {problem}",
            job.name().for_node()
        );
    }
    if std::mem::replace(&mut local.problem, problem) != local.problem {
        jobs.needs_plan.notify_one();
    }
}

/// Copies the files as they are listed. It ends when this host has all of a preheat. The job `is_new` unless this host
/// has its hold already.
pub(super) async fn run(
    jobs: Arc<Jobs>,
    id: u32,
    mut is_new: bool,
    mut hold: watch::Receiver<HoldOutcome>,
) {
    let (mut failed_passes, mut changes) = (0, jobs.subscribe());
    // A removal that has arrived with the job must not take the new copy.
    jobs.record.removals.finished().await;
    // The plan ends this task. A job that leaves the record may be back before the plan has noticed.
    while changes.wait_for(|all| all.contains_key(&id)).await.is_ok() {
        let successor = jobs.cx.node.hooks().next_successor();
        let Some((job, mut problem)) = Box::pin(pass(&jobs, id)).await else {
            continue;
        };
        if job.spec.is_pin && problem.is_none() {
            let Some(written) = hold
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|it| it.clone())
            else {
                return;
            };
            problem = match written {
                Ok(()) => Box::pin(secure(&jobs, &job, std::mem::take(&mut is_new)))
                    .await
                    .err(),
                Err(problem) => Some(problem),
            };
        }
        jobs.local.lock().entry(id).or_default().is_secured = problem.is_none();
        super::catalogue_import::enter_jobs(&jobs).await;
        let has_failed = problem.is_some();
        // While the asking host still reads, a missing copy is no loss.
        problem.take_if(|it| *it == Problem::NoCopy && !job.is_listed);
        report(&jobs, &job, problem);
        if !has_failed && !job.spec.is_pin {
            return;
        }
        failed_passes = if has_failed { failed_passes + 1 } else { 0 };
        if has_failed {
            sleep(BACKOFF.delay(ATTEMPTS.saturating_add(failed_passes))).await;
            continue;
        }
        let is_eager = job.files.len() <= MAX_EXACT_FILES && job.files.iter().any(can_change);
        tokio::select! {
            () = sleep(CHECK_PERIOD) => {}
            // The pause lets the writers finish, and lets one pass serve many files.
            () = successor, if is_eager => sleep(BACKOFF.delay(0)).await,
        }
    }
}

/// Makes `version` the one that this host keeps of a file, and has the job's hold saved again.
fn keep(jobs: &Jobs, job: &Job, file: &File, version: VersionId) {
    let Some(store) = jobs.cx.node.hooks().store() else {
        return;
    };
    let mut all = jobs.local.lock();
    let local = all.entry(job.id).or_default();
    local.versions.set(file, version);
    if job.spec.is_pin {
        let hold = local
            .next_hold
            .get_or_insert_with(|| UnsavedHold::new(ProtectedFrom::Removal));
        hold.add(&store, version_id(file.task, version));
    }
}

/// Lets a pin follow the files that have changed. Its hold moves only to a version that is secured.
async fn follow(jobs: &Jobs, job: &Job) {
    let hooks = jobs.cx.node.hooks();
    for file in &job.files {
        if hooks
            .store()
            .is_none_or(|it| it.versions_aside(file.task).is_empty())
        {
            continue;
        }
        let successor = || {
            let store = hooks.store()?;
            jobs.local
                .lock()
                .get(&job.id)?
                .versions
                .successor(&store, file)
        };
        if follows(job, file)
            && let Some(next) = successor()
            && hooks
                .secure(&[file.task], AllowedContentLocation::OwnCopy)
                .await
                .is_ok()
            && successor() == Some(next)
        {
            keep(jobs, job, file, next);
        } else {
            // The version stays, but may lie under another id than the hold expects.
            let same = jobs
                .local
                .lock()
                .entry(job.id)
                .or_default()
                .versions
                .of(file);
            keep(jobs, job, file, same);
        }
    }
    if jobs
        .local
        .lock()
        .get(&job.id)
        .is_some_and(|it| it.next_hold.is_some())
    {
        jobs.needs_plan.notify_one();
    }
}

/// The ids under which a job's files lie.
fn places(jobs: &Jobs, job: &Job) -> Option<Vec<TaskId>> {
    let store = jobs.cx.node.hooks().store()?;
    let versions = jobs
        .local
        .lock()
        .entry(job.id)
        .or_default()
        .versions
        .clone();
    let stored = job.files.iter().filter_map(|file| {
        let place = versions.place(&store, file);
        (file.length > 0 || store.has_all(place)).then_some(place)
    });
    Some(stored.collect())
}

/// Makes a pin's files this node's own, verified and synced copies. Only a sharer's may stay in the user's files.
async fn secure(jobs: &Jobs, job: &Job, is_new: bool) -> Result<(), Problem> {
    let hooks = jobs.cx.node.hooks();
    let is_replica = job.spec.share.is_none() || job.asking_host != jobs.cx.node.peer();
    let how = if is_replica {
        AllowedContentLocation::OwnCopy
    } else {
        AllowedContentLocation::MayRefer
    };
    follow(jobs, job).await;
    // Without a store, securing fails whatever the list is.
    let tasks = || places(jobs, job).unwrap_or_default();
    if is_new && let Some(store) = hooks.store() {
        // An earlier job may have secured them long ago.
        store.verify_copies(&tasks()).await;
    }
    let mut outcome = hooks.secure(&tasks(), how).await;
    for attempt in 0..ATTEMPTS {
        // A user has changed the output in which a file lay.
        if !matches!(outcome, Err(HoldError::Missing(_))) {
            break;
        }
        sleep(BACKOFF.delay(attempt)).await;
        if let Some((_, Some(problem))) = Box::pin(pass(jobs, job.id)).await {
            return Err(problem);
        }
        outcome = hooks.secure(&tasks(), how).await;
    }
    outcome.map_err(|error| Problem::of_store(&error))
}

/// Tries each file. Returns `None` if the job is gone.
async fn pass(jobs: &Jobs, id: u32) -> Option<(Arc<Job>, Option<Problem>)> {
    let mut changes = jobs.subscribe();
    // `open` has the files that are running or have failed.
    let (mut open, mut failures) = (BTreeSet::new(), Vec::new());
    let (mut job, mut next) = (changes.borrow_and_update().get(&id).cloned()?, 0);
    let batch = DownloadBatch::new(jobs, &job, true);
    let mut running = FuturesUnordered::new();
    // One job leaves room for others.
    let at_once = files_at_once(false).min(MAX_COPIES / 2);
    let mut counted = BTreeSet::new();
    loop {
        while running.len() < at_once
            && failures.len() < MAX_FAILURES
            && let Some(file) = job.files.get(next)
        {
            let key = (file.task, file.version);
            if open.insert(key) {
                let copying = copy(jobs, Arc::clone(&job), next, &batch);
                let length = file.length;
                running.push(Box::pin(copying.map_ok(move |()| (key, length))));
            }
            next += 1;
        }
        if running.is_empty() && (job.is_listed || !failures.is_empty()) {
            batch.end();
            return Some((job, failures.pop()));
        }
        tokio::select! {
            Some(outcome) = running.next() => match outcome {
                // End the pass at once, so that another host can take this one's place.
                Err(problem @ Problem::NoRoom(_)) => {
                    batch.end();
                    return Some((job, Some(problem)));
                }
                Err(problem) => failures.push(problem),
                Ok((key, length)) => {
                    open.remove(&key);
                    // A pass goes over a list again if that changes.
                    if counted.insert(key.0.prefix()) {
                        batch.add_file(length);
                    }
                }
            },
            _ = changes.changed() => {
                // Lists may arrive in any order.
                let current = changes.borrow_and_update().get(&id).cloned()?;
                next = next.min(current.files.common_start(&job.files));
                batch.set_totals(&current);
                job = current;
            }
        }
    }
}

fn held(jobs: &Jobs, job: &Job, file: &File) -> Option<HeldAmount> {
    let (store, mut all) = (jobs.cx.node.hooks().store()?, jobs.local.lock());
    let local = all.entry(job.id).or_default();
    if local.is_secured
        && job.files.len() > MAX_EXACT_FILES
        && store.has_all(local.versions.place(&store, file))
    {
        return Some(HeldAmount::All);
    }
    Some(local.versions.held(&store, job, file))
}

async fn copy(
    jobs: &Jobs,
    job: Arc<Job>,
    index: usize,
    batch: &DownloadBatch<'_>,
) -> Result<(), Problem> {
    let file = &job.files[index];
    // No other host has to keep such a file, so the views tell of its loss after one search. Later passes try again.
    let is_only_copy = job.spec.share.as_ref().is_some_and(|it| it.replicas == 0);
    let mut attempt = 0;
    while held(jobs, &job, file).is_some_and(|held| held != HeldAmount::All) {
        jobs.local.lock().entry(job.id).or_default().is_secured = false;
        attempt += 1;
        batch.join();
        let mut outcome = replicate(jobs, &job, file, None).await;
        let is_elsewhere = match &outcome {
            Ok(()) => held(jobs, &job, file) != Some(HeldAmount::All),
            Err(GetError::NoSource | GetError::SourceFailed { .. }) => {
                job.is_listed && attempt > 1 && file.length > 0
            }
            Err(error) => *error == GetError::Changed,
        };
        if is_elsewhere && can_change(file) {
            outcome = Box::pin(copy_displaced(jobs, &job, file, outcome.is_ok())).await;
        }
        match outcome {
            Ok(()) => break,
            Err(GetError::NoSpace) => return Err(Problem::no_space()),
            Err(GetError::NoSource) if is_only_copy && job.is_listed && file.length > 0 => {
                return Err(Problem::NoCopy);
            }
            Err(_) if attempt < ATTEMPTS => sleep(BACKOFF.delay(attempt - 1)).await,
            Err(GetError::NoSource) if file.length == 0 => {
                let mut all = jobs.local.lock();
                all.entry(job.id)
                    .or_default()
                    .versions
                    .empty
                    .insert(file.task);
            }
            Err(GetError::NoSource | GetError::SourceFailed { .. }) => return Err(Problem::NoCopy),
            Err(error) => return Err(Problem::Other(format!("has failed: {error}"))),
        }
    }
    // A spare copy that was here before the preheat would be the first file to be evicted.
    if !job.spec.is_pin
        && let Some(store) = jobs.cx.node.hooks().store()
    {
        let found = store.locate(file.task, Some(file.version));
        store.make_regular(found.and_then(|it| it.pack()).unwrap_or(file.task));
    }
    // Yield, so that a long pass does not starve the other tasks of the process.
    tokio::task::consume_budget().await;
    Ok(())
}

/// Gets a file whose task gives another version than the job's, or none. It takes the version of the pin's holders,
/// unless the job accepts the task's version and that is newer. That version `is_current` if a copy has just ended.
async fn copy_displaced(
    jobs: &Jobs,
    job: &Job,
    file: &File,
    is_current: bool,
) -> Result<(), GetError> {
    let store = jobs.cx.node.hooks().store().ok_or(GetError::Cancelled)?;
    let (clock, follows) = (store.clock(), follows(job, file));
    // A file that has changed while the job read it is listed with both versions.
    let is_listed = |version| {
        job.files
            .iter()
            .any(|it| it.task == file.task && it.version == version)
    };
    let is_accepted = |it: &TaskSummary| {
        is_listed(it.meta.version) || follows && is_current && it.task == file.task
    };
    let own = store
        .whole_versions(file.task)
        .into_iter()
        .find(is_accepted);
    drop(store);
    let wanted = WantedVersion {
        task: file.task,
        only: (!follows).then_some(file.version),
        except: own.as_ref().map(|it| it.meta.version),
        max_age: None,
        may_be_private: true,
    };
    let offered = if job.spec.is_pin {
        fetch_from_holders::ask(jobs, job, wanted).await
    } else {
        None
    };
    if let Some(own) = own
        && offered
            .is_none_or(|it| own.meta.public && clock.age_of(own.about.validated_at_ms) <= it.age)
    {
        keep(jobs, job, file, own.meta.version);
        return Ok(());
    }
    keep(jobs, job, file, offered.ok_or(GetError::NoSource)?.version);
    replicate(jobs, job, file, offered).await
}

/// Copies the version that a holder has `offered`, or else the one that the file's task stands for.
async fn replicate(
    jobs: &Jobs,
    job: &Job,
    file: &File,
    offered: Option<OfferedVersion>,
) -> Result<(), GetError> {
    let unreadable = |_| GetError::Usage {
        what: "it cannot read the job's list".to_owned(),
    };
    let mut replica = ReplicaRequest {
        name: file.name.clone(),
        version: offered.map_or(file.version, |it| it.version),
        url: file.url.parse().map_err(unreadable)?,
        wants_newest: held(jobs, job, file) == Some(HeldAmount::Other),
        offered: None,
        base: file.base.as_ref().map(|base| base.task()),
        job: Some(job.id),
    };
    let began = Instant::now();
    let _permit = jobs.copies.acquire().await;
    replica.offered = offered.map(|it| it.after(began.elapsed()).age);
    let bytes = || match held(jobs, job, file)? {
        HeldAmount::All => None,
        HeldAmount::Bytes(bytes) => Some(bytes),
        HeldAmount::Other => Some(jobs.cx.node.hooks().store()?.summary(file.task)?.bytes),
    };
    let hooks = jobs.cx.node.hooks();
    let copying = hooks.replicate(replica);
    tokio::select! {
        biased;
        () = another_version(jobs, file), if offered.is_none() && !follows(job, file) => Err(GetError::Changed),
        outcome = jobs.stalls.watch(job.id, bytes, copying) => outcome,
    }
}

/// Returns when another version than the listed one begins to arrive in a file's task.
async fn another_version(jobs: &Jobs, file: &File) {
    let stored = || {
        Some(
            jobs.cx
                .node
                .hooks()
                .store()?
                .summary(file.task)?
                .meta
                .version,
        )
    };
    let before = stored();
    while [None, before, Some(file.version)].contains(&stored()) {
        sleep(VERSION_POLL).await;
    }
}
