//! The HTTP/1.1 and HTTP/2 server for client connections, both direct and intercepted.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dfnode_content::upstream::body;
use dfnode_http::{Body, BodyError};
use dfnode_node::outbound::ConnectionLogins;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use crate::accept::half_close::HalfClosing;
use crate::config::Timeouts;
use crate::context::ProxyContext;
use crate::drain::DOWNLOAD_PAUSE;

/// Maximum size of a request head.
const MAX_HEAD_BYTES: usize = 64 * 1024;
/// Maximum number of concurrent HTTP/2 streams per connection.
const MAX_STREAMS: u32 = 128;
/// An HTTP/2 response is asked for more only while less than this waits for the client.
const MAX_UNSENT_BYTES: usize = 64 * 1024;

/// Serves a connection until it closes, or until its first request is overdue. hyper has no timeout for the initial
/// bytes that determine the HTTP version. A drain closes the connection after the responses under way.
pub(crate) async fn serve<T, F>(
    shared: &ProxyContext,
    stream: T,
    service: impl Fn(Request<Incoming>) -> F,
) -> Result<(), BodyError>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    let has_asked = Arc::new(AtomicBool::new(false));
    let asked = Arc::clone(&has_asked);
    let logins = ConnectionLogins::default();
    let (stream, requests) = HalfClosing::new(stream);
    let activity = shared.drain.connection(DOWNLOAD_PAUSE);
    let of_all = shared.drain.requests.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(logins.clone());
        asked.store(true, Ordering::Relaxed);
        let guards = (requests.begin(&request), activity.guard(), of_all.guard());
        let answer = service(request);
        async move { Ok::<_, Infallible>(answer.await?.map(|body| body::holding(body, guards))) }
    });
    let serving = builder(shared.timeouts);
    let mut connection =
        pin!(serving.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let overdue = async {
        sleep(shared.timeouts.head).await;
        !has_asked.load(Ordering::Relaxed)
    };
    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended,
        true = overdue => return Err("no request arrived in time".into()),
        () = shared.drain.closing.cancelled() => {}
    }
    if !has_asked.load(Ordering::Relaxed) {
        return Ok(());
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}

pub(crate) fn builder(timeouts: Timeouts) -> auto::Builder<TokioExecutor> {
    let mut server = auto::Builder::new(TokioExecutor::new());
    // `half_close` stays off, so that a disconnected client releases its locks immediately. See `HalfClosing`.
    server
        .http1()
        .timer(TokioTimer::new())
        .preserve_header_case(true)
        .header_read_timeout(timeouts.head)
        .max_buf_size(MAX_HEAD_BYTES);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(timeouts.ping)
        .keep_alive_timeout(timeouts.ping)
        .max_concurrent_streams(MAX_STREAMS)
        .max_send_buf_size(MAX_UNSENT_BYTES)
        .max_header_list_size(u32::try_from(MAX_HEAD_BYTES).unwrap_or(u32::MAX))
        .adaptive_window(true);
    server
}
