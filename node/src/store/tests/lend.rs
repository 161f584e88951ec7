//! Lending a file that the kernel has begun to write to the disk.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::*;
use crate::get::Caller;
use crate::skip::{skip, skip_unless_ci};
use crate::store::writeback::{first_delayed, writeback_may_skip};

const LENGTH: u64 = 64 * 1024 * 1024;
/// Shorter than the 30 s after which the kernel writes a file by itself.
const TIMEOUT: Duration = Duration::from_secs(25);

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
            .unwrap();
    };
    put(0);
    progress.wait_for(|now| now.watermark() > 0).await.unwrap();
    if first_delayed(&file).is_err() {
        return skip_unless_ci("TMPDIR must be on a disk, such as ext4");
    }
    assert!(!writeback_may_skip(&file, LENGTH), "it has not begun");
    let entry = store.inner().entry(task).unwrap();
    assert_eq!(entry.in_order_from(), 0);
    file.sync_data().unwrap();
    (1..blocks).rev().for_each(put);
    progress.wait_for(Progress::is_whole).await.unwrap();
    assert_eq!(entry.in_order_from(), LENGTH - bytes.len() as u64);
    assert!(
        !writeback_may_skip(&file, bytes.len() as u64),
        "it has passed that offset"
    );

    let uid = rustix::process::geteuid().as_raw();
    let Some(offer) = store.offer(task, &progress, Caller { uid }) else {
        return skip("the machine stalled for so long that the file is not lent");
    };
    offer.accept().await.expect("a loan");
    let written = async {
        while first_delayed(&file).unwrap().is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, written)
        .await
        .expect("the store syncs the file");
}
