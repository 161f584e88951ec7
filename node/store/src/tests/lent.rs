//! Caches of release ef1c14e, whose files may be hard links to outputs.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::audit::{stored, task_file};
use super::*;
use crate::recovery::legacy_hard_links::lent_path;

const BLOCK: u64 = SIXTEEN / 16;

/// Lends a cached file and calls `change` with the output and the path of the task's own file. Returns the blocks that
/// a store with `config` then has, after checking them and the output.
async fn blocks_after(config: StoreConfig, change: impl FnOnce(&File, &Path)) -> Vec<u32> {
    let folder = tempfile::tempdir().unwrap();
    let (cache, out) = (folder.path().join("cache"), folder.path().join("out"));
    let (store, meta) = stored(&cache).await;
    store.complete(task(1));
    store.close().await;
    let own = task_file(&cache);
    fs::hard_link(&own, &out).unwrap();
    fs::rename(&own, lent_path(&own)).unwrap();
    change(&File::options().write(true).open(&out).unwrap(), &own);
    let state = || {
        let found = fs::metadata(&out).unwrap();
        let bytes = fs::read(&out).unwrap();
        (found.uid(), found.mode(), found.modified().unwrap(), bytes)
    };
    let (before, mut seen) = (state(), Vec::new());
    // The second start has only the index and the task's own file.
    for _ in 0..2 {
        let Opened { store, tasks, .. } = Store::open(&cache, config.clone()).unwrap();
        assert_eq!(fs::metadata(&out).unwrap().nlink(), 1);
        assert!(state() == before);
        let have = tasks.first().map(|found| found.have.clone());
        let have = have.unwrap_or_default();
        assert_eq!(tasks.iter().any(|found| found.complete), have.len() == 16);
        assert_holds(&store, task(1), &meta, 1, &have).await;
        assert!(fs::metadata(&own).map_or(0, |own| own.len()) <= SIXTEEN);
        seen.push(have.iter().map(|block| block.0).collect::<Vec<_>>());
        store.close().await;
    }
    assert_eq!(seen[0], seen[1]);
    seen.remove(0)
}

#[tokio::test]
async fn lent_files_open_whole_even_if_grown() {
    for length in [SIXTEEN, 9 * SIXTEEN] {
        let blocks = blocks_after(config(), |out, _| out.set_len(length).unwrap());
        assert_eq!(blocks.await, (0..16).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_changed_output_loses_only_changed_blocks() {
    let blocks = blocks_after(config(), |out, _| {
        out.write_all_at(b"edited", 2 * BLOCK).unwrap();
        out.set_len(5 * BLOCK + 1).unwrap();
    });
    assert_eq!(blocks.await, [0, 1, 3, 4]);
}

#[tokio::test]
async fn blocks_that_were_copied_back_are_kept() {
    let blocks = blocks_after(config(), |out, own| {
        let bytes = fs::read(lent_path(own)).unwrap();
        fs::write(own, &bytes[..bytes.len() / 2]).unwrap();
        out.write_all_at(b"edited", 0).unwrap();
    });
    assert_eq!(blocks.await, (0..16).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_full_disk_still_releases_the_output() {
    let full = StoreConfig {
        free_floor_bytes: u64::MAX,
        ..config()
    };
    assert!(blocks_after(full, |_, _| {}).await.is_empty());
}
