//! Serves one connection of the HTTP server, with or without TLS.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use dfnode_http::Body;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use super::pages;
use crate::ops::HandlerContext;
use crate::ops::row::{ClientConnection, HttpCall};

/// A connection takes requests for this long.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a client with a token then has for its last response.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_hours(1);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// A connection with or without TLS, so that hyper's server is compiled once.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// What all connections share.
pub(super) struct Server {
    pub(super) node: Arc<HandlerContext>,
    pub(super) tls: Option<TlsAcceptor>,
    /// On other addresses than loopback, the legitimate host names are unknown.
    pub(super) takes_any_host: bool,
}

impl Server {
    pub(super) async fn serve(&self, stream: TcpStream, addr: SocketAddr) {
        let mut first = [0];
        let Ok(Ok(1)) = timeout(CONNECTION_TIMEOUT, stream.peek(&mut first)).await else {
            return;
        };
        let tls = self.tls.as_ref().filter(|_| first == [TLS_HANDSHAKE]);
        let has_tls = tls.is_some();
        let client = ClientConnection { addr, has_tls };
        let Some(tls) = tls else {
            return self.serve_http(Box::new(stream), client).await;
        };
        match timeout(CONNECTION_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => self.serve_http(Box::new(stream), client).await,
            Ok(Err(error)) => debug!(%error, %addr, "a TLS handshake with the status page failed"),
            Err(_) => {}
        }
    }

    async fn serve_http(&self, stream: Box<dyn Stream>, client: ClientConnection) {
        let has_token = AtomicBool::new(false);
        let service = service_fn(|request| async {
            Ok::<_, Infallible>(Box::pin(self.route(request, client, &has_token)).await)
        });
        let mut connection = pin!(Builder::new().serve_connection(TokioIo::new(stream), service));
        let mut outcome = timeout(CONNECTION_TIMEOUT, connection.as_mut()).await;
        if outcome.is_err() && has_token.load(Relaxed) {
            connection.as_mut().graceful_shutdown();
            outcome = timeout(LAST_RESPONSE_TIMEOUT, connection).await;
        }
        if let Ok(Err(error)) = outcome {
            debug!(%error, "a connection to the status page broke");
        }
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        client: ClientConnection,
        has_token: &AtomicBool,
    ) -> Response<Body> {
        // A page from another site cannot rebind a name for which this host has a certificate.
        let is_meant =
            self.takes_any_host || client.has_tls || names_this_host(request.headers().get(HOST));
        if !is_meant {
            return pages::line(StatusCode::FORBIDDEN, "this page is for this host alone");
        }
        let method = request.method().clone();
        let shows_token = request.headers().contains_key(AUTHORIZATION);
        if let Some((row, fields)) = self.node.table.route(method.as_str(), request.uri().path())
            && let Some(respond) = &row.responder
            && let Some(answering) = respond(
                &row,
                HttpCall {
                    request,
                    fields,
                    client,
                },
            )
        {
            let answer = answering.await;
            has_token.fetch_or(
                row.takes_key && shows_token && answer.status().is_success(),
                Relaxed,
            );
            return answer;
        }
        pages::refusal(&method)
    }
}

/// Whether the `Host` header names loopback. This guards against DNS rebinding.
fn names_this_host(host: Option<&HeaderValue>) -> bool {
    let Some(host) = host.and_then(|host| host.to_str().ok()) else {
        return false;
    };
    if let Ok(addr) = host.parse::<SocketAddr>() {
        return addr.ip().is_loopback();
    }
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    let name = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_host_are_answered() {
        for host in [
            "localhost",
            "localhost:65002",
            "127.0.0.1",
            "127.0.0.1:1",
            "[::1]:65002",
            "[::1]",
            "LOCALHOST",
        ] {
            assert!(
                names_this_host(Some(&HeaderValue::from_static(host))),
                "{host}"
            );
        }
        for host in [
            "example.com",
            "example.com:65002",
            "10.0.0.1:65002",
            "",
            "localhost.example.com",
        ] {
            assert!(
                !names_this_host(Some(&HeaderValue::from_static(host))),
                "{host}"
            );
        }
        assert!(!names_this_host(None));
    }
}
