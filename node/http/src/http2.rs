//! HTTP/2 to a server, for clients of the proxy whose service needs it, like gRPC.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::HOST;
use hyper::{Request, Response, Uri, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use tokio::sync::Mutex;

use super::client::{Body, HttpClient, HttpError};
use super::dial::CONNECT_LIMIT;
use super::origin::Origin;
use super::refusal_observer::{self, ObservedRequest};

const HTTP2: &[u8] = b"h2";
/// Maximum size of a response head.
const MAX_HEAD_BYTES: u32 = 256 * 1024;

/// One client's HTTP/2 connection to one https origin. Clones share it, and it closes with the last of them.
#[derive(Debug, Clone, Default)]
pub struct Http2Link(Arc<Mutex<State>>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unopened,
    Open(SendRequest<Body>),
    /// The server speaks only HTTP/1.1.
    Declined,
}

impl Http2Link {
    /// Sends a request with an absolute URI, by HTTP/1.1 if the server does not speak HTTP/2.
    ///
    /// # Errors
    /// See [`HttpError`].
    #[dfnode_base::compiled_once]
    pub async fn send(
        &self,
        client: &HttpClient,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, HttpError> {
        let origin = Origin::of_uri(request.uri()).ok_or(HttpError::NoHost)?;
        let Some(mut requests) = self.requests(client, &origin).await? else {
            return client.send(request).await;
        };
        let attempt = ObservedRequest::of(&request, client.dialer());
        if let Some(host) = request.headers_mut().remove(HOST) {
            let mut parts = request.uri().clone().into_parts();
            parts.authority = host.as_bytes().try_into().ok();
            *request.uri_mut() = Uri::from_parts(parts).map_err(|_| HttpError::NoHost)?;
        }
        *request.version_mut() = Version::HTTP_2;
        let answer = requests.send_request(request).await;
        let answer = answer.map_err(|error| client.broken(&origin, &error))?;
        if let Some(hearing) = refusal_observer::report(attempt, &answer, client.dialer()) {
            hearing.await;
        }
        Ok(answer)
    }

    /// Opens the connection, or another if the server has ended it.
    async fn requests(
        &self,
        client: &HttpClient,
        origin: &Origin,
    ) -> Result<Option<SendRequest<Body>>, HttpError> {
        let mut state = self.0.lock().await;
        match &*state {
            State::Open(requests) if !requests.is_closed() => return Ok(Some(requests.clone())),
            State::Declined => return Ok(None),
            State::Open(_) | State::Unopened => {}
        }
        let requests = connect(client, origin).await?;
        *state = requests.clone().map_or(State::Declined, State::Open);
        Ok(requests)
    }
}

async fn connect(
    client: &HttpClient,
    origin: &Origin,
) -> Result<Option<SendRequest<Body>>, HttpError> {
    let (dialer, trust) = (client.dialer(), client.trust());
    let socket = dialer.dial_origin(origin, trust).await?.stream;
    let offer_http2 = |config: Arc<ClientConfig>| {
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols.insert(0, HTTP2.to_vec());
        Arc::new(config)
    };
    let stream = trust.handshake(&origin.authority, socket, CONNECT_LIMIT, offer_http2);
    let stream = stream.await?;
    if stream.get_ref().1.alpn_protocol() != Some(HTTP2) {
        return Ok(None);
    }
    let started = Builder::new(TokioExecutor::new())
        .adaptive_window(true)
        .max_header_list_size(MAX_HEAD_BYTES)
        .handshake(TokioIo::new(stream))
        .await;
    let (requests, connection) = started.map_err(|error| client.broken(origin, &error))?;
    // Connection errors are reported through the pending requests.
    tokio::spawn(connection);
    Ok(Some(requests))
}
