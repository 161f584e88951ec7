//! Idle entries are compact, and lose nothing by it.

use super::audit::{corrupt, stored, task_file};
use super::*;

/// Commits until whatever can be compacted is. Returns the size of the task, if that is compact.
async fn pack(store: &Store) -> Option<usize> {
    store.inner().entry(task(1)).unwrap().end_fresh();
    store.touch(task(1));
    store.flush().await;
    store.flush().await;
    store.inner().catalog().compact_bytes(task(1))
}

#[tokio::test]
async fn a_packed_entry_is_small_and_the_same() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = stored(folder.path()).await;
    let held = store.hold(task(1));
    store.complete(task(1));
    store.update_about(task(1), |about| {
        about.url = Some("https://example.org/file".to_owned());
        about
            .authorities
            .insert("https://example.org:443".to_owned());
        (about.credentialed, about.validated_at_ms) = (true, 1 << 40);
    });
    assert_eq!(pack(&store).await, None, "it is pinned");
    drop(held);
    let facts = || format!("{:?} {:?}", store.list(), store.stats());
    let open = facts();
    store.evict_idle();
    assert_eq!(facts(), open);
    let found = |path| store.tasks_at(&format!("https://example.org/{path}")).len();
    assert_eq!(["", "file", "fi", "file/"].map(found), [1, 1, 0, 0]);
    assert!(store.has_all(task(1)) && !store.has_any(task(2)));
    let bytes = store.inner().catalog().compact_bytes(task(1));
    assert!(bytes.is_some_and(|bytes| bytes <= 200), "{bytes:?}");
    store.inner().catalog().assert_totals();
    assert_holds(&store, task(1), &meta, 1, &BlockSet::all(16)).await;
}

#[tokio::test]
async fn one_walk_finds_the_lacking_tasks() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(5), "\"a\""));
    for number in (1..80).step_by(2) {
        fill(&store, task(number), &meta, 1).await;
        store.complete(task(number));
    }
    pack(&store).await;
    let _open = store.progress(task(3));
    let mut asked = [79, 3, 1, 80, 1, 4, 0, 5].map(task);
    assert_eq!(store.lacking(&mut asked), [0, 4, 80].map(task));
}

#[tokio::test]
async fn a_watched_entry_stays_open() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = stored(folder.path()).await;
    let progress = store.progress(task(1)).unwrap();
    assert_eq!(pack(&store).await, None);
    store.remove(task(1));
    assert!(progress.borrow().gone);
}

#[tokio::test]
async fn a_packed_file_is_verified_only_after_a_change() {
    let folder = tempfile::tempdir().unwrap();
    let (store, _) = stored(folder.path()).await;
    assert!(pack(&store).await.is_some());
    let entry = store.inner().entry(task(1));
    assert_eq!(entry.unwrap().unverified(&(0..u64::MAX)).0, []);
    assert!(pack(&store).await.is_some());
    let stamp = || entry::FileStamp::from(&task_file(folder.path()).metadata().unwrap());
    let before = stamp();
    while stamp() == before {
        corrupt(folder.path(), 3 * 32_768);
    }
    let damaged = store.audit(task(1), 0..u64::MAX).await.unwrap();
    assert_eq!(damaged, [BlockIndex(3)]);
    assert_eq!(pack(&store).await, None, "a block is missing");
}

#[tokio::test]
async fn later_batches_do_not_replace_packed_ones() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = stored(folder.path()).await;
    assert!(pack(&store).await.is_some());
    store.put_batch(task(1), batch(&meta, BEYOND)).unwrap();
    store.close().await;
    let batches = &open(folder.path()).tasks[0].batches;
    assert!(batches.iter().map(|batch| batch.first.0).eq([0, BEYOND]));
}
