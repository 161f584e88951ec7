//! Redirects, refusals and other failures.

use std::io::{Read as _, Write as _};

use dfnode_base::backoff::Backoff;
use dfnode_http::{RetryPolicy, TrustError};

use super::*;

#[tokio::test]
async fn statuses_map_to_source_failures() {
    let cases: [(u16, &[&str], SourceFailure); 9] = [
        (401, &[], SourceFailure::Refused { status: 401 }),
        (403, &[], SourceFailure::Refused { status: 403 }),
        (407, &[], response::failure::final_(PROXY_REFUSAL)),
        (410, &[], SourceFailure::Refused { status: 410 }),
        (404, &[], SourceFailure::NotFound),
        (
            429,
            &["Retry-After: 3"],
            SourceFailure::Busy {
                status: 429,
                retry_after_ms: 3_000,
            },
        ),
        (
            503,
            &[],
            SourceFailure::Busy {
                status: 503,
                retry_after_ms: 2_000,
            },
        ),
        (412, &[], SourceFailure::Changed),
        (
            500,
            &[],
            SourceFailure::Transient {
                what: String::new(),
            },
        ),
    ];
    for (code, headers, expected) in cases {
        let server = Server::start(move |_| status(code, headers)).await;
        let outcome = probe(server.url("/")).await;
        match (outcome.failure(), expected) {
            (SourceFailure::Transient { what }, SourceFailure::Transient { .. }) => {
                assert!(what.contains("status 500"), "{what}");
            }
            (failure, expected) => assert_eq!(failure, &expected),
        }
    }
    let odd = Server::start(|_| status(418, &[])).await;
    assert!(matches!(
        probe(odd.url("/")).await.failure(),
        SourceFailure::Final { .. }
    ));
}

#[tokio::test]
async fn cross_origin_redirects_drop_private_headers() {
    let target = Server::start(|request| good(request, b"there", "\"t\"")).await;
    let elsewhere = format!("Location: {}", target.url("/final"));
    let server = Server::start(move |request| {
        if request.starts_with("get /start ") {
            status(307, &["Location: /next"])
        } else {
            status(302, &[&elsewhere])
        }
    })
    .await;
    let mut asked = request(server.url("/start"), Extent::Probe);
    asked.headers = vec![
        ("Authorization".into(), "Bearer s3cret".into()),
        ("X-Plain".into(), "mine".into()),
        ("User-Agent".into(), "me/1".into()),
    ];
    let outcome = collect(source().read(asked)).await;
    assert_eq!(
        (outcome.end.clone(), outcome.bytes.as_slice()),
        (Some(Ok(5)), &b"there"[..])
    );
    assert!(!outcome.head().public, "a credential was sent on the way");
    assert!(
        server
            .asked()
            .iter()
            .all(|head| head.contains("s3cret") && head.contains("mine")),
        "the same origin still sees it"
    );
    let last = &target.asked()[0];
    assert!(
        !last.contains("s3cret") && !last.contains("mine") && last.contains("user-agent: me/1"),
        "{last}"
    );
}

#[tokio::test]
async fn redirect_loops_and_invalid_targets_are_final() {
    let circle = Server::start(|request| {
        let next = if request.starts_with("get /a ") {
            "/b"
        } else {
            "/a"
        };
        status(301, &[&format!("Location: {next}")])
    })
    .await;
    let outcome = probe(circle.url("/a")).await;
    assert!(matches!(outcome.failure(), SourceFailure::Final { what } if what.contains("circle")));
    let hops = Arc::new(Mutex::new(0));
    let endless = Server::start(move |_| {
        let mut hops = hops.lock().unwrap();
        *hops += 1;
        status(302, &[&format!("Location: /{hops}")])
    })
    .await;
    assert!(
        probe(endless.url("/"))
            .await
            .says()
            .contains("more than 10")
    );
    assert_eq!(endless.asked().len(), 11);
    for place in ["ftp://h/x", "http://[", "file:///etc/passwd"] {
        let server = Server::start(move |_| status(302, &[&format!("Location: {place}")])).await;
        assert!(
            matches!(
                probe(server.url("/")).await.failure(),
                SourceFailure::Final { .. }
            ),
            "{place}"
        );
    }
}

#[tokio::test]
async fn truncation_and_stalls_are_transient() {
    let early = Server::start(|_| {
        vec![
            Step::Send(head(200, &["Content-Length: 100"])),
            Step::Send(vec![1; 40]),
            Step::Close,
        ]
    })
    .await;
    let outcome = probe(early.url("/")).await;
    assert!(
        matches!(outcome.failure(), SourceFailure::Transient { .. }),
        "{outcome:?}"
    );
    assert_eq!(outcome.bytes.len(), 40, "what came before is handed over");

    for (status, can_resume) in [(206, true), (200, false)] {
        let stalled = Server::start(move |_| {
            let range = "Content-Range: bytes 0-99/100";
            let headers = ["Content-Length: 100", "ETag: \"v\"", range];
            let headers = if can_resume {
                &headers[..]
            } else {
                &headers[..1]
            };
            vec![
                Step::Send(head(status, headers)),
                Step::Send(vec![1; 40]),
                Step::Wait(Duration::from_secs(30)),
            ]
        })
        .await;
        let outcome = probe(stalled.url("/")).await;
        let patience = if can_resume { "0.3 s" } else { "0.5 s" };
        assert!(outcome.says().contains(patience), "{}", outcome.says());
    }
}

#[tokio::test]
async fn slow_sources_succeed_and_silent_ones_fail() {
    let trickle = Server::start(|_| {
        let mut steps = vec![Step::Send(head(200, &["Content-Length: 1000"]))];
        steps.extend((0..10).flat_map(|_| {
            [
                Step::Send(vec![1; 100]),
                Step::Wait(Duration::from_millis(150)),
            ]
        }));
        steps
    })
    .await;
    assert_eq!(probe(trickle.url("/")).await.end, Some(Ok(1000)));

    let silent = Server::start(|_| vec![Step::Wait(Duration::from_secs(30))]).await;
    assert!(
        probe(silent.url("/"))
            .await
            .says()
            .contains("did not answer within 0.4 s")
    );
}

#[tokio::test]
async fn connect_errors_name_the_host_without_secrets() {
    let closed = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let url = format!("http://user:pa55@{closed}/x?sig=s3cret")
        .parse()
        .unwrap();
    let says = probe(url).await.says();
    assert!(
        says.contains(&closed.to_string()) && says.contains("refused"),
        "{says}"
    );
    assert!(!says.contains("s3cret") && !says.contains("pa55"), "{says}");
}

#[tokio::test]
async fn invalid_responses_are_final() {
    let other_range =
        Server::start(|_| answer(206, &["Content-Range: bytes 7-9/10"], b"abc")).await;
    assert!(matches!(
        probe(other_range.url("/")).await.failure(),
        SourceFailure::Final { .. }
    ));
    let chunks = b"3\r\nabc\r\n0\r\n\r\n".to_vec();
    let headers = ["Content-Range: bytes 0-1/2", "Transfer-Encoding: chunked"];
    let too_long =
        Server::start(move |_| vec![Step::Send(head(206, &headers)), Step::Send(chunks.clone())])
            .await;
    assert!(
        probe(too_long.url("/"))
            .await
            .says()
            .contains("more bytes than it announced")
    );
    let url = "gopher://h/".parse().unwrap();
    assert!(matches!(
        probe(url).await.failure(),
        SourceFailure::Final { .. }
    ));
}

/// Starts an HTTPS server that sends `answer` and closes without `close_notify`. Returns its port and certificate.
fn secure_server(answer: &'static [u8]) -> (u16, Vec<u8>) {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let pem = made.cert.pem().into_bytes();
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = dfnode_http::crypto_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let config = Arc::new(config);
        for stream in listener.incoming() {
            let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut tls = rustls::StreamOwned::new(connection, stream.unwrap());
            let mut request = [0; 4096];
            if tls.read(&mut request).is_ok_and(|count| count > 0) {
                tls.write_all(answer).unwrap();
            }
        }
    });
    (port, pem)
}

#[tokio::test]
async fn unframed_tls_bodies_require_close_notify() {
    let (port, pem) = secure_server(b"HTTP/1.1 200 OK\r\n\r\nsecret");
    let url = format!("https://localhost:{port}/").parse().unwrap();
    let mut asked = request(url, Extent::Probe);
    asked.cacert = Some(pem);
    let outcome = collect(source().read(asked)).await;
    assert!(
        matches!(outcome.failure(), SourceFailure::Final { what } if what.contains("close_notify")),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn untrusted_certificates_require_cacert() {
    let (port, pem) = secure_server(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret");
    let url: Url = format!("https://localhost:{port}/").parse().unwrap();
    let outcome = probe(url.clone()).await;
    assert!(
        matches!(outcome.failure(), SourceFailure::Final { what } if what.contains("--cacert")),
        "{outcome:?}"
    );
    let mut asked = request(url.clone(), Extent::Probe);
    asked.cacert = Some(pem.clone());
    assert_eq!(collect(source().read(asked)).await.bytes, b"secret");
    let config = SourceConfig {
        cacert: vec![pem],
        ..SourceConfig::default()
    };
    let trusting = Source::new(&config).unwrap();
    assert_eq!(
        collect(trusting.read(request(url, Extent::Probe)))
            .await
            .bytes,
        b"secret"
    );
    let nothing = SourceConfig {
        cacert: vec![b"no certificate".to_vec()],
        ..SourceConfig::default()
    };
    assert!(matches!(
        Source::new(&nothing),
        Err(SourceSetupError::Trust(TrustError::Certificate))
    ));
}

#[tokio::test]
async fn a_stalled_response_races_its_spare() {
    const NEVER: Duration = Duration::from_hours(1);
    for (first_pause, hedge_pause) in [(Duration::from_secs(1), NEVER), (NEVER, Duration::ZERO)] {
        let server = Server::start(move |request| {
            if !request.contains("bytes=0-") {
                return [
                    vec![Step::Wait(hedge_pause)],
                    good(request, &content(1000), "\"a\""),
                ]
                .concat();
            }
            let headers = [
                "ETag: \"a\"",
                "Content-Length: 1000",
                "Content-Range: bytes 0-999/1000",
            ];
            vec![
                Step::Send([head(206, &headers), content(400)].concat()),
                Step::Wait(first_pause),
                Step::Send(content(1000).split_off(400)),
            ]
        })
        .await;
        let mut config = SourceConfig::default();
        config.patience.stall = Duration::from_millis(100);
        config.patience.answer = Duration::from_secs(30);
        config.patience.silence = Duration::from_secs(30);
        let mut read = ResumableRead::new(
            &Source::new(&config).unwrap(),
            request(server.url("/"), Extent::Probe).into(),
            RetryPolicy::new(Backoff::new(Duration::from_millis(1), NEVER), 1),
        );
        read.want(meta(1000, "\"a\"", true), 0..1000);
        let mut bytes = Vec::new();
        while bytes.len() < 1000 {
            if let ReadStep::Bytes { wanted, .. } = read.next().await.unwrap() {
                bytes.extend_from_slice(&wanted);
            }
        }
        assert_eq!(bytes, content(1000));
    }
}
