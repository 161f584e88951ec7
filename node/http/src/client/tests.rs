use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::Method;
use hyper::header::HOST;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::DialConfig;
use crate::{HttpProxy, Routes};

/// Server behaviour after the first response on a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    Serve,
    Close,
    /// Closes the connection on the next request.
    Reset,
}

struct Server {
    url: String,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
}

impl Server {
    async fn start(then: Then) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            url: format!("http://{}/", listener.local_addr().unwrap()),
            connections: Arc::default(),
            requests: Arc::default(),
        };
        let (connections, requests) = (
            Arc::clone(&server.connections),
            Arc::clone(&server.requests),
        );
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(stream, Arc::clone(&requests), then));
            }
        });
        server
    }

    async fn request(&self, client: &HttpClient, method: Method) -> Result<Bytes, HttpError> {
        let mut request = copy(&Request::new(()));
        *request.method_mut() = method;
        *request.uri_mut() = self.url.parse().unwrap();
        let answer = client.send(request).await?;
        Ok(answer.into_body().collect().await.unwrap().to_bytes())
    }
}

async fn serve(stream: TcpStream, requests: Arc<AtomicUsize>, then: Then) {
    let mut stream = BufReader::new(stream);
    for number in 0.. {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or_default() == 0 {
                return;
            }
        }
        requests.fetch_add(1, Ordering::Relaxed);
        if number > 0 && then == Then::Reset {
            return;
        }
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        stream.write_all(answer).await.unwrap();
        if then == Then::Close {
            return;
        }
    }
}

fn client() -> HttpClient {
    let dialer = Dialer::new(DialConfig::default());
    HttpClient::new(Arc::new(dialer), TlsTrust::new([]).unwrap())
}

#[tokio::test]
async fn open_connections_are_reused() {
    let server = Server::start(Then::Serve).await;
    let client = client();
    for _ in 0..5 {
        assert_eq!(server.request(&client, Method::GET).await.unwrap(), "ok");
        // A background task returns the connection to the pool.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(server.connections.load(Ordering::Relaxed), 1);
    assert_eq!(server.requests.load(Ordering::Relaxed), 5);
}

#[tokio::test]
async fn requests_on_dead_connections_are_retried() {
    for then in [Then::Close, Then::Reset] {
        let server = Server::start(then).await;
        let client = client();
        for _ in 0..20 {
            assert_eq!(server.request(&client, Method::GET).await.unwrap(), "ok");
        }
    }
}

#[tokio::test]
async fn a_sent_post_is_not_retried() {
    let server = Server::start(Then::Reset).await;
    let client = client();
    server.request(&client, Method::POST).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    let second = server.request(&client, Method::POST).await;
    assert!(
        matches!(second, Err(HttpError::Broken { .. })),
        "{second:?}"
    );
    assert_eq!(server.requests.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn upstream_proxies_get_absolute_urls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("http://user:pass@{}", listener.local_addr().unwrap());
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = vec![0; 2000];
        let count = stream.read(&mut head).await.unwrap();
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        stream.write_all(answer).await.unwrap();
        String::from_utf8(head[..count].to_vec()).unwrap()
    });
    let proxy = HttpProxy::new(&proxy.parse().unwrap()).ok();
    let dialer = Dialer::new(DialConfig {
        routes: Arc::new(Routes::new(proxy, None, Vec::new())),
        ..DialConfig::default()
    });
    let client = HttpClient::new(Arc::new(dialer), TlsTrust::new([]).unwrap());
    let mut request = copy(&Request::new(()));
    *request.uri_mut() = "http://a.invalid:81/x?y".parse().unwrap();
    request
        .headers_mut()
        .insert(HOST, HeaderValue::from_static("a.invalid:81"));
    client.send(request).await.unwrap();
    let head = served.await.unwrap().to_ascii_lowercase();
    assert!(
        head.starts_with("get http://a.invalid:81/x?y http/1.1\r\n"),
        "{head}"
    );
    assert!(
        head.contains("proxy-authorization: basic dxnlcjpwyxnz"),
        "{head}"
    );
    assert_eq!(head.matches("host: ").count(), 1, "{head}");
}

#[tokio::test]
async fn stalled_transfers_only_shorten_a_responses_chunks() {
    const LENGTH: usize = 1_000_000;
    let _stalled: Vec<_> = (0..10_000).map(|_| BudgetShare::take()).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut request = copy(&Request::new(()));
    *request.uri_mut() = format!("http://{}/", listener.local_addr().unwrap())
        .parse()
        .unwrap();
    tokio::spawn(async move {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.unwrap();
        }
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {LENGTH}\r\n\r\n{}",
            "x".repeat(LENGTH)
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let mut body = client().send(request).await.unwrap().into_body();
    let mut lengths = Vec::new();
    while let Some(frame) = body.frame().await {
        lengths.push(frame.unwrap().into_data().unwrap().len());
    }
    assert_eq!(lengths.iter().sum::<usize>(), LENGTH);
    assert!(
        lengths.iter().all(|length| *length <= 16 * 1024),
        "{lengths:?}"
    );
}

#[tokio::test]
async fn a_busy_connection_is_replaced_with_age() {
    let server = Server::start(Then::Serve).await;
    let client = client();
    for _ in 0..10 {
        server.request(&client, Method::GET).await.unwrap();
        tokio::time::pause();
        tokio::time::sleep(MIN_AGE / 2).await;
        tokio::time::resume();
    }
    assert!(server.connections.load(Ordering::Relaxed) > 1);
}

#[tokio::test]
async fn an_idle_host_learns_that_an_outage_ended() {
    let server = Server::start(Then::Serve).await;
    let (client, url) = (client(), server.url.parse().unwrap());
    let incidents = client.dialer().routes().incidents();
    incidents.saw_source(&url, Some("it cannot be reached"));
    server.request(&client, Method::GET).await.unwrap();
    assert!(incidents.current().is_empty(), "a success ends it");

    incidents.saw_source(&url, Some("it cannot be reached"));
    client.recheck(&Origin::of_url(&url).unwrap(), "/");
    let ending = async {
        while !incidents.current().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::task::yield_now().await;
    tokio::time::pause();
    tokio::time::advance(crate::upstream_health::PERIOD).await;
    tokio::time::resume();
    let ended = tokio::time::timeout(Duration::from_mins(1), ending).await;
    assert!(ended.is_ok());
    assert_eq!(server.requests.load(Ordering::Relaxed), 2);
}
