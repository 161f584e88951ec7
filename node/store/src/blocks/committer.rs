//! The background thread that makes written blocks durable.
//!
//! Files are synced before the index is updated, so every indexed block is on disk, unless its file is fresh or
//! small (`entry/deferred_sync.rs`). Transfers never wait for a commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_base::simulated;
use dfnode_tracker::TaskId;
use rustix::io::Errno;
use tokio::sync::watch;
use tracing::warn;

use super::progress::WriteFailure;
use crate::entry::Entry;
use crate::error::ReserveError;
use crate::index::Changes;
use crate::inner::Inner;

/// The longest delay between a write and the start of its commit.
const MAX_BEHIND: Duration = Duration::from_secs(1);
/// This many uncommitted bytes trigger a commit at once.
const MAX_BEHIND_BYTES: u64 = 64 * 1024 * 1024;
/// The retry delay after a failed commit.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The limit on files that wait for their sync, each of which takes memory. Beyond it, the oldest are synced.
pub(crate) const MAX_DEFERRED: usize = 1024;

/// Collects the work for the next commit.
pub(crate) struct Committer {
    work: Mutex<CommitBacklog>,
    /// Fresh files that lack only their sync, by generation and thus by age. Never locked together with `work`.
    deferred: Mutex<BTreeMap<u64, Arc<Entry>>>,
    wake: Condvar,
    served: watch::Sender<LastCommit>,
}

/// The number of the last request for which a commit has ended, and how it ended.
pub(crate) type LastCommit = (u64, Result<(), ErrorKind>);

#[derive(Default)]
struct CommitBacklog {
    /// Keyed by generation, so that a late write to a removed version cannot displace its successor.
    dirty: BTreeMap<u64, Arc<Entry>>,
    removals: Vec<TaskId>,
    bytes: u64,
    asked: u64,
    begun: u64,
    stop: bool,
}

impl CommitBacklog {
    const fn is_requested(&self) -> bool {
        self.stop || self.asked > self.begun
    }

    const fn is_urgent(&self) -> bool {
        self.is_requested() || self.bytes >= MAX_BEHIND_BYTES
    }

    fn is_idle(&self) -> bool {
        !self.is_urgent() && self.dirty.is_empty() && self.removals.is_empty()
    }
}

impl Committer {
    pub(crate) fn new() -> Self {
        Self {
            work: Mutex::new(CommitBacklog::default()),
            deferred: Mutex::default(),
            wake: Condvar::new(),
            served: watch::Sender::new((0, Ok(()))),
        }
    }

    fn lock(&self) -> MutexGuard<'_, CommitBacklog> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deferred(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Entry>>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits a task once it is no longer fresh. Call it on the committer's thread, or before that starts.
    pub(crate) fn defer(&self, entry: &Arc<Entry>) {
        self.deferred().insert(entry.generation, Arc::clone(entry));
    }

    /// Adds the deferred files that are due to `work`.
    fn take_due(&self, work: &mut CommitBacklog) {
        let mut deferred = self.deferred();
        let excess = deferred.len().saturating_sub(MAX_DEFERRED);
        for entry in deferred.values().take(excess) {
            entry.end_fresh();
        }
        let due = deferred.extract_if(.., |_, entry| !entry.is_fresh());
        work.dirty.extend(due);
    }

    /// Marks a task as changed, with `bytes` newly written to its file.
    pub(crate) fn touch(&self, entry: &Arc<Entry>, bytes: u64) {
        let mut work = self.lock();
        let should_notify = work.dirty.is_empty();
        work.bytes += bytes;
        work.dirty
            .entry(entry.generation)
            .or_insert_with(|| Arc::clone(entry));
        if should_notify || work.is_urgent() {
            self.wake.notify_one();
        }
    }

    /// Schedules the removal of a task from the index. Changes made after this call are kept.
    pub(crate) fn schedule_removal(&self, task: TaskId) {
        self.lock().removals.push(task);
        self.wake.notify_one();
    }

    /// Requests a commit. It has ended once the returned watch reaches the returned number.
    pub(crate) fn ask(&self) -> (u64, watch::Receiver<LastCommit>) {
        let mut work = self.lock();
        work.asked += 1;
        self.wake.notify_one();
        (work.asked, self.served.subscribe())
    }

    /// Makes the thread exit after a final commit.
    pub(crate) fn stop(&self) {
        self.lock().stop = true;
        self.wake.notify_one();
    }

    /// Returns the work for the next commit. There may be none while files are deferred.
    fn wait(&self) -> CommitBacklog {
        let may_sleep = self.deferred().is_empty();
        let mut work = self
            .wake
            .wait_while(self.lock(), |work| may_sleep && work.is_idle())
            .unwrap_or_else(PoisonError::into_inner);
        if !work.is_urgent() {
            work = self
                .wake
                .wait_timeout_while(work, MAX_BEHIND, |work| !work.is_urgent())
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        let (asked, stop) = (work.asked, work.stop);
        std::mem::replace(
            &mut *work,
            CommitBacklog {
                asked,
                begun: asked,
                stop,
                ..CommitBacklog::default()
            },
        )
    }

    /// Requeues the work of a failed commit and waits for the retry. Returns `false` if the store is stopping.
    fn postpone(&self, left: CommitBacklog) -> bool {
        let mut work = self.lock();
        let newer = std::mem::take(&mut work.removals);
        work.removals = left.removals;
        work.removals.extend(newer);
        for (generation, entry) in left.dirty {
            work.dirty.entry(generation).or_insert(entry);
        }
        if work.stop {
            return false;
        }
        drop(
            self.wake
                .wait_timeout_while(work, RETRY_AFTER, |work| !work.stop),
        );
        self.lock().begun = 0;
        true
    }
}

/// Runs the committer thread until it is stopped.
pub(crate) fn run(inner: &Inner) {
    loop {
        let mut work = inner.committer.wait();
        inner.committer.take_due(&mut work);
        if work.is_idle() {
            continue;
        }
        let (stop, asked) = (work.stop, work.asked);
        match commit(inner, &work) {
            Ok(()) => {
                drop(work);
                inner.catalog().compact();
                inner
                    .committer
                    .served
                    .send_modify(|it| *it = (asked, Ok(())));
                inner.enforce_quota();
            }
            Err(error) => {
                inner
                    .committer
                    .served
                    .send_modify(|it| *it = (asked, Err(error.kind())));
                if inner.committer.postpone(work) {
                    continue;
                }
                return;
            }
        }
        if stop {
            return;
        }
    }
}

fn commit(inner: &Inner, work: &CommitBacklog) -> io::Result<()> {
    simulated::check_write(0)?;
    inner.clock.save(&inner.folder);
    let mut taken = Vec::new();
    for entry in work.dirty.values() {
        let is_held = inner.catalog().is_held(entry.task);
        let Some(mut snapshot) = entry.snapshot(work.is_requested(), is_held) else {
            continue;
        };
        snapshot.change.spare_uses = inner.catalog().standing(entry.task).uses();
        let file = if snapshot.needs_sync {
            entry.file_to_sync()
        } else {
            Ok(None)
        };
        match file.and_then(|file| file.map_or(Ok(()), |file| file.sync_data())) {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::MFILE | Errno::NFILE)
                ) =>
            {
                warn!(%error, "cannot open a cached file to sync it; trying again");
                return Err(error);
            }
            Ok(()) => taken.push((entry, snapshot)),
            // The content is still in the referenced file.
            Err(error) if entry.reference_count() > 0 && inner.catalog().is_held(entry.task) => {
                entry.distrust();
                inner.fail(entry, WriteFailure::Io(error.to_string()));
            }
            // After a failed sync, the file's content on disk is unknown.
            Err(error) => {
                warn!(task = %entry.task.short(), %error, "the disk of the cache failed to sync; dropping the file from the cache");
                inner.fail(entry, WriteFailure::Io(error.to_string()));
                inner.remove_generation(entry.task, Some(entry.generation), ReserveError::Gone);
            }
        }
    }
    if taken.is_empty() && work.removals.is_empty() {
        return Ok(());
    }
    let is_new_file = taken
        .iter()
        .any(|(entry, snapshot)| snapshot.needs_sync || entry.has_former_path());
    if is_new_file
        && let Err(error) = File::open(&inner.folder).and_then(|folder| folder.sync_all())
    {
        warn!(%error, "cannot sync the folder of the cache");
    }
    let (entries, snapshots): (Vec<_>, Vec<_>) = taken.into_iter().unzip();
    let deferred: Vec<_> = snapshots.iter().map(|one| one.defers_sync).collect();
    let changes = Changes {
        removed: work.removals.clone(),
        tasks: snapshots.into_iter().map(|one| one.change).collect(),
    };
    if let Err(error) = inner.index.apply(&changes) {
        warn!(%error, "cannot write the index of the cache; trying again");
        return Err(error.into());
    }
    for ((entry, change), defers_sync) in entries.iter().zip(&changes.tasks).zip(deferred) {
        entry.committed(change);
        entry.unlink_former_path();
        if defers_sync {
            inner.committer.defer(entry);
            continue;
        }
        inner.committer.deferred().remove(&entry.generation);
        if entry.is_unsynced() {
            inner.committer.touch(entry, 0);
        }
    }
    inner.close_unpinned(&entries);
    Ok(())
}
