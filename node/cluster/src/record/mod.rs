//! This host's copy of the replicated [record](dfnode_record).
//!
//! - `store` owns it, `file_format` keeps it on disk, `audit` logs its changes, and `sync` exchanges it with members.
//! - `lists` keeps the long lists that entries name, and `list_sync` fetches them. `expiry_watermark` checks the clock.
//! - `blocks` and `removals` make the node obey those entries. `blocked_files` and `target_removal` find their files.

mod apply_failures;
pub(crate) mod audit;
mod blocked_files;
pub(crate) mod blocks;
mod expiry_watermark;
pub(crate) mod file_format;
pub(crate) mod list_sync;
mod lists;
pub(crate) mod removals;
mod store;
pub(crate) mod sync;
pub(crate) mod target_removal;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

pub(crate) use self::store::RecordStore;
pub use self::store::Written;

/// The pause between two writes of the record's file.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// How often the file is written without a change: after a failure, and for what has been forgotten.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const REST_PAUSE: Duration = Duration::from_mins(10);

/// Begins to exchange, obey and save the record.
pub(crate) fn start(record: &Arc<RecordStore>) {
    record.cx.spawn(sync::run(Arc::clone(record)));
    record.cx.spawn(list_sync::run(Arc::clone(record)));
    record.cx.spawn(blocks::enforce(Arc::clone(record)));
    record.cx.spawn(save_changes(Arc::clone(record)));
}

async fn save_changes(record: Arc<RecordStore>) {
    let mut changes = record.subscribe();
    loop {
        let pause = record.save().await.map_or(RETRY_PAUSE, |()| REST_PAUSE);
        sleep(SAVE_PAUSE).await;
        tokio::select! {
            _ = changes.changed() => {}
            () = record.audit.has_lines() => {}
            () = sleep(pause) => {}
        }
    }
}
