//! An HTTP/1.1 client with connection pooling.

mod health_probe;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::memory_budget::BudgetShare;
use futures::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{HOST, HeaderMap, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::select;
use tokio::time::Instant;

use self::health_probe::{TO_REGISTRY, question_for};
use super::connection_login::{ConnectionLogins, logs_in, stays_logged_in};
use super::dial::{CONNECT_LIMIT, DialError, DialedConnection, Dialer, ViaForwardProxy};
use super::origin::{Authority, Origin, Scheme};
use super::pool::Pool;
use super::refusal_observer::{self, ObservedRequest};
use super::response_class::is_throttled;
use super::tls::{TlsError, TlsErrorKind, TlsTrust, tls_error};
use super::via::Via;
use crate::buffer_budget::BudgetedStream;
use crate::dial::ack_timeout::AckDeadline;
use crate::dial::half_closed::HalfClosedStream;
use crate::dial::stream::Stream;
use crate::tls::client_certificate::CertificateRequest;
use crate::tls::legacy_diagnosis;
use crate::upstream_health::says_down;

/// Maximum size of a response head, and of a single read.
const MAX_HEAD_BYTES: usize = 256 * 1024;
/// Maximum number of response headers.
const MAX_HEADERS: usize = 1000;
/// How soon the server's host must acknowledge a request on a pooled connection. Otherwise a new one takes the request.
const POOLED_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection takes new requests for this long, so that they follow a name that moves to another server.
const MIN_AGE: Duration = Duration::from_secs(15);
/// A connection that was slow to open takes them for this many times that time, if that is longer.
const AGE_PER_OPENING: u32 = 10;

/// An error while streaming a body.
pub type BodyError = Box<dyn Error + Send + Sync>;
/// The body of a request.
pub type Body = UnsyncBoxBody<Bytes, BodyError>;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The request's URI is not an absolute http or https URI.
    #[error("the request has no valid http or https host")]
    NoHost,
    /// Connecting failed.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The TLS handshake failed.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The server asks its clients for certificates, and this host has none.
    #[error("{0} asks its clients for certificates")]
    WantsCertificate(Authority),
    /// The connection broke before the response began.
    #[error("{host} does not answer: {cause}")]
    Broken {
        /// The server's host and port.
        host: String,
        /// The root cause.
        cause: String,
    },
}

impl HttpError {
    /// Whether the network seems to be interrupted, so that nothing was heard of the server.
    #[doc(hidden)]
    pub fn is_gap(&self) -> bool {
        matches!(self, Self::Dial(error) if error.is_gap())
    }
}

/// Sends requests. Clones share their connections.
#[derive(Debug, Clone)]
pub struct HttpClient {
    connector: Arc<Connector>,
}

#[derive(Debug)]
struct Connector {
    dialer: Arc<Dialer>,
    trust: TlsTrust,
    pool: Pool,
}

/// An established HTTP connection.
#[derive(Debug)]
pub(super) struct Connection {
    requests: SendRequest<Body>,
    ack_deadline: AckDeadline,
    forwarding: Option<ViaForwardProxy>,
    /// Whether the server may treat further requests as those of a user who logged in.
    is_logged_in: bool,
    /// When the pool stops giving it out.
    expires: Instant,
}

impl HttpClient {
    /// Creates a client with an empty pool.
    pub fn new(dialer: Arc<Dialer>, trust: TlsTrust) -> Self {
        Self {
            connector: Arc::new(Connector {
                dialer,
                trust,
                pool: Pool::default(),
            }),
        }
    }

    /// Creates a client that uses the idle connections of this one, and leaves its own to it. Both must trust the same
    /// roots, and be allowed to reach the same servers.
    #[doc(hidden)]
    #[must_use]
    pub fn sharing_pool(&self, dialer: Arc<Dialer>, trust: TlsTrust) -> Self {
        Self {
            connector: Arc::new(Connector {
                dialer,
                trust,
                pool: self.connector.pool.clone(),
            }),
        }
    }

    /// Returns the client's dialer.
    pub fn dialer(&self) -> &Dialer {
        &self.connector.dialer
    }

    pub(super) fn trust(&self) -> &TlsTrust {
        &self.connector.trust
    }

    /// Connects to `origin` and pools the connection. Fails if the server asks for a client certificate, because a
    /// proxy cannot present its client's.
    ///
    /// # Errors
    /// See [`HttpError`].
    pub async fn open(&self, origin: &Origin) -> Result<(), HttpError> {
        let request = Arc::new(CertificateRequest::default());
        let connection = self.connect(origin, Some(&request)).await?;
        if request.was_sent() {
            return Err(HttpError::WantsCertificate(origin.authority.clone()));
        }
        self.connector.pool.keep(origin.clone(), connection);
        Ok(())
    }

    /// Opens a raw byte stream to `authority`, through a CONNECT tunnel if an upstream proxy applies. `client` holds
    /// the headers of the request that asks for the stream.
    ///
    /// # Errors
    /// See [`DialError`].
    pub async fn tunnel(
        &self,
        authority: &Authority,
        client: &HeaderMap,
    ) -> Result<Stream, DialError> {
        let Connector { dialer, trust, .. } = &*self.connector;
        dialer.open(authority, client, Some(trust)).await
    }

    /// Sends a request with an absolute URI and returns when the response head arrives.
    ///
    /// A server may close a pooled connection at any time, and a firewall may drop its state. The request is then
    /// retried once on a new connection, unless the server may have acted on it. A slow response causes no retry.
    ///
    /// If the upstream proxy leads back to this node, the request is sent again directly.
    ///
    /// A connection with an NTLM or Negotiate login serves only requests with the same [`ConnectionLogins`].
    ///
    /// # Errors
    /// See [`HttpError`].
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, HttpError> {
        let origin = Origin::of_uri(request.uri()).ok_or(HttpError::NoHost)?;
        let routes = self.dialer().routes();
        let is_forwarded = origin.scheme == Scheme::Http && routes.proxy_for(&origin).is_some();
        let again = (is_forwarded && request.body().is_end_stream()).then(|| copy(&request));
        let logins = request.extensions().get().cloned();
        let logins: Option<&ConnectionLogins> = logins.as_ref();
        let question = question_for(request.uri().path());
        let attempt = ObservedRequest::of(&request, self.dialer());
        let sent = self.send_to(origin.clone(), request, logins).await;
        match sent.as_ref().map(Response::status) {
            Ok(status) if !says_down(status) => {
                self.health().answered(&origin, status);
                if is_throttled(status) && question == TO_REGISTRY {
                    self.recheck(&origin, question);
                }
            }
            Err(HttpError::Dial(error)) if error.is_final() => {}
            Ok(_) | Err(_) => self.recheck(&origin, question),
        }
        let mut answer = sent?;
        // The status alone proves no loop: a server could send it to make the node bypass the proxy.
        let is_loop = answer.status().is_server_error() && routes.is_looping(&origin);
        if let Some(again) = again.filter(|_| is_loop) {
            answer = self.send_to(origin, again, logins).await?;
        }
        if let Some(hearing) = refusal_observer::report(attempt, &answer, self.dialer()) {
            hearing.await;
        }
        Ok(answer)
    }

    #[dfnode_base::compiled_once]
    async fn send_to(
        &self,
        origin: Origin,
        mut request: Request<Body>,
        logins: Option<&ConnectionLogins>,
    ) -> Result<Response<Incoming>, HttpError> {
        let uri = request.uri().clone();
        let routes = self.dialer().routes();
        let is_usable =
            |pooled: &Connection| pooled.forwarding.is_none() || !routes.is_looping(&origin);
        let own = match logins {
            Some(logins) => logins.take(&origin).await,
            None => None,
        };
        let mut idle = own.or_else(|| self.connector.pool.take(&origin));
        let mut opened = None;
        if idle.is_none() {
            select! {
                biased;
                connected = self.connect(&origin, None) => opened = Some(connected?),
                freed = self.connector.pool.take_late(&origin) => idle = Some(freed),
            }
        }
        if let Some(mut connection) = idle.filter(is_usable) {
            let copy = is_repeatable(&request).then(|| copy(&request));
            // Requests with a body get no deadline, because the server may read the body slowly.
            if request.body().is_end_stream() {
                connection.ack_deadline.expect_within(POOLED_ACK_TIMEOUT);
            }
            match connection.send(request, routes.via()).await {
                Ok(answer) => {
                    self.keep(origin, connection, logins);
                    return Ok(answer);
                }
                Err((error, unsent)) => {
                    request = unsent
                        .or(copy)
                        .ok_or_else(|| self.broken(&origin, &error))?;
                    *request.uri_mut() = uri;
                }
            }
            // The likely causes, a server restart or a DNS change, affect the other pooled connections too.
            self.connector.pool.clear(&origin);
            self.connector.dialer.forget(&origin.authority);
        }
        let mut connection = match opened {
            Some(connection) => connection,
            None => self.connect(&origin, None).await?,
        };
        let answer = connection.send(request, routes.via()).await;
        let answer = answer.map_err(|(error, _unsent)| self.broken(&origin, &error))?;
        self.keep(origin, connection, logins);
        Ok(answer)
    }

    /// Keeps a connection for the requests that may use it next.
    fn keep(&self, origin: Origin, connection: Connection, logins: Option<&ConnectionLogins>) {
        if !connection.is_logged_in {
            self.connector.pool.keep_when_ready(origin, connection);
        } else if let Some(logins) = logins {
            logins.keep(origin, connection);
        }
    }

    /// If the server refused every safe cipher suite, adds what it offers instead to the error.
    ///
    /// This opens one more connection to the server.
    pub async fn explain(&self, mut error: HttpError) -> HttpError {
        if let HttpError::Tls(tls) = &mut error
            && tls.kind == TlsErrorKind::Incompatible
            && let Some(what) = legacy_diagnosis::explain(self, &tls.host).await
        {
            tls.what = what;
        }
        error
    }

    /// Classifies a request error. With TLS 1.3, a server's rejection can arrive after the handshake.
    pub(super) fn broken(&self, origin: &Origin, error: &hyper::Error) -> HttpError {
        let io = error.source().and_then(<dyn Error>::downcast_ref);
        match io.and_then(tls_error) {
            Some(error) => self.connector.trust.failed(&origin.authority, error).into(),
            None => broken(origin, error),
        }
    }

    /// The box keeps the types of the callers' futures within the compiler's limit on nesting.
    fn connect<'a>(
        &'a self,
        origin: &'a Origin,
        request: Option<&'a Arc<CertificateRequest>>,
    ) -> BoxFuture<'a, Result<Connection, HttpError>> {
        Box::pin(async move {
            let began = Instant::now();
            let dialed = self.dialer().dial_origin(origin, self.trust()).await?;
            self.greet(origin, dialed, began, request).await
        })
    }

    /// Starts TLS and HTTP on a connection whose dialling `began` then.
    #[dfnode_base::compiled_once]
    async fn greet(
        &self,
        origin: &Origin,
        dialed: DialedConnection,
        began: Instant,
        request: Option<&Arc<CertificateRequest>>,
    ) -> Result<Connection, HttpError> {
        let socket = dialed.stream;
        let ack_deadline = socket.ack_deadline();
        let requests = match origin.scheme {
            Scheme::Http => start(origin, socket).await?,
            Scheme::Https => {
                let watch = |config: Arc<_>| match request {
                    Some(request) => request.watch(&config),
                    None => config,
                };
                let stream = self
                    .trust()
                    .handshake(&origin.authority, socket, CONNECT_LIMIT, watch)
                    .await?;
                start(origin, stream).await?
            }
        };
        Ok(Connection {
            requests,
            ack_deadline,
            forwarding: dialed.forwarding,
            is_logged_in: false,
            expires: Instant::now() + MIN_AGE.max(began.elapsed() * AGE_PER_OPENING),
        })
    }
}

/// Starts HTTP/1.1 on a stream.
async fn start(
    origin: &Origin,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Body>, HttpError> {
    let started = Builder::new()
        .max_buf_size(MAX_HEAD_BYTES)
        .max_headers(MAX_HEADERS)
        // Old servers send both, and browsers accept them.
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        // Some programs expect their own spelling of header names.
        .preserve_header_case(true)
        .handshake(TokioIo::new(BudgetedStream(HalfClosedStream::new(stream))))
        .await;
    let (requests, connection) = started.map_err(|error| broken(origin, &error))?;
    // Connection errors are reported through the pending request.
    tokio::spawn(connection.with_upgrades());
    Ok(requests)
}

impl Connection {
    /// Sends a request with an absolute URI. The error includes the request if none of it was sent.
    #[expect(clippy::result_large_err, reason = "the response is as large")]
    async fn send(
        &mut self,
        mut request: Request<Body>,
        via: &Via,
    ) -> Result<Response<Incoming>, (hyper::Error, Option<Request<Body>>)> {
        if let Some(host) = host_header(request.uri()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        match &self.forwarding {
            Some(ViaForwardProxy { login }) => {
                via.add_to(request.headers_mut());
                if let Some(login) = login {
                    request
                        .headers_mut()
                        .insert(PROXY_AUTHORIZATION, login.clone());
                }
            }
            None => *request.uri_mut() = path_of(request.uri()),
        }
        self.is_logged_in |= logs_in(request.headers());
        let asked = self.requests.try_send_request(request).await;
        self.is_logged_in |= asked
            .as_ref()
            .is_ok_and(|answer| stays_logged_in(answer.headers()));
        asked.map_err(|mut error| {
            let mut unsent = error.take_message();
            if let (Some(request), Some(_)) = (&mut unsent, &self.forwarding) {
                // The next connection may be a direct one.
                request.headers_mut().remove(PROXY_AUTHORIZATION);
            }
            (error.into_error(), unsent)
        })
    }

    /// Waits until the last response is fully read. Returns whether the connection is still open.
    pub(super) async fn is_done(&mut self) -> bool {
        let _of_the_response = BudgetShare::take();
        self.requests.ready().await.is_ok()
    }

    /// Whether the connection is open, idle and young enough for another request.
    pub(super) fn is_ready(&self) -> bool {
        self.requests.is_ready() && Instant::now() < self.expires
    }
}

/// Returns the `Host` header for an absolute URI.
fn host_header(uri: &Uri) -> Option<HeaderValue> {
    let authority = uri.authority()?.as_str();
    let host = authority.rsplit('@').next()?;
    HeaderValue::from_str(host).ok()
}

fn path_of(uri: &Uri) -> Uri {
    let path = uri.path_and_query().cloned();
    path.map_or_else(Uri::default, Uri::from)
}

/// Whether it is safe to send a request twice.
fn is_repeatable(request: &Request<Body>) -> bool {
    request.method().is_safe() && request.body().is_end_stream()
}

/// Copies a request's method, URI and headers. The copy has an empty body.
pub fn copy<B>(request: &Request<B>) -> Request<Body> {
    let empty = Empty::new().map_err(|never| match never {});
    let mut again = Request::new(empty.boxed_unsync());
    *again.method_mut() = request.method().clone();
    *again.uri_mut() = request.uri().clone();
    *again.headers_mut() = request.headers().clone();
    again
}

fn broken(origin: &Origin, error: &hyper::Error) -> HttpError {
    let mut cause: &dyn Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    HttpError::Broken {
        host: origin.authority.to_string(),
        cause: cause.to_string(),
    }
}

#[cfg(test)]
mod tests;
