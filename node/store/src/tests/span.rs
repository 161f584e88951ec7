//! Reading at any offset.

use super::*;

#[tokio::test]
async fn spans_cross_blocks_and_end_with_the_version() {
    let folder = tempfile::tempdir().unwrap();
    let (store, meta) = (open(folder.path()).store, meta(Some(100_000), "old"));
    fill(&store, task(1), &meta, 1).await;
    store.flush().await;
    let blocks = (0..4).map(|block| content(1, &meta.layout, block));
    let all: Vec<u8> = blocks.flatten().collect();
    for (start, end) in [
        (0, 32_768),
        (5, 9),
        (30_000, 99_000),
        (98_304, 131_072),
        (100_000, 131_072),
        (200_000, 300_000),
    ] {
        let expected = &all[start.min(all.len())..end.min(all.len())];
        let span = start as u64..end as u64;
        let verified = store.read_span(task(1), meta.version, span.clone()).await;
        assert!(verified.unwrap() == expected, "{span:?}");
        let unverified = store.read_span_unverified(task(1), meta.version, span.clone());
        assert!(unverified.unwrap() == expected, "{span:?}");
    }
    store.discard(task(1), BlockIndex(1));
    let lost = store.read_span_unverified(task(1), meta.version, 0..40_000);
    assert_eq!(lost, None);
}
