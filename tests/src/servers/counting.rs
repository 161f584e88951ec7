//! An HTTP source that counts requests, response bodies and body bytes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{
    ACCEPT_RANGES, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_MATCH, IF_NONE_MATCH,
    IF_RANGE, RANGE, VARY,
};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use url::Url;

const CHUNK_BYTES: usize = 64 * 1024;

/// The response for a path.
#[derive(Debug, Clone)]
pub struct Resource {
    pub body: Bytes,
    pub etag: Option<String>,
    pub tells_length: bool,
    pub ranges: bool,
    /// `Authorization` values that may read; empty: anybody.
    pub readers: Vec<String>,
    /// An `Authorization` value, with the alternative body and optional `ETag` served for it.
    pub other: Option<(String, Bytes, Option<String>)>,
    /// A header named in `Vary`, a value, and the alternative body served for it under the same `ETag`.
    pub choice: Option<(String, String, Bytes)>,
    /// Whether every response has a different `ETag`.
    pub has_unstable_etag: bool,
    /// The delay between 64 KiB chunks.
    pub pause: Duration,
    /// The response halts with this many bytes left, until the token is cancelled.
    pub halt: Option<(usize, CancellationToken)>,
    /// Further response headers. With `location`, the response is a redirect.
    pub headers: Vec<(&'static str, String)>,
}

impl Resource {
    /// A file with a length, an `ETag` and range support.
    pub fn file(body: &[u8]) -> Self {
        Self {
            body: Bytes::copy_from_slice(body),
            etag: Some(etag_of(body)),
            tells_length: true,
            ranges: true,
            readers: Vec::new(),
            other: None,
            choice: None,
            has_unstable_etag: false,
            pause: Duration::ZERO,
            halt: None,
            headers: Vec::new(),
        }
    }

    /// A redirect to `path` with one more header.
    pub fn redirect(path: &str, (name, value): (&'static str, &str)) -> Self {
        Self {
            headers: vec![("location", path.to_owned()), (name, value.to_owned())],
            ..Self::file(b"")
        }
    }

    /// A response without length, `ETag` or range support.
    pub fn stream(body: &[u8]) -> Self {
        Self {
            etag: None,
            tells_length: false,
            ranges: false,
            ..Self::file(body)
        }
    }

    /// Limits the response to about this rate.
    #[expect(clippy::cast_precision_loss, reason = "rates below 2^53")]
    pub fn slowly(self, bytes_per_sec: u64) -> Self {
        let pause = Duration::from_secs_f64(CHUNK_BYTES as f64 / bytes_per_sec as f64);
        Self { pause, ..self }
    }

    /// Omits the `ETag`.
    pub fn without_etag(self) -> Self {
        Self { etag: None, ..self }
    }

    /// Serves `body` instead to requests with this `Authorization`.
    pub fn but_for(self, authorization: &str, body: &[u8]) -> Self {
        let body = Bytes::copy_from_slice(body);
        let other = Some((authorization.to_owned(), body, None));
        Self { other, ..self }
    }

    /// Serves `body` instead to requests with this header, and sets `Vary`.
    pub fn varying_by(self, name: &str, value: &str, body: &[u8]) -> Self {
        let body = Bytes::copy_from_slice(body);
        let choice = Some((name.to_owned(), value.to_owned(), body));
        Self { choice, ..self }
    }

    /// Changes the `ETag` on every response, like replicas that disagree.
    pub fn with_unstable_etag(self) -> Self {
        Self {
            has_unstable_etag: true,
            ..self
        }
    }

    /// Gives the alternative body its own `ETag`.
    pub fn with_separate_etag(mut self) -> Self {
        if let Some((_, body, etag)) = &mut self.other {
            *etag = Some(etag_of(body));
        }
        self
    }

    /// Requires this `Authorization`.
    pub fn only_for(mut self, authorization: &str) -> Self {
        self.readers.push(authorization.to_owned());
        self
    }
}

/// A response that is computed for each request.
pub enum Answer {
    /// With ranges and conditions.
    File(Box<Resource>),
    /// Exactly this.
    Fixed(Response<Bytes>),
    /// The connection closes without a response.
    Hangup,
}

type Router = dyn Fn(&mut Request<Incoming>) -> Option<Answer> + Send + Sync;

/// The source.
pub struct Origin {
    addr: SocketAddr,
    shared: Arc<Shared>,
    stop: CancellationToken,
}

#[derive(Default)]
struct Shared {
    resources: Mutex<BTreeMap<String, Resource>>,
    router: OnceLock<Box<Router>>,
    bodies: AtomicU64,
    body_bytes: AtomicU64,
    requests: AtomicU64,
    refusals: AtomicU64,
}

type Body = UnsyncBoxBody<Bytes, Infallible>;

impl Origin {
    /// Serves these paths.
    pub async fn start(resources: &[(&str, Resource)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let shared = Arc::new(Shared::default());
        let stop = CancellationToken::new();
        let origin = Self { addr, shared, stop };
        for (path, resource) in resources {
            origin.put(path, resource.clone());
        }
        tokio::spawn(serve(
            listener,
            Arc::clone(&origin.shared),
            origin.stop.clone(),
        ));
        origin
    }

    /// Sets the response for a path.
    pub fn put(&self, path: &str, resource: Resource) {
        self.shared
            .resources
            .lock()
            .unwrap()
            .insert(path.to_owned(), resource);
    }

    /// Lets `router` see each request first. If it has no answer, the path decides.
    pub fn route(&self, router: Box<Router>) {
        assert!(self.shared.router.set(router).is_ok(), "it has a router");
    }

    /// Closes the listener and all connections.
    pub fn die(&self) {
        self.stop.cancel();
    }

    pub fn url(&self, path: &str) -> Url {
        format!("http://{}{path}", self.addr).parse().unwrap()
    }

    /// The number of responses with a body, other than the one byte of a validation.
    pub fn bodies(&self) -> u64 {
        self.shared.bodies.load(Ordering::Relaxed)
    }

    /// Bytes of those bodies that were sent.
    pub fn body_bytes(&self) -> u64 {
        self.shared.body_bytes.load(Ordering::Relaxed)
    }

    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    pub fn refusals(&self) -> u64 {
        self.shared.refusals.load(Ordering::Relaxed)
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Derives an `ETag` from the content.
fn etag_of(body: &[u8]) -> String {
    format!("\"{}\"", &blake3::hash(body).to_hex()[..16])
}

async fn serve(listener: TcpListener, shared: Arc<Shared>, stop: CancellationToken) {
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else { return };
        let (shared, stop) = (Arc::clone(&shared), stop.clone());
        tokio::spawn(async move {
            let service = service_fn(move |mut request| {
                let answer = answer(&mut request, &shared);
                async move { answer.ok_or("the server hangs up") }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            tokio::select! {
                // A source that has died must not answer one more request.
                biased;
                () = stop.cancelled() => {}
                _ = connection => {}
            }
        });
    }
}

fn answer(request: &mut Request<Incoming>, shared: &Arc<Shared>) -> Option<Response<Body>> {
    shared.requests.fetch_add(1, Ordering::Relaxed);
    let resource = match shared.router.get().and_then(|router| router(request)) {
        Some(Answer::File(resource)) => Some(*resource),
        Some(Answer::Fixed(fixed)) => return Some(fixed.map(|it| Full::new(it).boxed_unsync())),
        Some(Answer::Hangup) => return None,
        None => shared
            .resources
            .lock()
            .unwrap()
            .get(request.uri().path())
            .cloned(),
    };
    let found = resource.map(|resource| respond(request, resource, shared));
    Some(found.unwrap_or_else(|| empty(StatusCode::NOT_FOUND)))
}

fn respond(
    request: &Request<Incoming>,
    mut resource: Resource,
    shared: &Arc<Shared>,
) -> Response<Body> {
    if resource.has_unstable_etag {
        let number = shared.requests.load(Ordering::Relaxed);
        resource.etag = Some(format!("\"{number}\""));
    }
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    // Like MinIO until May 2024, this source checks the condition before the rights.
    if header(IF_NONE_MATCH).is_some_and(|known| resource.etag.as_deref() == Some(known)) {
        return empty(StatusCode::NOT_MODIFIED);
    }
    let shown = header(AUTHORIZATION).unwrap_or_default();
    if !resource.readers.is_empty() && !resource.readers.iter().any(|reader| reader == shown) {
        shared.refusals.fetch_add(1, Ordering::Relaxed);
        return empty(StatusCode::UNAUTHORIZED);
    }
    if let Some((authorization, body, etag)) = resource.other.take()
        && authorization == shown
    {
        resource.body = body;
        resource.etag = etag.or(resource.etag);
    }
    let vary = resource.choice.take().map(|(name, value, body)| {
        let sent = request.headers().get(&name);
        if sent.is_some_and(|sent| *sent == value) {
            resource.body = body;
        }
        name
    });
    let varied = |mut response: Response<Body>| {
        if let Some(name) = &vary {
            response.headers_mut().insert(VARY, name.parse().unwrap());
        }
        for (name, value) in &resource.headers {
            response.headers_mut().insert(*name, value.parse().unwrap());
        }
        response
    };
    if resource.headers.iter().any(|(name, _)| *name == "location") {
        return varied(empty(StatusCode::FOUND));
    }
    if let (Some(etag), Some(wanted)) = (&resource.etag, header(IF_MATCH))
        && wanted != etag
    {
        return empty(StatusCode::PRECONDITION_FAILED);
    }
    let length = resource.body.len();
    let range_holds =
        header(IF_RANGE).is_none_or(|wanted| resource.etag.as_deref() == Some(wanted));
    let range = header(RANGE)
        .filter(|_| resource.ranges && range_holds)
        .and_then(|range| parse_range(range, length));
    let (start, end) = range.unwrap_or((0, length));
    let mut response = Response::builder().status(if range.is_some() { 206 } else { 200 });
    if resource.ranges {
        response = response.header(ACCEPT_RANGES, "bytes");
    }
    if let Some(etag) = &resource.etag {
        response = response.header(ETAG, etag);
    }
    if range.is_some() {
        response = response.header(CONTENT_RANGE, format!("bytes {start}-{}/{length}", end - 1));
    }
    if resource.tells_length {
        response = response.header(CONTENT_LENGTH, end - start);
    }
    let body = if request.method() == Method::HEAD {
        Bytes::new()
    } else {
        resource.body.slice(start..end)
    };
    if range == Some((0, 1)) && length > 1 {
        return varied(response.body(Full::new(body).boxed_unsync()).unwrap());
    }
    if !body.is_empty() {
        shared.bodies.fetch_add(1, Ordering::Relaxed);
    }
    let body = slow_body(body, &resource, Arc::clone(shared));
    varied(response.body(body).unwrap())
}

fn slow_body(body: Bytes, resource: &Resource, shared: Arc<Shared>) -> Body {
    let (pause, halt) = (resource.pause, resource.halt.clone());
    let chunks = stream::unfold((body, halt), move |(mut rest, halt)| async move {
        if rest.is_empty() {
            return None;
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if let Some((_, resume)) = halt.as_ref().filter(|(left, _)| rest.len() <= *left) {
            resume.cancelled().await;
        }
        let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
        Some((chunk, (rest, halt)))
    });
    let frames = chunks.map(move |chunk| {
        shared
            .body_bytes
            .fetch_add(chunk.len() as u64, Ordering::Relaxed);
        Ok(Frame::data(chunk))
    });
    StreamBody::new(frames.boxed()).boxed_unsync()
}

fn parse_range(range: &str, length: usize) -> Option<(usize, usize)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let first: usize = first.parse().ok()?;
    let end = last
        .parse::<usize>()
        .map_or(length, |last| (last + 1).min(length));
    (first < end).then_some((first, end))
}

fn empty(status: StatusCode) -> Response<Body> {
    let nothing = http_body_util::Empty::new().boxed_unsync();
    Response::builder()
        .status(status)
        .header(CONTENT_LENGTH, 0)
        .body(nothing)
        .unwrap()
}

/// Returns incompressible pseudorandom bytes.
pub fn noise(length: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new_keyed(&[seed; 32])
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}
