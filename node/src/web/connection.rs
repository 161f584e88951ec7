//! Serves one connection of the HTTP server, with or without TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use dfnode_http::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use super::{answer, elsewhere, names_this_host};
use crate::handle::Handle;
use crate::hooks::ApiClient;

/// A connection takes requests for this long.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a client with a token then has for its last response.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_hours(1);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// What all connections share.
pub(super) struct Server {
    pub(super) handle: Handle,
    pub(super) data: Arc<Path>,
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
        let client = ApiClient { addr, has_tls };
        let Some(tls) = tls else {
            return self.serve_http(stream, client).await;
        };
        match timeout(CONNECTION_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => Box::pin(self.serve_http(stream, client)).await,
            Ok(Err(error)) => debug!(%error, %addr, "a TLS handshake with the status page failed"),
            Err(_) => {}
        }
    }

    async fn serve_http(&self, stream: impl AsyncRead + AsyncWrite + Unpin, client: ApiClient) {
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
        client: ApiClient,
        has_token: &AtomicBool,
    ) -> Response<Body> {
        let api = self.handle.ops.api.get().and_then(std::sync::Weak::upgrade);
        // A page from another site cannot rebind a name for which this host has a certificate.
        let is_meant =
            self.takes_any_host || client.has_tls || names_this_host(request.headers().get(HOST));
        let answer = if !is_meant {
            elsewhere()
        } else if let Some(api) = api.filter(|api| api.takes(request.uri().path())) {
            let is_public = request.uri().path().ends_with("/openapi.json")
                || !request.headers().contains_key(AUTHORIZATION);
            let answer = api.answer(request, client).await;
            has_token.fetch_or(answer.status().is_success() && !is_public, Relaxed);
            return answer;
        } else {
            answer(&request, &self.handle, &self.data).await
        };
        answer.map(|body| body.map_err(|never| match never {}).boxed_unsync())
    }
}
