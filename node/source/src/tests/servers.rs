//! Inconsistent servers: a read must succeed whenever a plain GET does.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

const ETAG: &str = "ETag: \"v1\"";

fn blocks(length: u64, run: Range<u32>) -> Extent {
    let meta = meta(length, "\"v1\"", true);
    Extent::Blocks { meta, run }
}

/// Downloads a file like the driver: probes, reads the rest, and restarts if the file changes.
async fn download(source: &Source, url: Url) -> Result<Vec<u8>, SourceFailure> {
    let mut bytes = Vec::new();
    let mut asked = request(url, Extent::Probe);
    for _ in 0..20 {
        let outcome = collect(source.read(asked.clone())).await;
        bytes.extend_from_slice(&outcome.bytes);
        match (outcome.end.clone().expect("an end"), &asked.extent) {
            (Err(SourceFailure::Changed), _) => {
                bytes.clear();
                asked.extent = Extent::Probe;
                continue;
            }
            (Err(failure), _) => return Err(failure),
            (Ok(_), Extent::Probe) => {
                let meta = Meta::of(outcome.head(), [0; 32]).expect("a version");
                let run = 0..meta.layout.blocks().unwrap_or_default();
                asked.extent = Extent::Blocks { meta, run };
            }
            (Ok(_), _) => {}
        }
        asked.from = bytes.len() as u64;
        let Extent::Blocks { meta, .. } = &asked.extent else {
            unreachable!("a probe was answered")
        };
        if meta
            .layout
            .length()
            .is_none_or(|length| length == asked.from)
        {
            return Ok(bytes);
        }
    }
    panic!("no end")
}

fn is_ranged(request: &str) -> bool {
    request.contains("\r\nrange: ")
}

/// Responds like a well-behaved server, but with status `code` instead of 206.
fn ranged_as(code: &str, request: &str, content: &[u8]) -> Vec<Step> {
    let mut steps = good(request, content, "\"v1\"");
    if let Some(Step::Send(bytes)) = steps.first_mut()
        && bytes.starts_with(b"HTTP/1.1 206")
    {
        bytes[9..12].copy_from_slice(code.as_bytes());
    }
    steps
}

#[tokio::test]
async fn a_part_under_status_200_is_a_part() {
    let body = content(9 << 20);
    let copy = body.clone();
    let server = Server::start(move |request| ranged_as("200", request, &copy)).await;
    assert!(download(&source(), server.url("/")).await.unwrap() == body);
    let outcome = collect(source().read(request(server.url("/"), blocks(9 << 20, 3..5)))).await;
    let range = meta(9 << 20, "\"v1\"", true).layout.range_of_run(&(3..5));
    let range = usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap();
    assert!(outcome.bytes == body[range]);
}

#[tokio::test]
async fn a_server_that_refuses_ranges_is_asked_without() {
    let body = content(5 << 20);
    for code in [400, 403, 404, 416, 500, 501] {
        let copy = body.clone();
        let server = Server::start(move |request| {
            if is_ranged(request) {
                status(code, &[])
            } else {
                answer(200, &[ETAG], &copy)
            }
        })
        .await;
        let source = source();
        for requests in [2, 3] {
            assert!(
                download(&source, server.url("/")).await.unwrap() == body,
                "{code}"
            );
            assert_eq!(server.asked().len(), requests, "{code}: it is remembered");
        }
        let known = Extent::Validate {
            meta: meta(5 << 20, "\"v1\"", true),
        };
        let outcome = collect(super::source().read(request(server.url("/"), known))).await;
        assert!(outcome.unchanged, "{code}: {outcome:?}");
    }
}

#[tokio::test]
async fn busy_servers_are_not_retried_immediately() {
    let server = Server::start(|_| status(503, &["Retry-After: 1"])).await;
    let outcome = probe(server.url("/")).await;
    assert!(matches!(outcome.failure(), SourceFailure::Busy { .. }));
    assert_eq!(server.asked().len(), 1);
}

#[tokio::test]
async fn broken_preconditions_fall_back_to_unconditional_ranges() {
    let body = content(9 << 20);
    // A 412 may come from another backend, so it is retried a few times.
    for (code, refused) in [(412, 3), (500, 1), (400, 1)] {
        let copy = body.clone();
        let server = Server::start(move |request| {
            if request.contains("if-match") {
                status(code, &[ETAG])
            } else {
                good(request, &copy, "\"v1\"")
            }
        })
        .await;
        let source = source();
        assert!(download(&source, server.url("/")).await.unwrap() == body);
        assert_eq!(server.asked().len(), 2 + refused, "a probe, the part");
        let part = collect(source.read(request(server.url("/"), blocks(9 << 20, 3..5)))).await;
        assert!(part.end.unwrap().is_ok());
        assert_eq!(server.asked().len(), 3 + refused, "it is remembered");
    }
}

#[tokio::test]
async fn the_redirect_target_is_reused() {
    let (body, turn) = (content(9 << 20), AtomicUsize::new(0));
    let copy = body.clone();
    let server = Server::start(move |request| {
        let path = request.split(' ').nth(1).unwrap().to_owned();
        if path == "/get" {
            let mirror = turn.fetch_add(1, Ordering::Relaxed);
            return status(302, &[&format!("Location: /mirror{mirror}")]);
        }
        good(request, &copy, &format!("\"{path}\""))
    })
    .await;
    assert!(download(&source(), server.url("/get")).await.unwrap() == body);
    let asked = server.asked();
    assert_eq!(asked.len(), 3, "{asked:?}");
    assert!(asked[2].starts_with("GET /mirror0 "), "{asked:?}");
}

#[tokio::test]
async fn a_mirror_that_went_away_is_replaced() {
    let (body, hits) = (content(9 << 20), AtomicUsize::new(0));
    let copy = body.clone();
    let server = Server::start(move |request| {
        if request.starts_with("get /get ") {
            return status(
                302,
                &[&format!(
                    "Location: /signed{}",
                    hits.load(Ordering::Relaxed)
                )],
            );
        }
        let asked = format!("get /signed{} ", hits.load(Ordering::Relaxed));
        if !request.starts_with(&asked) {
            return status(403, &[]);
        }
        hits.fetch_add(1, Ordering::Relaxed);
        good(request, &copy, "\"v1\"")
    })
    .await;
    assert!(download(&source(), server.url("/get")).await.unwrap() == body);
}

#[tokio::test]
async fn a_server_may_free_its_only_place_late() {
    let (body, last) = (content(9 << 20), Mutex::new(None::<Instant>));
    let copy = body.clone();
    let server = Server::start(move |request| {
        let mut last = last.lock().unwrap();
        if last.is_some_and(|at| at.elapsed() < Duration::from_millis(900)) {
            return status(403, &[]);
        }
        *last = Some(Instant::now());
        good(request, &copy, "\"v1\"")
    })
    .await;
    assert!(download(&source(), server.url("/")).await.unwrap() == body);
}

#[tokio::test]
async fn a_refusal_that_lasts_is_asked_about_once_more() {
    let (body, turn) = (content(9 << 20), AtomicUsize::new(0));
    let server = Server::start(move |request| match turn.fetch_add(1, Ordering::Relaxed) {
        0 => good(request, &body, "\"v1\""),
        _ => status(403, &[]),
    })
    .await;
    let failure = download(&source(), server.url("/")).await.unwrap_err();
    assert_eq!(failure, SourceFailure::Refused { status: 403 });
    // Each round asks with the condition, without it, and without the range.
    assert_eq!(server.asked().len(), 1 + 2 * 3);
}

#[tokio::test]
async fn reads_retry_until_the_backend_etag_matches() {
    let (body, turn) = (content(9 << 20), AtomicUsize::new(0));
    let copy = body.clone();
    let server = Server::start(move |request| {
        let backend = turn.fetch_add(1, Ordering::Relaxed) % 3;
        good(request, &copy, &format!("\"{backend}\""))
    })
    .await;
    assert!(download(&source(), server.url("/")).await.unwrap() == body);
    let asked = server.asked();
    assert!(
        asked.iter().all(|request| request.contains("range:")),
        "{asked:?}"
    );
}

#[tokio::test]
async fn unstable_etags_fall_back_to_one_response() {
    let (body, turn) = (content(9 << 20), AtomicUsize::new(0));
    let copy = body.clone();
    let server = Server::start(move |request| {
        let turn = turn.fetch_add(1, Ordering::Relaxed);
        good(request, &copy, &format!("\"{turn}\""))
    })
    .await;
    let source = source();
    assert!(download(&source, server.url("/")).await.unwrap() == body);
    let outcome = collect(source.read(request(server.url("/"), Extent::Probe))).await;
    assert!(outcome.bytes == body);
    assert_eq!(
        outcome.head().validators,
        dfnode_tracker::Validators::default()
    );
    // A host that never received the version does not invalidate it for others.
    let other =
        collect(super::source().read(request(server.url("/"), blocks(9 << 20, 3..5)))).await;
    assert!(
        matches!(other.failure(), SourceFailure::Final { .. }),
        "{other:?}"
    );
}

#[tokio::test]
async fn larger_and_smaller_ranges_are_accepted() {
    let body = content(1 << 20);
    let copy = body.clone();
    let more = Server::start(move |_| {
        let range = "Content-Range: bytes 1000-999999/1048576";
        answer(206, &[ETAG, range], &copy[1000..1_000_000])
    })
    .await;
    let outcome = collect(source().read(request(more.url("/"), blocks(1 << 20, 3..5)))).await;
    assert!(outcome.bytes == body[3 << 15..5 << 15]);
    let copy = body.clone();
    let less = Server::start(move |_| {
        let range = "Content-Range: bytes 98304-98403/1048576";
        answer(206, &[ETAG, range], &copy[98_304..98_404])
    })
    .await;
    let outcome = collect(source().read(request(less.url("/"), blocks(1 << 20, 3..5)))).await;
    assert_eq!(outcome.end, Some(Ok(100)));
}

#[tokio::test]
async fn reads_can_start_inside_a_block() {
    let body = content(1 << 20);
    let copy = body.clone();
    let server = Server::start(move |request| good(request, &copy, "\"v1\"")).await;
    let mut asked = request(server.url("/"), blocks(1 << 20, 3..5));
    asked.from = 100_000;
    let outcome = collect(source().read(asked)).await;
    assert_eq!(outcome.head.as_ref().unwrap().offset, 100_000);
    assert!(outcome.bytes == body[100_000..5 << 15]);
    assert!(server.asked()[0].contains("range: bytes=100000-163839\r\n"));
}

#[tokio::test]
async fn a_length_beside_chunks_means_nothing() {
    let server = Server::start(|_| {
        let headers = ["Content-Length: 2", "Transfer-Encoding: chunked"];
        let chunks = b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n".to_vec();
        vec![Step::Send(head(200, &headers)), Step::Send(chunks)]
    })
    .await;
    let outcome = probe(server.url("/")).await;
    assert_eq!(
        (outcome.bytes.as_slice(), outcome.head().length),
        (&b"abcde"[..], None)
    );
}

#[tokio::test]
async fn plain_gets_accept_status_206() {
    let all: &[&[&str]] = &[
        &["Content-Range: bytes 0-5/6"],
        &["Content-Range: bytes 0-5/*"],
        &[],
    ];
    for headers in all {
        let server = Server::start(move |request| {
            if request.contains("range: bytes=6-6") {
                return status(416, &[]);
            }
            answer(206, headers, b"abcdef")
        })
        .await;
        let outcome = probe(server.url("/")).await;
        assert_eq!(outcome.end, Some(Ok(6)), "{headers:?}");
        assert_eq!(outcome.head().length, Some(6));
    }
    let torn = Server::start(|_| answer(200, &["Content-Range: bytes 0-5/100"], b"abcdefgh")).await;
    assert!(
        probe(torn.url("/"))
            .await
            .says()
            .contains("contradicts itself")
    );
}

#[tokio::test]
async fn redirects_support_cookies_and_non_ascii_locations() {
    let server = Server::start(|request| {
        if !request.contains("cookie: ok=1") {
            return status(302, &["Set-Cookie: ok=1; Path=/", "Location: /"]);
        }
        if request.starts_with("get / ") {
            return status(302, &["Location: /a caf\u{e9}.bin"]);
        }
        assert!(request.starts_with("get /a%20caf%c3%a9.bin "), "{request}");
        answer(200, &[], b"there")
    })
    .await;
    assert_eq!(probe(server.url("/")).await.bytes, b"there");
}

#[tokio::test]
async fn a_version_without_its_weak_tag_is_read_but_not_confirmed() {
    let server = Server::start(|_| {
        let headers = [
            "ETag: W/\"a\"",
            "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",
            "Date: Mon, 07 Nov 1994 08:49:37 GMT",
        ];
        answer(200, &headers, b"content")
    })
    .await;
    let mut head = probe(server.url("/")).await.head().clone();
    let source = source();
    for is_tagged in [true, false] {
        head.authority.take_if(|_| !is_tagged);
        let meta = Meta::of(&head, [0; 32]).unwrap();
        let read = |extent| collect(source.read(request(server.url("/"), extent)));
        let validation = read(Extent::Validate { meta: meta.clone() }).await;
        assert_eq!(validation.unchanged, is_tagged);
        assert_eq!(
            read(Extent::Blocks { meta, run: 0..1 }).await.bytes,
            b"content"
        );
    }
}

#[tokio::test]
async fn status_202_is_neither_a_file_nor_a_change() {
    let server = Server::start(|_| answer(202, &[], b"")).await;
    let meta = meta(10, "\"v1\"", true);
    for extent in [Extent::Probe, Extent::Validate { meta }, blocks(10, 0..1)] {
        let outcome = collect(source().read(request(server.url("/"), extent))).await;
        assert!(outcome.head.is_none());
        assert!(matches!(outcome.failure(), SourceFailure::Transient { .. }));
    }
}

#[tokio::test]
async fn a_passing_error_of_webdav_does_not_lead_to_the_index_page() {
    for (code, times, expected) in [
        (429, 1, None),
        (503, 1, Some("webdav")),
        (503, 9, Some("index")),
        (502, 1, Some("webdav")),
        (502, 9, Some("index")),
        (501, 1, Some("index")),
    ] {
        let turn = AtomicUsize::new(0);
        let server = Server::start(move |request| {
            if !request.starts_with("propfind") {
                let page = b"<html><title>Index of /d/</title><a href=\"sub/\">sub/</a></html>";
                answer(200, &["Content-Type: text/html"], page)
            } else if turn.fetch_add(1, Ordering::SeqCst) < times {
                status(code, &["Retry-After: 600"])
            } else {
                answer(
                    207,
                    &[],
                    b"<multistatus><response><href>/d/.hidden</href></response></multistatus>",
                )
            }
        })
        .await;
        let asked = ReadRequest::new(request(server.url("/d/"), Extent::Probe), None);
        let source = Source::new(&SourceConfig::default()).unwrap();
        let page = source.list(&asked, None).await.ok();
        let way = page.and_then(|page| page.for_folders);
        assert_eq!(way.as_deref(), expected, "{code}");
    }
}

#[tokio::test]
async fn a_body_with_a_transfer_coding_is_not_the_file() {
    let server = Server::start(|_| {
        let coded = head(200, &["Transfer-Encoding: gzip, chunked"]);
        vec![
            Step::Send(coded),
            Step::Send(b"1\r\nx\r\n0\r\n\r\n".to_vec()),
        ]
    })
    .await;
    let outcome = probe(server.url("/")).await;
    assert!(outcome.bytes.is_empty() && outcome.says().contains("Transfer-Encoding"));
}

#[tokio::test]
async fn a_date_names_no_version_behind_a_redirect_for_one_user() {
    for (control, is_single) in [
        ("Cache-Control: private", true),
        ("Cache-Control: public", false),
    ] {
        let server = Server::start(move |request| {
            if request.starts_with("get / ") {
                return status(302, &["Location: /file", control]);
            }
            let dates = [
                "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",
                "Date: Mon, 07 Nov 1994 08:49:37 GMT",
            ];
            answer(200, &dates, b"content")
        })
        .await;
        let meta = Meta::of(probe(server.url("/")).await.head(), [0; 32]).unwrap();
        assert_eq!(meta.single, is_single, "{control}");
    }
}
