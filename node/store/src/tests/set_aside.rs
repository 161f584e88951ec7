//! Keeping a complete version beside its successor.

use super::*;

#[tokio::test]
async fn a_version_set_aside_survives_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (meta(Some(SIXTEEN), "old"), meta(Some(SIXTEEN), "new"));
    let store = open(folder.path()).store;
    fill(&store, task(1), &old, 1).await;
    store.flush().await;
    assert!(store.set_aside(task(1), task(2)).is_none(), "not verified");
    store.complete(task(1));
    assert!(store.set_aside(task(1), task(2)).is_some());
    fill(&store, task(1), &new, 2).await;
    assert_eq!(store.stats().used_bytes, 2 * SIXTEEN);
    store.close().await;
    let store = open(folder.path()).store;
    let all = BlockSet::all(old.layout.blocks().unwrap());
    assert_holds(&store, task(2), &old, 1, &all).await;
    assert_holds(&store, task(1), &new, 2, &all).await;
}

#[tokio::test]
async fn a_version_set_aside_is_evicted_first() {
    let folder = tempfile::tempdir().unwrap();
    let two_files = StoreConfig {
        cache_bytes: 2 * SIXTEEN,
        ..config()
    };
    let store = Store::open(folder.path(), two_files).unwrap().store;
    let old = meta(Some(SIXTEEN), "old");
    for number in [3, 1] {
        fill(&store, task(number), &old, 1).await;
        store.flush().await;
        store.complete(task(number));
    }
    store.set_aside(task(1), task(2)).unwrap();
    fill(&store, task(1), &meta(Some(SIXTEEN), "new"), 2).await;
    let left: Vec<TaskId> = store.list().iter().map(|one| one.task).collect();
    assert_eq!(left, [task(1), task(3)]);
}
