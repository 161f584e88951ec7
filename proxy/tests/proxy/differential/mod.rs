//! Seeded random exchanges look the same to client and server, whether they pass the proxy or not.
//!
//! `DFNODE_EXCHANGES` sets their number. The exceptions are listed in `proxy/src/serve/relay.rs`.

mod exchange;
mod server;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use dfnode_node::outbound::trusting;
use futures::future::join_all;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::HOST;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use self::exchange::{Body, Exchange, Seen};
use self::server::Server;
use crate::passing::talk;
use crate::world::{TIMEOUT, World};

const USUAL_EXCHANGES: u64 = 300;
const CLIENTS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Direct,
    /// Without TLS: HTTP/1.1 with an absolute URL, or HTTP/2 in a tunnel.
    Proxied,
    Intercepted,
}

enum Connection {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// A client that keeps its connections.
struct Client<'a> {
    world: &'a World,
    server: &'a Server,
    connections: BTreeMap<(Way, bool), Connection>,
}

#[tokio::test(flavor = "multi_thread")]
async fn client_and_server_see_the_same_every_way() {
    let count = std::env::var("DFNODE_EXCHANGES").map(|count| count.parse().unwrap());
    let count = count.unwrap_or(USUAL_EXCHANGES);
    let world = World::start(1).await;
    let server = Server::start(&world.public_ca).await;
    let clients = (0..CLIENTS as u64).map(async |first| {
        let mut client = Client {
            world: &world,
            server: &server,
            connections: BTreeMap::new(),
        };
        for seed in (first..count).step_by(CLIENTS) {
            let exchange = Exchange::new(seed);
            let direct = client.send(&exchange, Way::Direct).await;
            for way in [Way::Proxied, Way::Intercepted] {
                let seen = client.send(&exchange, way).await;
                assert_eq!(seen, direct, "{way:?}: {exchange:?}");
            }
        }
    });
    join_all(clients).await;
}

impl Client<'_> {
    /// Returns what the server and the client saw.
    async fn send(&mut self, exchange: &Exchange, way: Way) -> (Seen, Seen) {
        let (scheme, addr) = match way {
            Way::Proxied => ("http", self.server.plain),
            Way::Direct | Way::Intercepted => ("https", self.server.tls),
        };
        let mut request = exchange.request();
        if exchange.is_http2 || way == Way::Proxied {
            let url = format!("{scheme}://{addr}{}", request.uri());
            *request.uri_mut() = url.parse().unwrap();
        }
        if !exchange.is_http2 {
            let host = addr.to_string().parse().unwrap();
            request.headers_mut().insert(HOST, host);
        }
        let key = (way, exchange.is_http2);
        let mut connection = match self.connections.remove(&key) {
            Some(connection) => connection,
            None => self.connect(addr, key).await,
        };
        let whole = async {
            let (head, body) = connection.send(request).await?.into_parts();
            Seen::of(head.status.to_string(), head.headers, body).await
        };
        let response = timeout(TIMEOUT, whole).await;
        let Ok(Ok(response)) = response else {
            panic!("{way:?}: {exchange:?}: {response:?}");
        };
        if connection.is_open().await {
            self.connections.insert(key, connection);
        }
        (self.server.take(exchange.seed), response)
    }

    async fn connect(&self, addr: SocketAddr, (way, is_http2): (Way, bool)) -> Connection {
        let host = self.world.host(0);
        let stream = match (way, is_http2) {
            (Way::Direct, _) => TcpStream::connect(addr).await.unwrap(),
            (Way::Proxied, false) => TcpStream::connect(host.addr()).await.unwrap(),
            _ => {
                talk(host.addr(), &format!("CONNECT {addr} HTTP/1.1\r\n\r\n"))
                    .await
                    .0
            }
        };
        stream.set_nodelay(true).unwrap();
        let authority = match way {
            Way::Direct => self.world.public_ca.pem(),
            Way::Proxied => return Connection::start(stream, is_http2).await,
            Way::Intercepted => host.ca().pem().into(),
        };
        let mut config = trusting([authority.as_slice()]).unwrap();
        if is_http2 {
            config.alpn_protocols.insert(0, b"h2".to_vec());
        }
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect(addr.ip().into(), stream).await;
        Connection::start(stream.unwrap(), is_http2).await
    }
}

impl Connection {
    async fn start<S>(stream: S, is_http2: bool) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let stream = TokioIo::new(stream);
        if is_http2 {
            let started = http2::handshake(TokioExecutor::new(), stream).await;
            let (requests, connection) = started.unwrap();
            tokio::spawn(connection);
            return Self::Http2(requests);
        }
        let (requests, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        Self::Http1(requests)
    }

    async fn send(&mut self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        match self {
            Self::Http1(requests) => requests.send_request(request).await,
            Self::Http2(requests) => requests.send_request(request).await,
        }
    }

    async fn is_open(&mut self) -> bool {
        match self {
            Self::Http1(requests) => requests.ready().await.is_ok(),
            Self::Http2(requests) => requests.ready().await.is_ok(),
        }
    }
}
