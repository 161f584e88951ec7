//! Copies a job's files from peers to this host.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_node::get::GetError;
use dfnode_node::hooks::{HoldError, Keeping, Replica, ReplicaName};
use dfnode_node::store::{Store, TaskSummary};
use dfnode_source::share::Address;
use dfnode_tracker::TaskId;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryFutureExt as _};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::Jobs;
use super::progress::Problem;
use crate::entries::job::{File, Job};

/// How many files of a job a host transfers at once.
pub(super) const FILES_AT_ONCE: usize = 8;
/// The pauses between the attempts at a file, and then between the passes over all files.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
const ATTEMPTS: u32 = 4;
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

/// How much of a file this host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    All,
    Bytes(u64),
    /// A version that the source has not confirmed since the job began.
    Older,
}

pub(super) fn held(store: &Store, began_ms: u64, file: &File, changed: &BTreeSet<TaskId>) -> Held {
    // Every node can make an empty share by itself, and any other empty file may have no holder to copy it from.
    if file.length == 0 && (changed.contains(&file.task) || file.url.parse::<Address>().is_ok()) {
        return Held::All;
    }
    if previous_stands_in(store, began_ms, file) {
        return Held::All;
    }
    let Some(stored) = store.summary(file.task) else {
        return Held::Bytes(0);
    };
    let is_right = is_of_job(&stored, began_ms, file)
        || matches!(file.name, ReplicaName::Content(_))
        || changed.contains(&file.task);
    if !is_right {
        Held::Older
    } else if stored.is_whole() {
        Held::All
    } else {
        Held::Bytes(stored.bytes.min(file.length))
    }
}

/// Whether a stored version is the job's, or one that the source has confirmed since the job began.
fn is_of_job(stored: &TaskSummary, began_ms: u64, file: &File) -> bool {
    stored.meta.version == file.version || stored.about.confirmed_ms() >= began_ms
}

/// Whether the job's copy of a file is set aside for a newer version, which has not arrived and may never do so.
fn previous_stands_in(store: &Store, began_ms: u64, file: &File) -> bool {
    let previous = store
        .secured_previous(file.task)
        .and_then(|it| store.summary(it));
    previous.is_some_and(|it| is_of_job(&it, began_ms, file))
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
        super::catalogue::enter_jobs(&jobs).await;
        let has_failed = problem.is_some();
        // While the asking host still reads, a missing copy is no loss.
        problem.take_if(|it| *it == Problem::NoCopy && !job.is_listed);
        report(&jobs, &job, problem);
        if !has_failed && !job.spec.is_pin {
            return;
        }
        failed_passes = if has_failed { failed_passes + 1 } else { 0 };
        sleep(if has_failed {
            BACKOFF.delay(ATTEMPTS.saturating_add(failed_passes))
        } else {
            CHECK_PERIOD
        })
        .await;
    }
}

/// Makes a pin's files this node's own, verified and synced copies. Only a sharer's may stay in the user's files.
async fn secure(jobs: &Jobs, job: &Job, is_new: bool) -> Result<(), Problem> {
    let hooks = jobs.cx.node.hooks();
    let is_replica = job.spec.share.is_none() || job.asking_host != jobs.cx.node.peer();
    let how = if is_replica {
        Keeping::OwnCopy
    } else {
        Keeping::MayRefer
    };
    let began_ms = jobs.began_ms(job);
    // A previous version stands in only if it is secured.
    let is_stored = |file: &&File| {
        hooks.store().is_none_or(|store| {
            (file.length > 0 || store.has_all(file.task))
                && !previous_stands_in(&store, began_ms, file)
        })
    };
    let tasks: Vec<_> = job
        .files
        .iter()
        .filter(is_stored)
        .map(|it| it.task)
        .collect();
    if is_new && let Some(store) = hooks.store() {
        // An earlier job may have secured them long ago.
        store.verify_copies(&tasks).await;
    }
    let mut outcome = hooks.secure(&tasks, how).await;
    for attempt in 0..ATTEMPTS {
        // A user has changed the output in which a file lay.
        if !matches!(outcome, Err(HoldError::Missing(_))) {
            break;
        }
        sleep(BACKOFF.delay(attempt)).await;
        if let Some((_, Some(problem))) = Box::pin(pass(jobs, job.id)).await {
            return Err(problem);
        }
        outcome = hooks.secure(&tasks, how).await;
    }
    outcome.map_err(|error| Problem::of_store(&error))
}

/// Tries each file. Returns `None` if the job is gone.
async fn pass(jobs: &Jobs, id: u32) -> Option<(Arc<Job>, Option<Problem>)> {
    let (mut changes, mut running) = (jobs.subscribe(), FuturesUnordered::new());
    // `open` has the files that are running or have failed.
    let (mut open, mut failures) = (BTreeSet::new(), Vec::new());
    let (mut job, mut next) = (changes.borrow_and_update().get(&id).cloned()?, 0);
    loop {
        while running.len() < FILES_AT_ONCE
            && failures.len() < MAX_FAILURES
            && let Some(file) = job.files.get(next)
        {
            let key = (file.task, file.version);
            if open.insert(key) {
                let copying = copy(jobs, Arc::clone(&job), next);
                running.push(Box::pin(copying.map_ok(move |()| key)));
            }
            next += 1;
        }
        if running.is_empty() && (job.is_listed || !failures.is_empty()) {
            return Some((job, failures.pop()));
        }
        tokio::select! {
            Some(outcome) = running.next() => match outcome {
                // End the pass at once, so that another host can take this one's place.
                Err(problem @ Problem::NoRoom(_)) => return Some((job, Some(problem))),
                Err(problem) => failures.push(problem),
                Ok(key) => {
                    open.remove(&key);
                }
            },
            _ = changes.changed() => {
                // Lists may arrive in any order.
                let current = changes.borrow_and_update().get(&id).cloned()?;
                next = next.min(current.files.common_start(&job.files));
                job = current;
            }
        }
    }
}

async fn copy(jobs: &Jobs, job: Arc<Job>, index: usize) -> Result<(), Problem> {
    let (hooks, file) = (jobs.cx.node.hooks(), &job.files[index]);
    let held_now = || {
        let (store, mut all) = (hooks.store()?, jobs.local.lock());
        let local = all.entry(job.id).or_default();
        if local.is_secured && job.files.len() > MAX_EXACT_FILES && store.has_all(file.task) {
            return Some(Held::All);
        }
        Some(held(&store, jobs.began_ms(&job), file, &local.changed))
    };
    let mut attempt = 0;
    while let Some(before) = held_now().filter(|held| *held != Held::All) {
        jobs.local.lock().entry(job.id).or_default().is_secured = false;
        let url = file
            .url
            .parse()
            .map_err(|_| Problem::Other("cannot read the job's list".to_owned()))?;
        let replica = Replica {
            name: file.name.clone(),
            version: file.version,
            url,
            wants_newest: before == Held::Older,
            base: file.base.map(|base| base.task()),
        };
        let permit = jobs.copies.acquire().await;
        let bytes = || match held_now()? {
            Held::All => None,
            Held::Bytes(bytes) => Some(bytes),
            Held::Older => Some(0),
        };
        let outcome = jobs
            .stalls
            .watch(job.id, bytes, Box::pin(hooks.replicate(replica)))
            .await;
        drop(permit);
        attempt += 1;
        match outcome {
            Ok(()) => {
                if held_now() == Some(Held::Older) {
                    jobs.local
                        .lock()
                        .entry(job.id)
                        .or_default()
                        .changed
                        .insert(file.task);
                }
                break;
            }
            Err(GetError::NoSpace) => return Err(Problem::no_space()),
            Err(_) if attempt < ATTEMPTS => sleep(BACKOFF.delay(attempt - 1)).await,
            Err(GetError::NoSource) if file.length == 0 => {
                let mut all = jobs.local.lock();
                all.entry(job.id).or_default().changed.insert(file.task);
            }
            Err(GetError::NoSource | GetError::SourceFailed { .. }) => return Err(Problem::NoCopy),
            Err(error) => return Err(Problem::Other(format!("has failed: {error}"))),
        }
    }
    // Yield, so that a long pass does not starve the other tasks of the process.
    tokio::task::consume_budget().await;
    Ok(())
}
