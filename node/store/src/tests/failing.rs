//! Transient disk errors.

use dfnode_testkit::forced;

use std::env;

use super::*;

/// The test fails each of the first `READS` reads in turn. Opening the index takes fewer.
const READS: u32 = 10;

#[tokio::test]
async fn one_failed_read_at_start_costs_nothing() {
    const FOLDER: &str = "DFNODE_TEST_STORE_THAT_FAILS_ONCE";
    let meta = meta(Some(SIXTEEN), "\"a\"");
    if let Some(folder) = env::var_os(FOLDER) {
        let opened = open(Path::new(&folder));
        assert_eq!(opened.tasks.len(), 3);
        return opened.store.close().await;
    }
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    for number in 1..=3 {
        fill(&store, task(number), &meta, u64::from(number)).await;
    }
    store.close().await;
    let index = folder.path().join("index.redb");
    for read in 1..=READS {
        let this = "tests::failing::one_failed_read";
        let answer = format!("pread64:error=EIO:when={read}");
        let mut again = forced::again(this, &answer, Some(&index));
        again.env(FOLDER, folder.path());
        forced::expect_success(again);
    }
}
