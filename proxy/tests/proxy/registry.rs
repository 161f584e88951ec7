//! A mock registry with counters, TLS, tokens, CDN redirects and fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, LAST_MODIFIED, LOCATION,
    RANGE, RETRY_AFTER, USER_AGENT, WWW_AUTHENTICATE,
};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

const CHUNK_BYTES: usize = 64 * 1024;
/// The header that identifies a registry.
const MARK: (&str, &str) = ("docker-distribution-api-version", "registry/2.0");

/// A stand-in for a public CA, trusted by every test host.
pub(crate) struct PublicCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl PublicCa {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "The Internet");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        Self {
            issuer: CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    }

    pub(crate) fn pem(&self) -> Vec<u8> {
        self.issuer.pem().into_bytes()
    }

    pub(crate) fn acceptor(&self, wants_certificate: bool) -> TlsAcceptor {
        let params =
            CertificateParams::new(vec!["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        let provider = dfnode_http::crypto_provider();
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        let verifier = if wants_certificate {
            verifier.allow_unauthenticated().build().unwrap()
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(
                vec![leaf.der().clone()],
                PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der())),
            )
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}

/// A mock registry's behaviour.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a trait of its own, and tests combine them"
)]
#[derive(Debug, Clone, Default)]
pub(crate) struct Kind {
    /// Whether it speaks plain HTTP.
    pub(crate) is_plain: bool,
    /// The `Authorization` required for repositories that start with `private`, if any.
    pub(crate) reader: Option<String>,
    /// Base URL of the CDN to which blob requests are redirected.
    pub(crate) cdn: Option<String>,
    /// The token endpoint in its challenge.
    pub(crate) realm: Option<String>,
    /// Whether public repositories need a token too.
    pub(crate) wants_token: bool,
    /// Whether its token endpoint fails.
    pub(crate) has_no_tokens: bool,
    /// How many GETs of manifests it allows.
    pub(crate) manifest_limit: Option<u64>,
    /// A further private repository.
    pub(crate) closed: &'static str,
    /// Whether its token server denies every client.
    pub(crate) refuses_tokens: bool,
    /// Whether the blobs of every repository are private.
    pub(crate) hides_blobs: bool,
    /// The status with which all requests fail.
    pub(crate) fails: Option<StatusCode>,
    /// Whether it is a CDN, which rejects `Authorization` and requires a signed URL.
    pub(crate) is_cdn: bool,
    /// Whether it authorizes every request and sends zeros.
    pub(crate) is_liar: bool,
    /// Whether it answers every request with a login page.
    pub(crate) is_login: bool,
    /// Whether it responds with 404, like a host that is not a registry.
    pub(crate) is_mute: bool,
    /// Whether it omits the API version header.
    pub(crate) is_unmarked: bool,
    /// Whether it refuses range requests.
    pub(crate) refuses_parts: bool,
    /// Whether its TLS asks clients for certificates.
    pub(crate) wants_certificate: bool,
    /// `(bytes, count)`: the first `count` bodies break after `bytes` bytes.
    pub(crate) breaks: Option<(usize, u64)>,
    /// Whether it accepts requests but never responds.
    pub(crate) is_silent: bool,
    /// How long it needs for each request for a manifest or blob.
    pub(crate) delay: Duration,
    /// How long it needs for `/v2/`.
    pub(crate) ping_delay: Duration,
    /// How it treats nodes, recognized by their `User-Agent`. Test clients send none.
    pub(crate) to_nodes: ToNodes,
    /// Offset at which bodies stall until resumed.
    pub(crate) stalls: Option<usize>,
    /// Whether it inverts every bit of the content.
    pub(crate) is_inverted: bool,
    /// A `Last-Modified` to send instead of an `ETag`.
    pub(crate) modified: Option<&'static str>,
    /// The path below which it serves `/v2/`.
    pub(crate) prefix: &'static str,
    /// How many of its first requests get a 429, and the `Retry-After` of those.
    pub(crate) busy: (u64, &'static str),
    /// A header without which it refuses everything but `/v2/`.
    pub(crate) needs_header: Option<&'static str>,
    /// Delay between 64 KiB chunks.
    pub(crate) pause: Duration,
}

/// How a registry treats requests from nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ToNodes {
    #[default]
    AsToAll,
    /// Does not respond until resumed.
    Silent,
    /// Like `Silent`, then serves other content with another validator.
    SilentAndOther,
    /// Responds with status 500.
    Failing,
    /// Never stalls.
    Quick,
}

/// Request counters.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) requests: AtomicU64,
    pub(crate) blob_requests: AtomicU64,
    pub(crate) blob_bytes: AtomicU64,
    /// The part of `blob_bytes` that nodes requested.
    pub(crate) node_bytes: AtomicU64,
    pub(crate) access_checks: AtomicU64,
    pub(crate) heads: AtomicU64,
    pub(crate) manifest_gets: AtomicU64,
    pub(crate) tokens: AtomicU64,
    pub(crate) pushed_bytes: AtomicU64,
    pub(crate) authorized_cdn: AtomicU64,
    /// The query strings of blob requests.
    pub(crate) queries: Mutex<BTreeSet<String>>,
    bodies: AtomicU64,
}

/// A running mock registry.
pub(crate) struct Registry {
    addr: SocketAddr,
    kind: Kind,
    shared: Arc<Shared>,
    stop: CancellationToken,
}

struct Shared {
    kind: Mutex<Kind>,
    counts: Counts,
    blobs: Mutex<BTreeMap<(String, String), Bytes>>,
    manifests: Mutex<BTreeMap<String, Bytes>>,
    addr: SocketAddr,
    resumed: CancellationToken,
}

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

impl Registry {
    pub(crate) async fn start(public_ca: &PublicCa, kind: Kind) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            kind: Mutex::new(kind.clone()),
            counts: Counts::default(),
            blobs: Mutex::default(),
            manifests: Mutex::default(),
            addr,
            resumed: CancellationToken::new(),
        });
        let stop = CancellationToken::new();
        let acceptor = (!kind.is_plain).then(|| public_ca.acceptor(kind.wants_certificate));
        let (served, stopped) = (Arc::clone(&shared), stop.clone());
        tokio::spawn(async move {
            loop {
                let accepted = tokio::select! {
                    biased;
                    () = stopped.cancelled() => return,
                    accepted = listener.accept() => accepted.unwrap().0,
                };
                let (served, acceptor, stopped) =
                    (Arc::clone(&served), acceptor.clone(), stopped.clone());
                tokio::spawn(async move {
                    let serving = async {
                        match acceptor {
                            Some(acceptor) => {
                                if let Ok(stream) = acceptor.accept(accepted).await {
                                    serve_connection(served, TokioIo::new(stream)).await;
                                }
                            }
                            None => serve_connection(served, TokioIo::new(accepted)).await,
                        }
                    };
                    // A request that follows the stop gets no answer, however late this task runs.
                    tokio::select! { biased; () = stopped.cancelled() => {}, () = serving => {} }
                });
            }
        });
        Self {
            addr,
            kind,
            shared,
            stop,
        }
    }

    /// Puts a blob into a repository; returns its digest.
    pub(crate) fn put(&self, repository: &str, bytes: &Bytes) -> String {
        let digest = digest_of(bytes);
        self.put_as(repository, &digest, bytes);
        digest
    }

    /// Stores arbitrary bytes under a digest.
    pub(crate) fn put_as(&self, repository: &str, digest: &str, bytes: &Bytes) {
        let place = (repository.to_owned(), digest.to_owned());
        self.shared
            .blobs
            .lock()
            .unwrap()
            .insert(place, bytes.clone());
    }

    /// Puts a manifest that lists these blobs under the tag `latest`.
    pub(crate) fn put_manifest(&self, repository: &str, digests: &[&str]) {
        let layers: Vec<_> = digests
            .iter()
            .map(|digest| serde_json::json!({ "digest": digest }))
            .collect();
        let manifest = serde_json::json!({ "schemaVersion": 2, "layers": layers }).to_string();
        self.shared
            .manifests
            .lock()
            .unwrap()
            .insert(repository.to_owned(), manifest.into());
    }

    pub(crate) fn url(&self, path: &str) -> String {
        let scheme = if self.kind.is_plain { "http" } else { "https" };
        format!("{scheme}://{}{path}", self.addr)
    }

    pub(crate) fn blob_url(&self, repository: &str, digest: &str) -> String {
        self.url(&format!("/v2/{repository}/blobs/{digest}"))
    }

    pub(crate) const fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// Changes the registry's behaviour.
    pub(crate) fn configure(&self, change: impl FnOnce(&mut Kind)) {
        change(&mut self.shared.kind.lock().unwrap());
    }

    /// Resumes stalled responses.
    pub(crate) fn resume(&self) {
        self.shared.resumed.cancel();
    }

    /// Stops the registry and closes its connections.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(digest(&SHA256, bytes)))
}

/// Returns pseudorandom bytes for a seed.
pub(crate) fn content(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    bytes.into()
}

async fn serve_connection<T>(shared: Arc<Shared>, stream: T)
where
    T: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let service = service_fn(move |request| {
        let shared = Arc::clone(&shared);
        async move {
            let mut answer = answer(&shared, request).await;
            if shared.kind.lock().unwrap().is_unmarked {
                answer.headers_mut().remove(MARK.0);
            }
            Ok::<_, Infallible>(answer)
        }
    });
    // Clients may disconnect at any time.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(stream, service)
        .with_upgrades()
        .await;
}

/// Waits as a slow or silent registry does.
async fn hesitate(kind: &Kind, path: &str) {
    let delay = if path == "/v2/" {
        kind.ping_delay
    } else {
        kind.delay
    };
    if !delay.is_zero() {
        sleep(delay).await;
    }
    if kind.is_silent {
        std::future::pending::<()>().await;
    }
}

async fn token(kind: &Kind, counts: &Counts, authorization: Option<String>) -> Response<Body> {
    if kind.has_no_tokens {
        return text(StatusCode::SERVICE_UNAVAILABLE, "it fails");
    }
    if kind.refuses_tokens {
        return text(StatusCode::FORBIDDEN, "no token");
    }
    counts.tokens.fetch_add(1, Ordering::SeqCst);
    sleep(Duration::from_millis(200)).await;
    let token = authorization.unwrap_or_else(|| "anonymous".to_owned());
    text(StatusCode::OK, &format!("{{\"token\":\"{token}\"}}"))
}

async fn answer(shared: &Arc<Shared>, mut request: Request<Incoming>) -> Response<Body> {
    let mut kind = shared.kind.lock().unwrap().clone();
    let counts = &shared.counts;
    if counts.requests.fetch_add(1, Ordering::SeqCst) < kind.busy.0 {
        let mut answer = text(StatusCode::TOO_MANY_REQUESTS, "{}");
        let seconds = kind.busy.1.parse().unwrap();
        answer.headers_mut().insert(RETRY_AFTER, seconds);
        return answer;
    }
    let path = request.uri().path().strip_prefix(kind.prefix);
    let path = path.unwrap_or_default().to_owned();
    let authorization = request
        .headers()
        .get(AUTHORIZATION)
        .map(|value| value.to_str().unwrap().to_owned());
    if request.headers().contains_key(hyper::header::UPGRADE) {
        return upgrade(&mut request);
    }
    hesitate(&kind, &path).await;
    match kind.to_nodes {
        ToNodes::AsToAll => {}
        // The node must make its first read itself.
        _ if is_first_read(&request) => return text(StatusCode::RANGE_NOT_SATISFIABLE, ""),
        _ if !is_of_node(&request) => {}
        ToNodes::Silent => shared.resumed.cancelled().await,
        ToNodes::SilentAndOther => {
            shared.resumed.cancelled().await;
            kind.modified = Some("Wed, 21 Oct 2015 07:28:00 GMT");
            kind.is_inverted = true;
        }
        ToNodes::Failing => return text(StatusCode::INTERNAL_SERVER_ERROR, "it fails"),
        ToNodes::Quick => kind.stalls = None,
    }
    if let Some(status) = kind.fails {
        return text(status, "no registry");
    }
    if path == "/token" {
        return token(&kind, counts, authorization).await;
    }
    if kind.is_mute {
        return text(StatusCode::NOT_FOUND, "no registry");
    }
    if kind.is_login {
        return text(StatusCode::OK, "<form>");
    }
    if kind.is_cdn {
        return cdn(shared, &kind, &request, authorization.as_deref());
    }
    if path == "/v2/" {
        return match &kind.reader {
            Some(_) if authorization.is_none() && kind.realm.is_some() => challenge(&kind),
            _ => text(StatusCode::OK, "{}"),
        };
    }
    let Some((repository, what, reference)) = split(&path) else {
        return text(StatusCode::NOT_FOUND, "no such place");
    };
    let is_private = repository.starts_with("private")
        || repository == kind.closed
        || kind.hides_blobs && what == "blobs";
    let lacks = |name| !request.headers().contains_key(name);
    if is_private && kind.reader != authorization && !kind.is_liar
        || kind.needs_header.is_some_and(lacks)
        || kind.wants_token && authorization.is_none()
    {
        return challenge(&kind);
    }
    match (request.method(), what) {
        (&Method::GET | &Method::HEAD, "manifests") => manifest(shared, &request, repository),
        (&Method::GET | &Method::HEAD, "blobs") => {
            blob(shared, &kind, &request, repository, reference)
        }
        (&Method::PATCH | &Method::PUT, "blobs") => {
            let is_chunked = !request.headers().contains_key(CONTENT_LENGTH);
            let mut body = request.into_body();
            while let Some(Ok(frame)) = body.frame().await {
                let bytes = frame.into_data().unwrap_or_default();
                counts
                    .pushed_bytes
                    .fetch_add(bytes.len() as u64, Ordering::SeqCst);
            }
            let mut answer = text(StatusCode::ACCEPTED, "");
            let place = format!("https://{}/v2/{repository}/blobs/uploads/1", shared.addr);
            answer
                .headers_mut()
                .insert(LOCATION, place.parse().unwrap());
            let chunked = if is_chunked { "yes" } else { "no" };
            answer
                .headers_mut()
                .insert("x-chunked", chunked.parse().unwrap());
            answer
        }
        _ => text(StatusCode::METHOD_NOT_ALLOWED, "no"),
    }
}

fn is_of_node(request: &Request<Incoming>) -> bool {
    let agent = request.headers().get(USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"dfnode/"))
}

/// Whether a lone host's proxy makes the first read of a blob with its check.
fn is_first_read(request: &Request<Incoming>) -> bool {
    let range = request.headers().get("range");
    !is_of_node(request) && range.is_some_and(|it| it == "bytes=0-")
}

/// Repository, kind and reference of a path.
fn split(path: &str) -> Option<(&str, &str, &str)> {
    let rest = path.strip_prefix("/v2/")?;
    for what in ["blobs", "manifests"] {
        if let Some((repository, reference)) = rest.split_once(&format!("/{what}/")) {
            return Some((repository, what, reference));
        }
    }
    None
}

fn manifest(shared: &Shared, request: &Request<Incoming>, repository: &str) -> Response<Body> {
    let Some(manifest) = shared.manifests.lock().unwrap().get(repository).cloned() else {
        return text(StatusCode::NOT_FOUND, "no such manifest");
    };
    let gets = u64::from(request.method() == Method::GET);
    let counted = &shared.counts.manifest_gets;
    let limit = shared.kind.lock().unwrap().manifest_limit;
    if counted.fetch_add(gets, Ordering::SeqCst) >= limit.unwrap_or(u64::MAX) && gets > 0 {
        return text(StatusCode::TOO_MANY_REQUESTS, "{}");
    }
    let mut answer = text(StatusCode::OK, std::str::from_utf8(&manifest).unwrap());
    let headers = answer.headers_mut();
    headers.insert(CONTENT_LENGTH, manifest.len().into());
    headers.insert(
        "docker-content-digest",
        digest_of(&manifest).parse().unwrap(),
    );
    answer
}

fn blob(
    shared: &Shared,
    kind: &Kind,
    request: &Request<Incoming>,
    repository: &str,
    digest: &str,
) -> Response<Body> {
    let counts = &shared.counts;
    counts.blob_requests.fetch_add(1, Ordering::SeqCst);
    let query = request.uri().query().unwrap_or_default();
    counts.queries.lock().unwrap().insert(query.to_owned());
    let range = request
        .headers()
        .get(RANGE)
        .map(|range| range.to_str().unwrap());
    if range == Some("bytes=0-0") || is_first_read(request) {
        counts.access_checks.fetch_add(1, Ordering::SeqCst);
    }
    if range.is_some() && kind.refuses_parts {
        return text(StatusCode::FORBIDDEN, "no parts");
    }
    let place = (repository.to_owned(), digest.to_owned());
    let found = shared.blobs.lock().unwrap().get(&place).cloned();
    let found = found.or_else(|| kind.is_liar.then(|| Bytes::from(vec![0; 1_000_000])));
    let Some(bytes) = found else {
        return text(
            StatusCode::NOT_FOUND,
            "{\"errors\":[{\"code\":\"BLOB_UNKNOWN\"}]}",
        );
    };
    if request.method() == Method::HEAD {
        counts.heads.fetch_add(1, Ordering::SeqCst);
    }
    if let Some(cdn) = &kind.cdn {
        let mut answer = text(StatusCode::TEMPORARY_REDIRECT, "");
        let nonce = counts.requests.load(Ordering::SeqCst);
        let place = format!("{cdn}/{repository}/{digest}?signature=good&nonce={nonce}");
        answer
            .headers_mut()
            .insert(LOCATION, place.parse().unwrap());
        return answer;
    }
    send(shared, kind, request, &bytes)
}

fn cdn(
    shared: &Shared,
    kind: &Kind,
    request: &Request<Incoming>,
    authorization: Option<&str>,
) -> Response<Body> {
    if authorization.is_some() {
        shared.counts.authorized_cdn.fetch_add(1, Ordering::SeqCst);
        return text(StatusCode::BAD_REQUEST, "two ways to authorise");
    }
    let is_signed = request
        .uri()
        .query()
        .is_some_and(|query| query.starts_with("signature=good"));
    if !is_signed {
        return text(StatusCode::FORBIDDEN, "not signed");
    }
    let path = request.uri().path().trim_start_matches('/');
    let (repository, digest) = path.rsplit_once('/').unwrap();
    let place = (repository.to_owned(), digest.to_owned());
    let found = shared.blobs.lock().unwrap().get(&place).cloned();
    match found {
        Some(bytes) => {
            shared.counts.blob_requests.fetch_add(1, Ordering::SeqCst);
            send(shared, kind, request, &bytes)
        }
        None => text(StatusCode::NOT_FOUND, "nothing there"),
    }
}

fn send(
    shared: &Shared,
    kind: &Kind,
    request: &Request<Incoming>,
    bytes: &Bytes,
) -> Response<Body> {
    let inverted = || bytes.iter().map(|byte| !byte).collect::<Bytes>();
    let bytes = if kind.is_inverted { &inverted() } else { bytes };
    let length = bytes.len();
    let range = request
        .headers()
        .get(RANGE)
        .map(|range| range.to_str().unwrap());
    let part = range.map(|range| {
        let (first, last) = range
            .strip_prefix("bytes=")
            .unwrap()
            .split_once('-')
            .unwrap();
        if first.is_empty() {
            return (length.saturating_sub(last.parse().unwrap()), length - 1);
        }
        let last = last.parse().unwrap_or(length).min(length.saturating_sub(1));
        (first.parse::<usize>().unwrap(), last)
    });
    let (status, body) = match part {
        Some((first, _)) if first >= length => {
            let mut answer = text(StatusCode::RANGE_NOT_SATISFIABLE, "");
            let range = format!("bytes */{length}").parse().unwrap();
            answer.headers_mut().insert(CONTENT_RANGE, range);
            return answer;
        }
        Some((first, last)) => (StatusCode::PARTIAL_CONTENT, bytes.slice(first..=last)),
        None => (StatusCode::OK, bytes.clone()),
    };
    let mut answer = Response::new(UnsyncBoxBody::default());
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(MARK.0, MARK.1.parse().unwrap());
    headers.insert(CONTENT_LENGTH, body.len().to_string().parse().unwrap());
    match kind.modified {
        Some(date) => headers.insert(LAST_MODIFIED, date.parse().unwrap()),
        None => headers.insert(ETAG, format!("\"{}\"", shared.addr).parse().unwrap()),
    };
    if let Some((first, last)) = part {
        let range = format!("bytes {first}-{last}/{length}");
        headers.insert(CONTENT_RANGE, range.parse().unwrap());
    }
    if request.method() == Method::HEAD {
        return answer;
    }
    let number = shared.counts.bodies.fetch_add(1, Ordering::SeqCst);
    shared
        .counts
        .blob_bytes
        .fetch_add(body.len() as u64, Ordering::SeqCst);
    if is_of_node(request) {
        shared
            .counts
            .node_bytes
            .fetch_add(body.len() as u64, Ordering::SeqCst);
    }
    let breaks = kind
        .breaks
        .filter(|(at, times)| number < *times && body.len() > *at)
        .map(|(at, _)| at);
    let shown = body.slice(..breaks.unwrap_or(body.len()));
    let pause = kind.pause;
    let stalls = kind.stalls.unwrap_or(usize::MAX);
    let chunks: Vec<(usize, Bytes)> = shown
        .chunks(CHUNK_BYTES)
        .enumerate()
        .map(|(number, chunk)| (number * CHUNK_BYTES, Bytes::copy_from_slice(chunk)))
        .collect();
    let resumed = shared.resumed.clone();
    let frames = stream::iter(chunks).then(move |(at, chunk)| {
        let resumed = resumed.clone();
        async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            if at >= stalls {
                resumed.cancelled().await;
            }
            Ok(Frame::data(chunk))
        }
    });
    let end = stream::iter(breaks.map(|_| Err(std::io::Error::other("broken"))));
    *answer.body_mut() = StreamBody::new(frames.chain(end)).boxed_unsync();
    answer
}

fn challenge(kind: &Kind) -> Response<Body> {
    let mut answer = text(
        StatusCode::UNAUTHORIZED,
        "{\"errors\":[{\"code\":\"UNAUTHORIZED\"}]}",
    );
    let how = match &kind.realm {
        Some(realm) => format!("Bearer realm=\"{realm}\",service=\"registry\",scope=\"a\""),
        None => "Basic realm=\"registry\"".to_owned(),
    };
    answer
        .headers_mut()
        .insert(WWW_AUTHENTICATE, how.parse().unwrap());
    answer
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    let body = http_body_util::Full::new(Bytes::copy_from_slice(text.as_bytes()));
    let mut answer = Response::new(body.map_err(|never| match never {}).boxed_unsync());
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, "application/json".parse().unwrap());
    if text != "no registry" {
        headers.insert(MARK.0, MARK.1.parse().unwrap());
    }
    answer
}

/// Upgrades the connection to an echo protocol.
fn upgrade(request: &mut Request<Incoming>) -> Response<Body> {
    let client = hyper::upgrade::on(request);
    tokio::spawn(async move {
        if let Ok(client) = client.await {
            let (mut reader, mut writer) = tokio::io::split(TokioIo::new(client));
            let _ = tokio::io::copy(&mut reader, &mut writer).await;
        }
    });
    let mut answer = text(StatusCode::SWITCHING_PROTOCOLS, "");
    answer
        .headers_mut()
        .insert("upgrade", "echo".parse().unwrap());
    answer
        .headers_mut()
        .insert("connection", "upgrade".parse().unwrap());
    answer.headers_mut().remove(CONTENT_TYPE);
    answer
}
