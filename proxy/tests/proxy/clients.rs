//! Clients and servers with habits of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use dfnode_node::outbound::trusting;
use reqwest::StatusCode;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::passing::talk;
use crate::registry::{Kind, content};
use crate::world::{TIMEOUT, World, collect, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_distrusting_client_is_tunnelled_alone() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    // Its offer of HTTP/1.1 alone tells this client from the next.
    let distrusting = host.untrusting_client(&world.public_ca);
    let ask = async || collect(distrusting.get(registry.url("/v2/"))).await;
    assert!(ask().await.is_err());
    eventually("the client is tunnelled", async || ask().await.is_ok()).await;
    assert_eq!(host.unshared().await, [("distrust".to_owned(), 1)]);

    let mut config = trusting([host.ca().pem().as_bytes()]).unwrap();
    config.alpn_protocols.insert(0, b"h2".to_vec());
    let connect = format!("CONNECT {} HTTP/1.1\r\n\r\n", registry.addr());
    let (stream, _) = talk(host.addr(), &connect).await;
    let name = "127.0.0.1".try_into().unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, stream).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_in_silence_is_tunnelled() {
    let world = World::start(1).await;
    let (host, registry) = (world.host(0), world.registry(Kind::default()).await);
    let connect = format!("CONNECT {} HTTP/1.1\r\n\r\n", registry.addr());
    let config = trusting([host.ca().pem().as_bytes()]).unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    eventually("the registry's own certificate shows", async || {
        let (stream, _) = talk(host.addr(), &connect).await;
        let name = "127.0.0.1".try_into().unwrap();
        connector.connect(name, stream).await.is_err()
    })
    .await;
    assert_eq!(host.unshared().await, [("distrust".to_owned(), 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_closed_client_gets_its_response() {
    let world = World::start(1).await;
    let kind = Kind {
        is_plain: true,
        ..Kind::default()
    };
    let (registry, bytes) = (world.registry(kind).await, content(70, 3_000_000));
    registry.put_as("a", "relayed", &bytes);
    for name in ["relayed".to_owned(), registry.put("a", &bytes)] {
        let url = registry.blob_url("a", &name);
        for rest in ["HTTP/1.0", "HTTP/1.1\r\nConnection: close"] {
            let mut stream = TcpStream::connect(world.host(0).addr()).await.unwrap();
            let request = format!("GET {url} {rest}\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut response = Vec::new();
            let read = timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
            assert!(read.is_ok() && response.ends_with(&bytes), "{request}");
        }
    }
    // The shared blob has left the registry only once.
    assert!(registry.counts().blob_bytes.load(SeqCst) < 4 * bytes.len() as u64);
}

/// Starts a server that sends `response` after a request's head, and closes. Returns its URL and the heads.
async fn hasty_server(response: &'static str) -> (String, tokio::sync::mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/upload", listener.local_addr().unwrap());
    let (heads, seen) = tokio::sync::mpsc::channel(100);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            stream.write_all(response.as_bytes()).await.unwrap();
            heads.send(head).await.unwrap();
        }
    });
    (url, seen)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_refusal_reaches_the_client() {
    let world = World::start(1).await;
    let (url, _heads) = hasty_server("HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n").await;
    let upload = vec![0; 20_000_000];
    for _ in 0..10 {
        let stream = TcpStream::connect(world.host(0).addr()).await.unwrap();
        let (reader, mut writer) = stream.into_split();
        let head = format!(
            "PUT {url} HTTP/1.1\r\nContent-Length: {}\r\n\r\n",
            upload.len()
        );
        let (mut reader, mut line) = (BufReader::new(reader), String::new());
        let send = async {
            // The refusal may end the upload.
            let _ = writer.write_all(&[head.as_bytes(), &upload].concat()).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            read = reader.read_line(&mut line) => drop(read.unwrap()),
            () = send => {}
        }
        assert!(line.contains(StatusCode::UNAUTHORIZED.as_str()), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_response_keeps_its_status() {
    let world = World::start(1).await;
    let (url, _heads) = hasty_server("HTTP/1.1 412 No\r\nContent-Length: 9\r\n\r\n").await;
    for _ in 0..20 {
        let request = format!("GET {url} HTTP/1.1\r\n\r\n");
        let (_, response) = talk(world.host(0).addr(), &request).await;
        assert!(response.starts_with("HTTP/1.1 412"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_server_asks_for_an_upload() {
    let world = World::start(1).await;
    let (url, mut heads) = hasty_server("HTTP/1.1 401 No\r\nWWW-Authenticate: Basic\r\n\r\n").await;
    let request =
        format!("PUT {url} HTTP/1.1\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n");
    // A server that takes a second counts as one that ignores the expectation.
    eventually("the refusal comes first", async || {
        let (_, response) = talk(world.host(0).addr(), &request).await;
        let head = heads.recv().await.unwrap();
        assert!(head.contains("\r\nExpect: 100-continue\r\n"), "{head}");
        response.contains("\r\nWWW-Authenticate: Basic\r\n")
    })
    .await;
}
