//! Ends shares at their time, and removes the files of those that have ended or are blocked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::get::{Caller, RemoveError, RemoveRequest, TaskName};
use dfnode_node::store::Store;
use dfnode_source::share::Address;
use dfnode_tracker::TaskId;
use tokio::time::{Instant, sleep};

use super::Shares;
use crate::entries::share::check_blocks;
use crate::jobs::Jobs;

const PERIOD: Duration = Duration::from_secs(2);
/// A file stays for this long after its last share, because the entries of one that replaces it may arrive apart.
const GRACE: Duration = Duration::from_secs(3);

pub(super) async fn run(shares: Arc<Shares>) {
    let jobs = &shares.jobs;
    let (mut changes, hooks) = (jobs.subscribe(), jobs.cx.node.hooks());
    let references = hooks.store().map(|store| store.references());
    // The tasks of shares, and when each was last wanted.
    let mut known: BTreeMap<_, _> = (references.into_iter().flatten())
        .map(|task| (task, Instant::now()))
        .collect();
    while let Some(store) = hooks.store() {
        let (all, now) = (changes.borrow_and_update().clone(), Instant::now());
        known.extend(shares.offers.tasks().into_iter().map(|task| (task, now)));
        for job in all.values().filter(|job| job.is_active()) {
            let share = job.spec.share.as_ref();
            let is_blocked = share.is_some_and(|it| check_blocks(hooks.policy(), it).is_err());
            for file in &job.files {
                if is_blocked {
                    known.entry(file.task).or_insert(now);
                } else if share.is_some() || known.contains_key(&file.task) {
                    known.insert(file.task, now);
                }
            }
        }
        let ended = known.iter().filter(|(_, wanted)| now - **wanted > GRACE);
        for task in ended.map(|(task, _)| *task).collect::<BTreeSet<_>>() {
            if remove(jobs, &store, task).await {
                known.remove(&task);
            }
        }
        drop(store);
        let has_shares = all.values().any(|job| job.spec.share.is_some());
        tokio::select! {
            _ = changes.changed() => {}
            () = shares.offers.added.notified() => {}
            () = sleep(PERIOD), if has_shares || !known.is_empty() => jobs.refresh(),
        }
    }
}

/// Removes a task if it is a share's, whatever an entry has said of it. Returns `false` if it is in use.
async fn remove(jobs: &Jobs, store: &Store, task: TaskId) -> bool {
    let url = store.about(task).and_then(|about| about.url);
    if url.is_none_or(|url| url.parse::<Address>().is_err()) {
        return true;
    }
    let request = RemoveRequest {
        what: TaskName::Id(task),
        cluster: false,
    };
    let outcome = jobs.cx.node.remove(Caller { uid: 0 }, request).await;
    outcome != Err(RemoveError::InUse)
}
