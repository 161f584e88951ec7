//! The cache after a downgrade.

use std::fs;

use redb::{Database, TableDefinition};

use super::super::record::{Kind, framed};
use super::*;

const TASKS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("tasks");

/// Creates a store in which task 1 has a version 2 record and task 2 has a current one.
async fn newer_folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    for number in [1, 2] {
        fill(&store, task(number), &meta(Some(SIXTEEN), "\"a\""), 1).await;
    }
    store.close().await;
    let record = framed(2, Kind::Task, b"a body that nobody knows yet").unwrap();
    let index = Database::open(folder.path().join("index.redb")).unwrap();
    let change = index.begin_write().unwrap();
    let mut tasks = change.open_table(TASKS).unwrap();
    tasks.insert(task(1).as_bytes(), record.as_slice()).unwrap();
    drop(tasks);
    change.commit().unwrap();
    folder
}

fn task_files(folder: &Path) -> usize {
    let files = fs::read_dir(folder).unwrap();
    files
        .filter(|file| file.as_ref().unwrap().file_name().len() > 64)
        .count()
}

#[tokio::test]
async fn newer_tasks_are_kept_and_counted() {
    let folder = newer_folder().await;
    for _ in 0..2 {
        let Opened { store, tasks, .. } = open(folder.path());
        let found: Vec<_> = tasks.iter().map(|found| found.task).collect();
        assert_eq!(found, [task(2)]);
        assert_eq!(store.stats().used_bytes, 2 * SIXTEEN);
        assert_eq!(task_files(folder.path()), 2);
        // Committing another task leaves the newer one intact.
        store.touch(task(2));
        store.close().await;
    }
}

#[tokio::test]
async fn a_newer_releases_task_makes_room_for_others() {
    let folder = newer_folder().await;
    let config = StoreConfig {
        cache_bytes: 2 * SIXTEEN,
        ..config()
    };
    let store = Store::open(folder.path(), config).unwrap().store;
    let _in_use = store.pin(task(2));
    fill(&store, task(3), &meta(Some(SIXTEEN), "\"a\""), 1).await;
    assert_eq!(store.stats().evicted_tasks, 1);
    assert_eq!(store.stats().used_bytes, 2 * SIXTEEN);
    assert_eq!(task_files(folder.path()), 2);
    store.close().await;
    assert_eq!(open(folder.path()).tasks.len(), 2);
}

#[tokio::test]
async fn reserving_replaces_a_newer_releases_task() {
    let folder = newer_folder().await;
    let store = open(folder.path()).store;
    let meta = meta(Some(SIXTEEN), "\"a\"");
    fill(&store, task(1), &meta, 9).await;
    assert_eq!(store.stats().used_bytes, 2 * SIXTEEN);
    store.close().await;
    assert_eq!(task_files(folder.path()), 2);
    let Opened { store, tasks, .. } = open(folder.path());
    assert_eq!(tasks.len(), 2);
    assert_holds(&store, task(1), &meta, 9, &BlockSet::all(16)).await;
}
