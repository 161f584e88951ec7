//! Copies a job's files from peers to this host.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_node::get::GetError;
use dfnode_node::hooks::{Replica, ReplicaName};
use dfnode_node::store::Store;
use dfnode_source::share::Address;
use dfnode_tracker::TaskId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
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

const JUDGEMENT_TIMEOUT: Duration = Duration::from_secs(5);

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
    local.problem = problem;
}

/// Waits until this host has judged a job for which it is chosen, and returns its problem with it.
pub(crate) async fn own_problem(jobs: &Jobs, id: u32) -> Option<String> {
    let judged = async {
        loop {
            let problem = jobs.local.lock().get(&id).map(|it| it.problem.clone());
            match problem {
                Some(problem) => return problem.map(|it| it.to_string()),
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(JUDGEMENT_TIMEOUT, judged).await.ok()?
}

/// How much of a file this host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    All,
    Bytes(u64),
    /// A version that the source has not confirmed since the job began.
    Older,
}

pub(super) fn held(store: &Store, job: &Job, file: &File, changed: &BTreeSet<TaskId>) -> Held {
    // Every node can make an empty share by itself, and any other empty file may have no holder to copy it from.
    if file.length == 0 && (changed.contains(&file.task) || file.url.parse::<Address>().is_ok()) {
        return Held::All;
    }
    let Some(stored) = store.summary(file.task) else {
        return Held::Bytes(0);
    };
    let is_right = stored.meta.version == file.version
        || matches!(file.name, ReplicaName::Content(_))
        || stored.about.validated_at_ms >= job.spec.created
        || changed.contains(&file.task);
    if !is_right {
        Held::Older
    } else if stored.is_whole() {
        Held::All
    } else {
        Held::Bytes(stored.bytes.min(file.length))
    }
}

/// Copies the files as they are listed. It ends when this host has all of a preheat.
pub(super) async fn run(jobs: Arc<Jobs>, id: u32) {
    let mut failed_passes = 0;
    // A share has no source to go back to.
    let is_replica =
        |job: Arc<Job>| job.spec.share.is_some() && job.asking_host != jobs.cx.node.peer();
    let mut is_unsynced = jobs.get(id).is_some_and(is_replica);
    let tell = |it| jobs.local.lock().entry(id).or_default().is_unsynced = it;
    tell(is_unsynced);
    while let Some((job, mut problem)) = Box::pin(pass(&jobs, id)).await {
        if is_unsynced && problem.is_none() {
            let synced = sync(&jobs, &job).await;
            problem = synced
                .err()
                .map(|it| Problem::Other(format!("has failed: {it}")));
            is_unsynced = problem.is_some();
            tell(is_unsynced);
        }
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

/// Brings a job's files to the disk.
async fn sync(jobs: &Jobs, job: &Job) -> io::Result<()> {
    let store = jobs
        .cx
        .node
        .hooks()
        .store()
        .ok_or(io::ErrorKind::Interrupted)?;
    for task in job
        .files
        .iter()
        .filter(|it| it.length > 0)
        .map(|it| it.task)
    {
        let store = store.clone();
        spawn_blocking(move || store.open_file(task).map_err(io::Error::other)?.sync_data())
            .await??;
    }
    store.flush().await;
    Ok(())
}

/// Tries each file. Returns `None` if the job is gone.
async fn pass(jobs: &Jobs, id: u32) -> Option<(Arc<Job>, Option<Problem>)> {
    let (mut changes, mut running) = (jobs.subscribe(), FuturesUnordered::new());
    let (mut tried, mut failures) = (BTreeSet::new(), Vec::new());
    let (mut job, mut next) = (changes.borrow_and_update().get(&id).cloned()?, 0);
    loop {
        while running.len() < FILES_AT_ONCE
            && failures.len() < MAX_FAILURES
            && let Some(file) = job.files.get(next)
        {
            if tried.insert((file.task, file.version)) {
                running.push(Box::pin(copy(jobs, Arc::clone(&job), next)));
            }
            next += 1;
        }
        if running.is_empty() && (job.is_listed || !failures.is_empty()) {
            return Some((job, failures.pop()));
        }
        tokio::select! {
            Some(outcome) = running.next() => failures.extend(outcome.err()),
            _ = changes.changed() => {
                // Lists may arrive in any order.
                let current = changes.borrow_and_update().get(&id).cloned()?;
                next = if Arc::ptr_eq(&current, &job) { next } else { 0 };
                job = current;
            }
        }
    }
}

async fn copy(jobs: &Jobs, job: Arc<Job>, index: usize) -> Result<(), Problem> {
    let (hooks, file) = (jobs.cx.node.hooks(), &job.files[index]);
    let held_now = || {
        let (store, mut all) = (hooks.store()?, jobs.local.lock());
        Some(held(
            &store,
            &job,
            file,
            &all.entry(job.id).or_default().changed,
        ))
    };
    let mut attempt = 0;
    while let Some(before) = held_now().filter(|held| *held != Held::All) {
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
        let outcome = hooks.replicate(replica).await;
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
            Err(_) if attempt < ATTEMPTS => sleep(BACKOFF.delay(attempt - 1)).await,
            Err(GetError::NoSource) if file.length == 0 => {
                let mut all = jobs.local.lock();
                all.entry(job.id).or_default().changed.insert(file.task);
            }
            Err(GetError::NoSource | GetError::SourceFailed { .. }) => return Err(Problem::NoCopy),
            Err(GetError::NoSpace) => return Err(Problem::NoRoom("has no space left".to_owned())),
            Err(error) => return Err(Problem::Other(format!("has failed: {error}"))),
        }
    }
    // A long pass must not hide the rest of the process.
    tokio::task::consume_budget().await;
    Ok(())
}
