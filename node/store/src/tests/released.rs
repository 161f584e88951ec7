//! The cache that the first release wrote.

use dfnode_testkit::released::{self as data, CACHED};

use super::*;

#[tokio::test]
async fn the_cache_of_the_first_release_opens_whole() {
    let folder = tempfile::tempdir().unwrap();
    data::write_to(folder.path());
    let cache = folder.path().join("cache");
    // Open twice, because the cache must also open after this release has written to it.
    for _ in 0..2 {
        let Opened { store, tasks, .. } = open(&cache);
        assert_eq!(tasks.len(), CACHED.len());
        for cached in CACHED {
            let found = tasks.iter().find(|found| {
                let url = format!("{}{}", data::SOURCE, cached.path);
                found.task.to_string() == cached.task() && found.about.url == Some(url)
            });
            let found = found.unwrap_or_else(|| panic!("{} is not there", cached.path));
            let layout = found.meta.layout;
            assert_eq!(layout.length(), Some(cached.length as u64));
            assert_eq!(found.complete, cached.stored == cached.length);
            let audited = store.audit(found.task, 0..u64::MAX).await.unwrap();
            assert_eq!(audited, [], "{} differs from its digests", cached.path);
            let mut bytes = Vec::new();
            for block in found.have.iter() {
                let read = store.read(found.task, found.meta.version, block).await;
                bytes.extend_from_slice(&read.unwrap());
            }
            assert!(
                bytes == cached.content()[..cached.stored],
                "{}",
                cached.path
            );
            store.touch(found.task);
        }
        store.close().await;
    }
}
