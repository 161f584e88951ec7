//! A server that passes for a registry, plays its part of each exchange, and records the request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::exchange::{Body, Exchange, SEED, Seen};
use crate::registry::PublicCa;

type Requests = Arc<Mutex<BTreeMap<u64, Seen>>>;

pub(super) struct Server {
    pub(super) plain: SocketAddr,
    pub(super) tls: SocketAddr,
    requests: Requests,
}

impl Server {
    pub(super) async fn start(public_ca: &PublicCa) -> Self {
        let mut config = ServerConfig::clone(public_ca.acceptor(false).config());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let requests = Requests::default();
        Self {
            plain: listen(None, Arc::clone(&requests)).await,
            tls: listen(Some(Arc::new(config).into()), Arc::clone(&requests)).await,
            requests,
        }
    }

    /// What the server saw of an exchange.
    pub(super) fn take(&self, seed: u64) -> Seen {
        let request = self.requests.lock().unwrap().remove(&seed);
        request.unwrap_or_else(|| panic!("exchange {seed} did not reach the server"))
    }
}

async fn listen(tls: Option<TlsAcceptor>, requests: Requests) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let (tls, requests) = (tls.clone(), Arc::clone(&requests));
            tokio::spawn(async move {
                let Some(tls) = tls else {
                    return serve(stream, addr, requests).await;
                };
                if let Ok(stream) = tls.accept(stream).await {
                    serve(stream, addr, requests).await;
                }
            });
        }
    });
    addr
}

async fn serve<S>(stream: S, addr: SocketAddr, requests: Requests)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |request| answer(request, addr, Arc::clone(&requests)));
    let server = auto::Builder::new(TokioExecutor::new());
    // Clients may disconnect at any time.
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

async fn answer(
    request: Request<Incoming>,
    addr: SocketAddr,
    requests: Requests,
) -> hyper::Result<Response<Body>> {
    let (mut head, body) = request.into_parts();
    let Some(seed) = head.headers.get(SEED) else {
        // The proxy asks whether this is a registry.
        return Ok(Response::new(Body::default()));
    };
    let exchange = Exchange::new(seed.to_str().unwrap().parse().unwrap());
    let host = head.headers.remove(HOST);
    let host = host.map(|host| host.to_str().unwrap().to_owned());
    let host = host.or_else(|| head.uri.authority().map(ToString::to_string));
    let target = head.uri.path_and_query().unwrap().as_str();
    let version = (!target.starts_with("/v2/")).then_some(head.version);
    let is_for_us = host == Some(addr.to_string());
    let line = format!("{} {target} {version:?} {is_for_us}", head.method);
    let request = Seen::of(line, head.headers, body).await?;
    requests.lock().unwrap().insert(exchange.seed, request);
    Ok(exchange.response())
}
