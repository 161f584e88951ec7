//! When a file is synced.

use std::sync::Arc;
use std::time::Duration;

use dfnode_tracker::{Digest, MAX_SMALL_FILE_BYTES};

use super::audit::true_batch;
use super::*;
use crate::blocks::committer::MAX_DEFERRED;
use crate::entry::Entry;

#[derive(Debug, PartialEq, Eq)]
enum Synced {
    AtOnce,
    Later,
    Never,
}

fn whole(meta: &Meta, is_signed: bool) -> Entry {
    let folder = tempfile::tempdir().unwrap();
    let place = (1, folder.path().join("file"));
    let entry = Entry::new(task(1), meta, About::default(), place, Arc::default());
    entry.create_file().unwrap();
    for index in 0..meta.layout.blocks().unwrap() {
        let (block, bytes) = (BlockIndex(index), content(1, &meta.layout, index));
        entry.put(block, bytes.clone(), None).unwrap();
        entry.end_write_if(block, &bytes, true, None);
    }
    if is_signed {
        entry.put_batch(true_batch(meta, 1)).unwrap();
    }
    entry
}

/// What a commit decides that must list all blocks.
fn commit(entry: &Entry, is_held: bool) -> Synced {
    let snapshot = entry.snapshot(true, is_held).unwrap();
    assert_eq!(snapshot.change.have.len(), entry.held().written.len());
    assert_eq!(entry.is_unsynced(), snapshot.defers_sync);
    match (snapshot.needs_sync, snapshot.defers_sync) {
        (true, _) => Synced::AtOnce,
        (false, true) => Synced::Later,
        (false, false) => Synced::Never,
    }
}

async fn fill_signed(store: &Store, task: TaskId, meta: &Meta) {
    fill(store, task, meta, 1).await;
    store.put_batch(task, true_batch(meta, 1)).unwrap();
}

fn is_unsynced(store: &Store, task: TaskId) -> bool {
    store.inner().entry(task).unwrap().is_unsynced()
}

#[test]
fn only_what_can_be_verified_and_fetched_again_waits() {
    use Synced::{AtOnce, Later, Never};
    let small = meta(Some(MAX_SMALL_FILE_BYTES), "\"a\"");
    let longer = meta(Some(MAX_SMALL_FILE_BYTES + 1), "\"a\"");
    let share = Meta {
        version: small.version,
        ..Meta::without_source(Digest::Blake3([1; 32]), small.layout)
    };
    let unnamed = Meta {
        digest: None,
        ..share.clone()
    };
    for (meta, expected) in [
        (small, [Never, Never, AtOnce]),
        (longer, [Later, AtOnce, AtOnce]),
        (share, [Later, AtOnce, AtOnce]),
        (unnamed, [AtOnce, AtOnce, AtOnce]),
    ] {
        let plain_held_unsigned = [(true, false), (true, true), (false, false)];
        let found = plain_held_unsigned
            .map(|(is_signed, is_held)| commit(&whole(&meta, is_signed), is_held));
        assert_eq!(found, expected, "{meta:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_synced_once_it_is_no_longer_fresh() {
    let entry = whole(&meta(Some(SIXTEEN), "\"a\""), true);
    tokio::time::advance(MAX_FRESH_TIME.saturating_sub(Duration::from_secs(1))).await;
    assert_eq!(commit(&entry, false), Synced::Later);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(commit(&entry, false), Synced::AtOnce);
}

#[tokio::test]
async fn a_restart_does_not_forget_a_sync() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    fill_signed(&store, task(1), &meta(Some(SIXTEEN), "\"a\"")).await;
    store.close().await;
    let Opened { store, tasks, .. } = open(folder.path());
    assert_eq!(tasks[0].have.len(), 16);
    assert!(is_unsynced(&store, task(1)));
    // Nothing else has marked the task as changed.
    store.inner().entry(task(1)).unwrap().end_fresh();
    store.flush().await;
    assert!(!is_unsynced(&store, task(1)));
}

#[tokio::test]
async fn a_replaced_block_is_synced_even_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(SIXTEEN), "\"a\""));
    fill_signed(&store, task(1), &meta).await;
    store.flush().await;
    store.discard(task(1), BlockIndex(3));
    store.close().await;
    let store = open(folder.path()).store;
    let reserved = store.reserve(task(1), &meta, About::default());
    reserved.await.unwrap();
    let right = content(1, &meta.layout, 3);
    store
        .put(task(1), meta.version, BlockIndex(3), right)
        .unwrap();
    store.flush().await;
    assert!(!is_unsynced(&store, task(1)));
}

#[tokio::test]
async fn fresh_files_fit_into_memory() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(SIXTEEN), "\"a\""));
    for (task, fits) in [(task(1), true), (task(2), false)] {
        fill_signed(&store, task, &meta).await;
        let entry = store.inner().entry(task).unwrap();
        store.inner().limit_fresh(&entry, || SIXTEEN);
        store.flush().await;
        assert_eq!(is_unsynced(&store, task), fits);
    }
}

#[tokio::test]
async fn a_file_of_unknown_length_is_never_fresh() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    for (task, length) in [(task(1), Some(SIXTEEN)), (task(2), None)] {
        let reserved = store.reserve(task, &meta(length, "\"a\""), About::default());
        reserved.await.unwrap();
        let is_fresh = store.inner().entry(task).unwrap().is_fresh();
        assert_eq!(is_fresh, length.is_some());
    }
}

#[tokio::test]
async fn waiting_files_are_bounded() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let layout = Layout::of_length(1).unwrap();
    let meta = Meta::without_source(Digest::Blake3([1; 32]), layout);
    let id = |number: usize| TaskId::from_bytes(blake3::hash(&number.to_le_bytes()).into());
    let tasks: Vec<_> = (0..=MAX_DEFERRED).map(id).collect();
    for some in tasks.chunks(64) {
        for task in some {
            fill_signed(&store, *task, &meta).await;
        }
        // A commit closes the files.
        store.flush().await;
    }
    store.flush().await;
    assert!(!is_unsynced(&store, tasks[0]));
    assert!(is_unsynced(&store, tasks[MAX_DEFERRED]));
}

#[tokio::test(start_paused = true)]
async fn a_small_file_is_trusted_only_until_the_kernel_writes_it() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(1000), "\"a\""));
    fill(&store, task(1), &meta, 1).await;
    // Other digests stand for bytes that change without a write.
    store.put_batch(task(1), true_batch(&meta, 2)).unwrap();
    store.flush().await;
    assert_eq!(store.audit(task(1), 0..1000).await.unwrap(), []);
    tokio::time::advance(Duration::from_secs(21)).await;
    assert_eq!(store.audit(task(1), 0..1000).await.unwrap().len(), 1);
}
