//! Traffic that passes unchanged: tunnels, pushes, tokens, plain HTTP and upgrades.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use dfnode_proxy::Ca;
use futures::future::join_all;
use futures::{FutureExt as _, stream};
use reqwest::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::registry::{Kind, content};
use crate::world::{TIMEOUT, World, collect, eventually};

/// The HTTP/2 client preface and an empty SETTINGS frame.
const H2_HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Sends text to a proxy and reads the response head.
pub(crate) async fn talk(addr: std::net::SocketAddr, text: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => seen.push(byte),
            Err(_) => break,
        }
    }
    (stream, String::from_utf8(seen).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn non_registry_hosts_are_not_intercepted() {
    let world = World::start(1).await;
    let site = world
        .registry(Kind {
            is_mute: true,
            ..Kind::default()
        })
        .await;
    let untrusting_client = world.host(0).untrusting_client(&world.public_ca);
    let got = collect(untrusting_client.get(site.url("/x")))
        .await
        .unwrap();
    assert_eq!(got.status, StatusCode::NOT_FOUND);
    assert!(
        collect(world.host(0).client().get(site.url("/x")))
            .await
            .is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn registries_requesting_client_certificates_are_tunnelled() {
    let world = World::start_with(1, |config| {
        // This also holds for a configured registry.
        config.registries = vec!["localhost".parse().unwrap()];
    })
    .await;
    let kind = Kind {
        wants_certificate: true,
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let untrusting_client = world.host(0).untrusting_client(&world.public_ca);
    for host in ["127.0.0.1", "localhost"] {
        let url = registry.url("/v2/").replace("127.0.0.1", host);
        for _ in 0..2 {
            let got = collect(untrusting_client.get(&url)).await.unwrap();
            assert_eq!(got.status, StatusCode::OK, "{host}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn registries_without_the_version_header_are_intercepted() {
    let world = World::start(1).await;
    let kind = Kind {
        is_unmarked: true,
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let bytes = content(30, 300_000);
    let url = registry.blob_url("a", &registry.put("a", &bytes));
    for _ in 0..2 {
        assert!(world.host(0).get(&url).await.body == bytes);
    }
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent <= 300_001, "{sent} bytes left the registry");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_registry_is_intercepted_once_it_has_answered() {
    let world = World::start(1).await;
    let kind = Kind {
        ping_delay: Duration::from_secs(4),
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let url = registry.blob_url("a", &registry.put("a", &content(31, 1000)));
    // This client trusts only the proxy's certificates, so it fails in a tunnel.
    eventually("the proxy intercepts", async || {
        collect(world.host(0).client().get(&url)).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reason_phrase_names_an_unreachable_upstream() {
    let world = World::start(1).await;
    let text = "CONNECT 127.0.0.1:1 HTTP/1.1\r\nHost: 127.0.0.1:1\r\n\r\n";
    let (_, answer) = talk(world.host(0).addr(), text).await;
    let line = answer.lines().next().unwrap();
    assert!(
        line.starts_with("HTTP/1.1 502 dfnode: cannot reach 127.0.0.1:1: ")
            && line.contains("refused"),
        "{line}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_services_get_only_their_clients_bytes() {
    let listed = vec!["localhost".parse().unwrap()];
    let world = World::start_with(1, |config| config.registries.clone_from(&listed)).await;
    let talks = [("SSH-2.0", "ping"), ("", "p"), ("", "\x16\x03"), ("", "")];
    for host in ["127.0.0.1", "localhost"] {
        for (greeting, request) in talks {
            let exchange = async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let port = listener.local_addr().unwrap().port();
                let text = format!("CONNECT {host}:{port} HTTP/1.1\r\n\r\n");
                let (mut client, answer) = talk(world.host(0).addr(), &text).await;
                assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
                let (mut server, _) = listener.accept().await.unwrap();
                pass(&mut server, &mut client, greeting).await;
                pass(&mut client, &mut server, request).await;
                client.shutdown().await.unwrap();
                assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
                pass(&mut server, &mut client, "after the half-close").await;
                assert!(listener.accept().now_or_never().is_none());
            };
            timeout(TIMEOUT, exchange).await.unwrap();
        }
    }
    assert_eq!(world.host(0).unshared().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_examination_ends_in_a_tunnel() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    let mut url = url::Url::parse(&registry.url("/v2/")).unwrap();
    let behind = ("127.0.0.1", url.port().unwrap());
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    url.set_port(Some(front.local_addr().unwrap().port()))
        .unwrap();
    tokio::spawn(async move {
        let _unused = front.accept().await.unwrap();
        let _examined = front.accept().await.unwrap();
        while let Ok((mut near, _)) = front.accept().await {
            let mut far = TcpStream::connect(behind).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    let client = world.host(0).untrusting_client(&world.public_ca);
    let got = timeout(Duration::from_secs(10), collect(client.get(url.as_str()))).await;
    assert_eq!(got.unwrap().unwrap().status, StatusCode::OK);
}

async fn pass(from: &mut TcpStream, to: &mut TcpStream, text: &str) {
    from.write_all(text.as_bytes()).await.unwrap();
    let mut seen = vec![0; text.len()];
    to.read_exact(&mut seen).await.unwrap();
    assert_eq!(seen, text.as_bytes());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_registries_miss_the_authority_until_it_exists() {
    let data = tempfile::tempdir().unwrap();
    let world = World::start_with(1, |config| config.data = data.path().into()).await;
    let host = world.host(0);
    for (is_mute, reason) in [(true, "no-registry"), (false, "no-authority")] {
        let server = world
            .registry(Kind {
                is_mute,
                ..Kind::default()
            })
            .await;
        let client = host.untrusting_client(&world.public_ca);
        collect(client.get(server.url("/x"))).await.unwrap();
        let line = format!("proxy_bypasses_total{{reason=\"{reason}\"}} 1");
        eventually(reason, async || {
            host.node().metrics().render().contains(&line)
                && host.unshared().await.is_empty() == is_mute
        })
        .await;
    }
    Ca::load_or_create(data.path()).unwrap();
    assert_eq!(host.unshared().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_client_errors() {
    let world = World::start(1).await;
    let addr = world.host(0).addr();
    for (text, status) in [
        ("CONNECT nowhere HTTP/1.1\r\n\r\n", "400"),
        ("CONNECT :0 HTTP/1.1\r\n\r\n", "400"),
        ("GET /other HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n", "404"),
        ("GET /v2/ HTTP/1.1\r\nHost: evil.example\r\n\r\n", "421"),
        ("GET ftp://h/ HTTP/1.1\r\nHost: h\r\n\r\n", "400"),
        (
            "GET /v2/?ns=a%2fb HTTP/1.1\r\nHost: localhost\r\n\r\n",
            "404",
        ),
        ("nonsense\r\n\r\n", "400"),
    ] {
        let (_, answer) = talk(addr, text).await;
        assert_eq!(answer.split(' ').nth(1), Some(status), "{text}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_loops_are_refused() {
    let world = World::start(1).await;
    let addr = world.host(0).addr();
    let text = format!("CONNECT {addr} HTTP/1.1\r\nHost: {addr}\r\n\r\n");
    let (_, answer) = talk(addr, &text).await;
    assert!(
        answer.starts_with("HTTP/1.1 502") && answer.contains("leads back"),
        "{answer}"
    );
    let text =
        format!("GET http://{addr}/v2/ HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n");
    let (_, answer) = talk(addr, &text).await;
    assert!(
        answer.starts_with("HTTP/1.1 502") && answer.contains("leads back"),
        "{answer}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_is_streamed_chunk_by_chunk() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    let chunk = content(40, 100_000);
    let chunks = (0..50).map(move |_| Ok::<Bytes, std::io::Error>(chunk.clone()));
    let body = reqwest::Body::wrap_stream(stream::iter(chunks));
    let push = world.host(0).client();
    let push = push.patch(registry.url("/v2/a/blobs/uploads/1")).body(body);
    let got = collect(push).await.unwrap();
    assert_eq!(got.status, StatusCode::ACCEPTED);
    assert_eq!(got.headers["x-chunked"], "yes");
    assert!(
        got.headers["location"]
            .to_str()
            .unwrap()
            .starts_with("https://127.0.0.1")
    );
    assert_eq!(registry.counts().pushed_bytes.load(SeqCst), 5_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_over_plain_http_are_shared() {
    let world = World::start(2).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let bytes = content(41, 2_000_000);
    let digest = registry.put("a", &bytes);
    for host in 0..2 {
        let got = world.host(host).get(&registry.blob_url("a", &digest)).await;
        assert!(got.body == bytes);
    }
    assert!(registry.counts().blob_bytes.load(SeqCst) < 2_100_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_requests_are_coalesced_but_not_cached() {
    let world = World::start(1).await;
    let registry = world.registry(Kind::default()).await;
    registry.configure(|kind| {
        kind.reader = Some("Bearer alice".to_owned());
        kind.realm = Some(registry.url("/token"));
    });
    let host = world.host(0);
    let refused = host.get(&registry.blob_url("private/a", "sha256:00")).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    let url = registry.url("/token?service=registry");
    let gets = (0..8).map(|number| {
        let who = if number % 2 == 0 {
            "Basic alice"
        } else {
            "Basic bob"
        };
        let url = url.clone();
        async move { (who, host.get_as(&url, who).await) }
    });
    for (who, got) in join_all(gets).await {
        assert_eq!(got.body, format!("{{\"token\":\"{who}\"}}"));
    }
    assert_eq!(registry.counts().tokens.load(SeqCst), 2);
    host.get_as(&url, "Basic alice").await;
    assert_eq!(registry.counts().tokens.load(SeqCst), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_protocol_passes_through_an_opened_connection() {
    let world = World::start(1).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let there = registry.addr();
    let text = format!(
        "GET http://{there}/v2/ HTTP/1.1\r\nHost: {there}\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
    );
    let (mut stream, answer) = talk(world.host(0).addr(), &text).await;
    assert!(answer.starts_with("HTTP/1.1 101"), "{answer}");
    stream.write_all(b"ping").await.unwrap();
    let mut back = [0; 4];
    stream.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"ping");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_matching_a_rule_are_shared() {
    let rule = "^http://127\\.0\\.0\\.1(:\\d+)?/v2/a/blobs/shared"
        .parse()
        .unwrap();
    let world = World::start_with(2, |config| config.rules = vec![Clone::clone(&rule)]).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let bytes = content(42, 3_000_000);
    registry.put_as("a", "shared", &bytes);
    registry.put_as("a", "other", &bytes);
    for host in 0..2 {
        let got = world
            .host(host)
            .get(&registry.blob_url("a", "shared"))
            .await;
        assert!(got.body == bytes);
        assert!(got.headers.contains_key("etag"));
        let part = world
            .host(host)
            .client()
            .get(registry.blob_url("a", "shared"));
        let part = collect(part.header("range", "bytes=5-9")).await.unwrap();
        assert_eq!(part.status, StatusCode::PARTIAL_CONTENT);
        assert!(part.body == bytes.slice(5..10));
    }
    let sent = registry.counts().blob_bytes.load(SeqCst);
    assert!(sent < 3_100_000, "{sent} bytes");
    world.host(0).get(&registry.blob_url("a", "other")).await;
    assert!(registry.counts().blob_bytes.load(SeqCst) >= sent + 3_000_000);
}

/// Whether the proxy soon closes a connection that sends only `bytes`.
async fn is_ended(addr: std::net::SocketAddr, bytes: &[u8]) -> bool {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut seen = Vec::new();
    // A reset also counts as closed.
    timeout(Duration::from_secs(10), stream.read_to_end(&mut seen))
        .await
        .is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_without_a_request_time_out() {
    let world = World::start_with(1, |config| {
        config.timeouts.head = Duration::from_secs(1);
    })
    .await;
    let addr = world.host(0).addr();
    // No bytes, an ambiguous HTTP version, HTTP/2 without a request, and a partial head.
    for bytes in [&b""[..], b"PRI *", H2_HELLO, b"GET /v2/ HT"] {
        let text = String::from_utf8_lossy(bytes);
        assert!(is_ended(addr, bytes).await, "{text:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_http2_clients_are_disconnected() {
    let world = World::start_with(1, |config| {
        config.timeouts.ping = Duration::from_secs(1);
    })
    .await;
    assert!(is_ended(world.host(0).addr(), H2_HELLO).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_connections_count_toward_the_limit() {
    let world = World::start_with(1, |config| config.max_connections = 2).await;
    let registry = world
        .registry(Kind {
            is_plain: true,
            ..Kind::default()
        })
        .await;
    let (there, addr) = (registry.addr(), world.host(0).addr());
    let text = format!(
        "GET http://{there}/v2/ HTTP/1.1\r\nHost: {there}\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
    );
    let (first, answer) = talk(addr, &text).await;
    assert!(answer.starts_with("HTTP/1.1 101"), "{answer}");
    let (_, answer) = talk(addr, &text).await;
    assert!(!answer.starts_with("HTTP/1.1 101"), "{answer}");
    drop(first);
    eventually("the first one's place is free", async || {
        talk(addr, &text).await.1.starts_with("HTTP/1.1 101")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_file_costs_one_request() {
    let world = World::start_with(1, |config| config.rules = vec!["shared".parse().unwrap()]).await;
    for modified in [None, Some("Wed, 21 Oct 2015 07:28:00 GMT")] {
        let kind = Kind {
            is_plain: true,
            modified,
            ..Kind::default()
        };
        let registry = world.registry(kind).await;
        let bytes = content(43, 100_000);
        registry.put_as("a", "shared", &bytes);
        let url = registry.blob_url("a", "shared");
        world.host(0).get(&url).await;
        let before = registry.counts().requests.load(SeqCst);
        assert!(world.host(0).get(&url).await.body == bytes);
        assert_eq!(
            registry.counts().requests.load(SeqCst),
            before + 1,
            "{modified:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_file_outlives_its_source() {
    let world = World::start_with(2, |config| config.rules = vec!["shared".parse().unwrap()]).await;
    let kind = Kind {
        is_plain: true,
        ..Kind::default()
    };
    let registry = world.registry(kind).await;
    let bytes = content(44, 100_000);
    registry.put_as("a", "shared", &bytes);
    let url = registry.blob_url("a", "shared");
    assert!(
        !world
            .host(0)
            .get(&url)
            .await
            .headers
            .contains_key("warning")
    );
    registry.stop();
    for host in [0, 1].map(|number| world.host(number)) {
        let got = host.get(&url).await;
        assert!(got.body == bytes && got.headers.contains_key("warning"));
        let resumed = host.client().get(&url).header("range", "bytes=10-");
        assert!(collect(resumed).await.unwrap().status.is_server_error());
        assert!(host.get_as(&url, "Bearer x").await.status.is_server_error());
    }
}
