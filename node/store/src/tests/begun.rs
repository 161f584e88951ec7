//! Partial blocks.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::super::record::{PartialBlocksRecord, frame, unframe};
use super::*;

const BEGUN: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("begun");

const TASK: u8 = 1;

/// A store that holds block 0 of a file and 1000 bytes of block 1.
async fn begun_store(folder: &Path) -> (Store, Meta) {
    let store = open(folder).store;
    let meta = meta(Some(SIXTEEN), "\"a\"");
    let reserved = store.reserve(task(TASK), &meta, About::default());
    let first = content(1, &meta.layout, 0);
    store
        .put(task(TASK), meta.version, BlockIndex(0), first)
        .unwrap();
    reserved.await.unwrap();
    keep(&store, &meta, 1, 1000).await;
    store.flush().await;
    (store, meta)
}

async fn keep(store: &Store, meta: &Meta, block: u32, bytes: usize) {
    let bytes = content(1, &meta.layout, block).slice(..bytes);
    store
        .keep_begun(task(TASK), meta.version, BlockIndex(block), bytes)
        .await;
}

async fn begun(store: &Store, meta: &Meta, block: u32) -> Option<Bytes> {
    store
        .begun(task(TASK), meta.version, BlockIndex(block))
        .await
}

fn task_file(folder: &Path) -> std::path::PathBuf {
    let mut files = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path());
    files
        .find(|path| path.file_name().unwrap().len() > 64)
        .unwrap()
}

#[tokio::test]
async fn a_begun_block_outlives_a_killed_process() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = begun_store(folder.path()).await;
    // Simulate a kill by copying the files while the store is open.
    let left = tempfile::tempdir().unwrap();
    for name in ["index.redb".into(), task_file(folder.path())] {
        let from = folder.path().join(name);
        fs::copy(&from, left.path().join(from.file_name().unwrap())).unwrap();
    }
    drop(store);
    let Opened { store, tasks, .. } = open(left.path());
    assert_eq!(tasks[0].have.len(), 1, "a begun block is not held");
    let read = store.read(task(TASK), meta.version, BlockIndex(1)).await;
    assert!(matches!(read, Err(ReadError::Absent)), "{read:?}");
    let kept = begun(&store, &meta, 1).await;
    assert!(kept == Some(content(1, &meta.layout, 1).slice(..1000)));
    assert_eq!(begun(&store, &meta, 2).await, None);
}

#[tokio::test]
async fn corrupt_partial_blocks_are_dropped() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = begun_store(folder.path()).await;
    store.close().await;
    let file = OpenOptions::new()
        .write(true)
        .open(task_file(folder.path()))
        .unwrap();
    file.write_all_at(b"rot", 32_768 + 500).unwrap();
    let store = open(folder.path()).store;
    assert_eq!(begun(&store, &meta, 1).await, None);
    keep(&store, &meta, 1, 2000).await;
    assert_eq!(begun(&store, &meta, 1).await.unwrap().len(), 2000);
}

#[tokio::test]
async fn streams_keep_no_partial_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let meta = meta(None, "\"s\"");
    store
        .reserve(task(TASK), &meta, About::default())
        .await
        .unwrap();
    keep(&store, &meta, 0, 1000).await;
    assert_eq!(begun(&store, &meta, 0).await, None);
    assert_eq!(fs::metadata(task_file(folder.path())).unwrap().len(), 0);
}

#[tokio::test]
async fn begun_blocks_of_a_task_are_bounded() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let meta = meta(Some(100 * 32_768), "\"a\"");
    store
        .reserve(task(TASK), &meta, About::default())
        .await
        .unwrap();
    let mut kept = 0;
    for block in 0..100 {
        keep(&store, &meta, block, 10).await;
    }
    for block in 0..100 {
        kept += usize::from(begun(&store, &meta, block).await.is_some());
    }
    assert_eq!(kept, MAX_BEGUN);
    assert!(begun(&store, &meta, 99).await.is_some());
}

/// The first release replaces and removes tasks without touching this table.
#[tokio::test]
async fn begun_blocks_of_a_replaced_file_are_forgotten() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = begun_store(folder.path()).await;
    store.close().await;
    let index = folder.path().join("index.redb");
    {
        let database = Database::open(&index).unwrap();
        let change = database.begin_write().unwrap();
        let mut table = change.open_table(BEGUN).unwrap();
        let row = table.get(task(TASK).as_bytes()).unwrap().unwrap();
        let mut record: PartialBlocksRecord = unframe(row.value()).unwrap();
        drop(row);
        record.generation += 1;
        let record = frame(&record).unwrap();
        for of in [TASK, TASK + 1] {
            let key = task(of);
            table.insert(key.as_bytes(), record.as_slice()).unwrap();
        }
        drop(table);
        change.commit().unwrap();
    }
    let store = open(folder.path()).store;
    assert_eq!(begun(&store, &meta, 1).await, None);
    store.touch(task(TASK));
    store.close().await;
    let read = Database::open(&index).unwrap().begin_read().unwrap();
    let table = read.open_table(BEGUN).unwrap();
    assert_eq!(table.iter().unwrap().count(), 0);
}
