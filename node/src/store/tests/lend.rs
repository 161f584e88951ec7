//! Lending a file that the kernel has begun to write to the disk.

use std::fs::File;
use std::time::Duration;

use fiemap::{Fiemap, FiemapExtentFlags};
use tokio::time::{sleep, timeout};

use super::*;
use crate::get::Caller;

const LENGTH: u64 = 64 * 1024 * 1024;
/// Shorter than the 30 s after which the kernel writes a file by itself.
const TIMEOUT: Duration = Duration::from_secs(25);

fn is_partly_in_memory(file: &File) -> bool {
    let mut extents = Fiemap::new(file).map_while(Result::ok);
    extents.any(|extent| extent.fe_flags.contains(FiemapExtentFlags::DELALLOC))
}

#[tokio::test]
async fn late_blocks_follow_a_begun_writeback() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        cache_bytes: 2 * LENGTH,
        ..config()
    };
    let store = Store::open(folder.path(), config).unwrap().store;
    store.set_lends(true);
    let (task, meta) = (task(1), meta(Some(LENGTH), "a"));
    let blocks = meta.layout.blocks().unwrap();
    store.reserve(task, &meta, About::default()).await.unwrap();
    for first in (0..blocks).step_by(8) {
        store.put_batch(task, batch(&meta, first)).unwrap();
    }
    let (file, mut progress) = store.open_with_progress(task).unwrap();
    let bytes = content(1, &meta.layout, 0);
    let put = |block| {
        store
            .put(task, meta.version, BlockIndex(block), bytes.clone())
            .unwrap()
    };
    put(0);
    progress.wait_for(|now| now.watermark() > 0).await.unwrap();
    file.sync_data().unwrap();
    (1..blocks).rev().for_each(put);
    progress.wait_for(Progress::is_whole).await.unwrap();
    if Fiemap::new(&file).next().is_none_or(|first| first.is_err()) {
        return crate::skip::skip_unless_ci("TMPDIR must be on a disk, such as ext4");
    }

    // After a stall of several seconds the file is not lent, but synced like any other.
    let uid = rustix::process::geteuid().as_raw();
    if let Some(offer) = store.offer(task, &progress, Caller { uid }) {
        offer.accept().await;
    }
    let written = async {
        while is_partly_in_memory(&file) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, written)
        .await
        .expect("the store syncs the file");
}
