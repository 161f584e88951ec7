//! The requests of a long read from a store.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

const MIB: u64 = 1 << 20;

/// Reads 24 MiB, with a limit that moves to the end once it is reached. Returns the last MiB of each request.
async fn request_ends(first_limit: u64) -> Vec<u64> {
    let body = content(24 << 20);
    let (copy, limit) = (body.clone(), Arc::new(AtomicU64::new(first_limit)));
    let moved = Arc::clone(&limit);
    let server = Server::start(move |request| {
        if request.contains(&format!("-{}\r\n", first_limit - 1)) {
            moved.store(24 * MIB, Ordering::Relaxed);
        }
        good(request, &copy, "\"v1\"")
    })
    .await;
    let url = format!("s3://b/k?endpoint=http://{}", server.addr);
    let meta = meta(24 * MIB, "\"v1\"", true);
    let run = 0..meta.layout.blocks().unwrap();
    let request = ReadRequest::from(request(url.parse().unwrap(), Extent::Blocks { meta, run }));
    let outcome = collect(source().fetch(request.with_read_ahead_limit(limit))).await;
    assert!(outcome.bytes == body, "{:?}", outcome.end);
    let end = |head: &String| {
        let range = head.lines().find(|line| line.starts_with("range: "));
        let (_, last) = range.unwrap().split_once('-').unwrap();
        (last.parse::<u64>().unwrap() + 1) / MIB
    };
    server.asked().iter().map(end).collect()
}

#[tokio::test]
async fn requests_end_where_another_host_may_have_taken_over() {
    assert_eq!(request_ends(5 * MIB).await, [5, 17, 24]);
}

#[tokio::test]
async fn a_host_alone_makes_one_request() {
    assert_eq!(request_ends(u64::MAX).await, [24]);
}

#[tokio::test]
async fn a_stores_passing_error_repeats_the_range() {
    for (code, errors) in [(500, 2), (503, 4), (503, 5)] {
        let count = AtomicU64::new(0);
        let server = Server::start(move |request| {
            if count.fetch_add(1, Ordering::Relaxed) < errors {
                return status(code, &[]);
            }
            good(request, &content(1000), "\"v1\"")
        })
        .await;
        let url = format!("s3://b/k?endpoint=http://{}", server.addr);
        let (meta, run) = (meta(1000, "\"v1\"", true), 0..1);
        let source = Source::new(&SourceConfig::default()).unwrap();
        let outcome =
            collect(source.read(request(url.parse().unwrap(), Extent::Blocks { meta, run }))).await;
        assert_eq!(
            outcome.bytes == content(1000),
            errors < 5,
            "{:?}",
            outcome.end
        );
        assert!(server.asked().iter().all(|head| head.contains("range: ")));
    }
}
