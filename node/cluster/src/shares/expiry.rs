//! Ends shares at their time, and removes the files of those that have ended or are blocked.
//!
//! It ends no hold, so a file goes only after the rule for [keeping](crate::jobs::retention) has released it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_node::get::{Caller, RemoveError, RemoveRequest, TaskName};
use dfnode_node::internal_api::HoldKind;
use dfnode_node::store::Store;
use dfnode_record::{SHARE_PREFIX, Signer as _, shares_of};
use dfnode_source::share::DigestAddress;
use dfnode_tracker::TaskId;
use tokio::time::{Instant, sleep};

use super::PendingShares;
use crate::entries::end_evidence;
use crate::entries::share::check_blocks;
use crate::jobs::Jobs;
use crate::jobs::lifecycle::unwanted_files;

const PERIOD: Duration = Duration::from_secs(2);

pub(super) fn start(shares: &Arc<PendingShares>) {
    let hooks = shares.jobs.cx.node.hooks();
    let mut tasks = hooks.store().map_or_default(|store| store.references());
    for hold in hooks.holds().iter().filter(|it| it.kind == HoldKind::Share) {
        tasks.extend(hold.tasks.iter());
    }
    let known = tasks.into_iter().map(|task| (task, Instant::now()));
    shares
        .jobs
        .cx
        .spawn(run(Arc::clone(shares), known.collect()));
}

/// `known` has the tasks of shares, and when each was last wanted.
async fn run(shares: Arc<PendingShares>, mut known: BTreeMap<TaskId, Instant>) {
    let jobs = &shares.jobs;
    let (mut changes, hooks) = (jobs.subscribe(), jobs.cx.node.hooks());
    known.extend(
        cached(jobs)
            .await
            .into_iter()
            .map(|task| (task, Instant::now())),
    );
    let mut offered = BTreeSet::new();
    while let Some(store) = hooks.store() {
        end_dropped(jobs);
        // An offer ends after its share is listed, so the jobs must be no older than the offers.
        let waiting = shares.offers.tasks();
        offered.extend(&waiting);
        let (all, now) = (changes.borrow_and_update().clone(), Instant::now());
        known.extend(waiting.iter().map(|task| (*task, now)));
        known.extend(
            shares
                .versions
                .still_read(jobs, &store)
                .into_iter()
                .map(|task| (task, now)),
        );
        let is_blocked = |share: &_| check_blocks(hooks.policy(), share).is_err();
        let mut unwanted = unwanted_files(&mut known, &all, is_blocked, now);
        // The files of a refused or abandoned command get no grace, because every user could list and read them.
        offered.retain(|task| {
            waiting.contains(task) || known.get(task).is_some_and(|wanted| *wanted < now)
        });
        unwanted.extend(offered.difference(&waiting));
        for task in unwanted {
            if !store.is_held(task) && remove(jobs, &store, task).await {
                known.remove(&task);
            }
        }
        drop(store);
        let has_shares = all.values().any(|job| job.spec.share.is_some());
        tokio::select! {
            _ = changes.changed() => {}
            () = shares.offers.changed.notified() => {}
            () = sleep(PERIOD), if has_shares || !known.is_empty() => jobs.refresh(),
        }
    }
}

/// Ends this host's versions that those of other hosts have displaced.
fn end_dropped(jobs: &Jobs) {
    let here = shares_of(&jobs.record.identity.public());
    if jobs.record.lock().starting_with(&here).next().is_none() {
        return;
    }
    let ends = end_evidence::of_dropped(&jobs.record.lock(), unix_millis(), |entry, _| {
        entry.body.key.starts_with(&here)
    });
    if !ends.is_empty() {
        // After a failure, the next round finds the same versions.
        let _ = jobs.record.write(ends);
    }
}

/// The cached files of shares. The daemon may have stopped between the end of a hold and the removal of its files.
async fn cached(jobs: &Jobs) -> Vec<TaskId> {
    let had_shares = jobs
        .record
        .lock()
        .stored()
        .any(|it| it.body.key.starts_with(SHARE_PREFIX));
    let Some(store) = jobs
        .cx
        .node
        .hooks()
        .store()
        .filter(|_| had_shares && !jobs.record.was_damaged())
    else {
        return Vec::new();
    };
    let mut all = spawn_blocking(move || store.list())
        .await
        .unwrap_or_default();
    all.retain(|it| {
        it.about
            .url
            .as_ref()
            .is_some_and(|url| url.parse::<DigestAddress>().is_ok())
    });
    all.iter().map(|it| it.task).collect()
}

/// Removes a task if it is a share's, whatever an entry has said of it. Returns `false` if it is in use.
async fn remove(jobs: &Jobs, store: &Store, task: TaskId) -> bool {
    let url = store.about(task).and_then(|about| about.url);
    if url.is_none_or(|url| url.parse::<DigestAddress>().is_err()) {
        return true;
    }
    let request = RemoveRequest {
        what: TaskName::Id(task),
        cluster: false,
    };
    let outcome = jobs.cx.node.remove(Caller { uid: 0 }, request).await;
    outcome != Err(RemoveError::InUse)
}
