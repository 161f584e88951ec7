//! Small files, which the kernel writes back.

use std::sync::Arc;
use std::time::Duration;

use dfnode_tracker::{Digest, MAX_SMALL_FILE_BYTES};

use super::audit::true_batch;
use super::*;
use crate::entry::Entry;

/// Whether the first commit of a whole file syncs it.
fn is_synced(meta: &Meta, is_signed: bool, is_pinned: bool) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let place = (1, folder.path().join("file"));
    let entry = Entry::new(task(1), meta, About::default(), place, Arc::default());
    entry.create_file().unwrap();
    let blocks = meta.layout.blocks().unwrap();
    for index in 0..blocks {
        let (block, bytes) = (BlockIndex(index), content(1, &meta.layout, index));
        entry.put(block, bytes.clone(), None).unwrap();
        entry.end_write_if(block, &bytes, true, None);
    }
    if is_signed {
        entry.put_batch(true_batch(meta, 1)).unwrap();
    }
    let snapshot = entry.snapshot(true, is_pinned).unwrap();
    assert_eq!(snapshot.change.have.len(), blocks);
    assert!(!entry.is_unsynced(), "no later commit syncs it");
    snapshot.needs_sync
}

#[test]
fn only_what_can_be_verified_and_read_again_stays_unsynced() {
    let small = meta(Some(MAX_SMALL_FILE_BYTES), "\"a\"");
    assert!(!is_synced(&small, true, false));
    assert!(is_synced(&small, true, true));
    assert!(is_synced(&small, false, false));
    let longer = meta(Some(MAX_SMALL_FILE_BYTES + 1), "\"a\"");
    assert!(is_synced(&longer, true, false));
    let share = Meta {
        version: small.version,
        ..Meta::without_source(Digest::Blake3([1; 32]), small.layout)
    };
    assert!(is_synced(&share, true, false));
}

#[tokio::test(start_paused = true)]
async fn an_unsynced_file_is_trusted_only_while_it_is_fresh() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(1000), "\"a\""));
    fill(&store, task(1), &meta, 1).await;
    // Other digests stand for bytes that change without a write.
    store.put_batch(task(1), true_batch(&meta, 2)).unwrap();
    store.flush().await;
    assert_eq!(store.audit(task(1), 0..1000).await.unwrap(), []);
    tokio::time::advance(MAX_FRESH_TIME + Duration::from_secs(1)).await;
    assert_eq!(store.audit(task(1), 0..1000).await.unwrap().len(), 1);
}
