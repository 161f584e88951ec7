//! Makes the node obey the record's blocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::get::{Caller, RemoveRequest, TaskName};
use dfnode_tracker::TaskId;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::RecordStore;
use crate::entries::block::in_effect;

/// The pause before another attempt at files whose callers or pins have yet to let go.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) fn update_policy(record: &RecordStore) -> BTreeMap<String, String> {
    // The lock keeps an older state from overtaking a newer one.
    let locked = record.lock();
    let blocks = in_effect(&locked);
    if record.cx.node.hooks().policy().set_blocks(blocks.clone()) {
        record.blocks_changed.notify_one();
    }
    blocks
}

/// Keeps the node's policy current, and removes what it blocks.
pub(super) async fn enforce(record: Arc<RecordStore>) {
    let (mut changes, mut swept) = (record.subscribe(), BTreeMap::new());
    loop {
        let blocks = update_policy(&record);
        if blocks.keys().any(|rule| !swept.contains_key(rule)) {
            record.cx.node.hooks().end_blocked_downloads().await;
            if !remove_blocked(&record).await {
                sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        swept = blocks;
        // This cannot fail, because `record` has the sender.
        let _ = changes.changed().await;
    }
}

/// Returns whether nothing is left to remove. Callers and pins let go of a blocked file by themselves.
async fn remove_blocked(record: &RecordStore) -> bool {
    let node = record.cx.node.clone();
    let find = move || -> Vec<TaskId> {
        let (policy, store) = (node.hooks().policy(), node.hooks().store());
        let mut all = store.map(|store| store.list()).unwrap_or_default();
        all.retain(|task| {
            let url = task.about.url.as_ref().and_then(|url| url.parse().ok());
            let mut digests = task.about.digest.iter().chain(&task.meta.digest);
            url.is_some_and(|url| policy.check_url(&url).is_err())
                || digests.any(|it| policy.check_digest(it).is_err())
        });
        all.into_iter().map(|task| task.task).collect()
    };
    let tasks = spawn_blocking(find).await.unwrap_or_default();
    let mut is_done = true;
    for task in tasks {
        let request = RemoveRequest {
            what: TaskName::Id(task),
            cluster: false,
        };
        let outcome = record.cx.node.remove(Caller { uid: 0 }, request).await;
        is_done &= outcome != Err(dfnode_node::get::RemoveError::InUse);
    }
    is_done
}
