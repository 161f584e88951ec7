//! The requests of a long read from a store, and those beside a silent response.

use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_base::backoff::Backoff;
use dfnode_http::RetryPolicy;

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

/// Reads 1000 bytes. The first response falls silent after `sent` bytes, and later ones have the status `later`.
async fn read_after_silence(sent: Option<usize>, later: u16) -> Result<(), SourceFailure> {
    let count = AtomicU64::new(0);
    let server = Server::start(move |request| {
        let whole = good(request, &content(1000), "\"a\"");
        match (count.fetch_add(1, Ordering::Relaxed), &whole[0]) {
            (1, Step::Send(all)) => {
                let length = sent.map_or(0, |sent| all.len() - 1000 + sent);
                vec![Step::Send(all[..length].to_vec())]
            }
            (2.., _) if later != 206 => status(later, &[]),
            _ => whole,
        }
    })
    .await;
    let mut config = SourceConfig::default();
    config.patience.stall = Duration::from_millis(100);
    let (source, minute) = (
        Source::new(&config).expect("a source"),
        Duration::from_mins(1),
    );
    let request = request(server.url("/"), Extent::Probe);
    collect(source.read(request.clone())).await;
    let policy = RetryPolicy::new(Backoff::new(minute, minute), 1);
    let mut read = ResumableRead::new(&source, ReadRequest::from(request).with_login(true), policy);
    read.want(meta(1000, "\"a\"", true), 0..1000);
    loop {
        let step = tokio::time::timeout(minute, read.next()).await;
        if let ReadStep::End(_) = step.expect("a step")? {
            return Ok(());
        }
    }
}

#[tokio::test]
async fn a_request_without_a_first_byte_is_repeated() {
    for sent in [None, Some(0)] {
        assert_eq!(read_after_silence(sent, 206).await, Ok(()));
    }
}

#[tokio::test]
async fn a_stalled_job_hears_of_its_expired_token() {
    let refused = SourceFailure::Refused { status: 401 };
    assert_eq!(read_after_silence(Some(400), 401).await, Err(refused));
}

#[tokio::test]
async fn leases_take_turns_on_one_response() {
    let (body, count) = (content(30 << 20), AtomicU64::new(0));
    let copy = body.clone();
    let server = Server::start(move |request| match count.fetch_add(1, Ordering::Relaxed) {
        0 => good(request, &copy, "\"v1\""),
        _ => status(410, &[]),
    })
    .await;
    let (url, meta) = (server.url("/f?ticket=1"), meta(30 * MIB, "\"v1\"", true));
    let source = Source::new(&SourceConfig::default()).unwrap();
    let mut probe = ReadRequest::from(request(url.clone(), Extent::Probe));
    probe.open_probe(false);
    let mut probe = source.fetch(probe);
    assert!(matches!(probe.next().await, Some(SourceEvent::Head(_))));
    let run = meta.layout.blocks_per_piece()..meta.layout.blocks().unwrap();
    let rest = source.read(request(url, Extent::Blocks { meta, run }));
    let (rest, first) = tokio::join!(collect(rest), collect(probe));
    assert!([first.bytes, rest.bytes].concat() == body, "{:?}", rest.end);
}

#[tokio::test]
async fn a_short_range_takes_one_request() {
    let server = Server::start(|request| good(request, &content(9000), "\"v1\"")).await;
    let mut request = ReadRequest::from(request(server.url("/f"), Extent::Probe));
    request.limit_exactly(5000, 5999);
    let outcome = collect(source().fetch(request)).await;
    assert_eq!(outcome.bytes, content(9000)[5000..6000]);
    assert_eq!(
        (outcome.head.unwrap().offset, server.asked().len()),
        (5000, 1)
    );
}

#[tokio::test]
async fn no_read_asks_within_a_named_pause() {
    let server = Server::start(|_| status(429, &["Retry-After: 30"])).await;
    let (source, meta) = (source(), meta(1000, "\"v1\"", true));
    let blocks = request(server.url("/f"), Extent::Blocks { meta, run: 0..1 });
    for _ in 0..4 {
        let outcome = collect(source.read(blocks.clone())).await;
        assert!(Pause::of(outcome.failure()).is_some(), "{}", outcome.says());
    }
    assert_eq!(server.asked().len(), 1);
    for _ in 0..4 {
        collect(source.read(request(server.url("/g"), Extent::Probe))).await;
    }
    assert_eq!(server.asked().len(), 5, "no plain GET follows at once");
}

#[tokio::test]
async fn only_a_limit_is_waited_for_beside_a_download() {
    for has_limit in [false, true] {
        let count = AtomicU64::new(0);
        let server = Server::start(move |request| {
            let (number, whole) = (count.fetch_add(1, Ordering::Relaxed), content(100_000));
            let steps = good(request, &whole, "\"v1\"");
            match (number, &steps[0]) {
                (0, Step::Send(all)) => vec![Step::Send(all[..1000].to_vec())],
                (..6, _) if has_limit || request.contains("/second") => status(503, &[]),
                _ => steps,
            }
        })
        .await;
        let source = Source::new(&SourceConfig::default()).unwrap();
        let mut first = source.read(request(server.url("/first"), Extent::Probe));
        assert!(matches!(first.next().await, Some(SourceEvent::Head(_))));
        let second = collect(source.read(request(server.url("/second"), Extent::Probe))).await;
        assert_eq!(second.bytes.len() == 100_000, has_limit, "{:?}", second.end);
    }
}
