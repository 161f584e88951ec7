//! A request and its response, which follow from a seed alone.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use dfnode_tracker::Rng;
use futures::stream;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, EXPECT, HeaderMap, HeaderValue, TE, TRAILER};
use hyper::{Request, Response};

use crate::registry::content;

pub(super) type Body = BoxBody<Bytes, Infallible>;

/// The header that tells the server which exchange a request belongs to.
pub(super) const SEED: &str = "x-seed";
/// The headers that the proxy may add, or that belong to one connection.
const EXCEPTIONS: &[&str] = &["date", "transfer-encoding", "via"];

const METHODS: &[&str] = &[
    "GET", "GET", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PURGE",
];
const PATHS: &[&str] = &["", "/v2/a/tags", "/v2/a/blobs/uploads", "/build.v1.Control"];
const SEGMENTS: &[&str] = &[
    "a", "B", "", ".", "..", "%2F", "%2e", "a;b=c", "@:", "%C3%BC",
];
const QUERIES: &[&str] = &["", "", "?", "?a=1&a=2", "?ns=other", "?x='%20+'&"];
const STATUSES: &[u16] = &[
    200, 200, 201, 204, 206, 301, 304, 307, 401, 404, 418, 429, 500, 503,
];
const REQUEST_HEADERS: &[&str] = &[
    "accept",
    "accept-encoding",
    "authorization",
    "cache-control",
    "content-type",
    "cookie",
    "if-none-match",
    "range",
    "user-agent",
    "x-dragonfly-tag",
    "x-forwarded-for",
    "x-own",
];
const RESPONSE_HEADERS: &[&str] = &[
    "cache-control",
    "content-encoding",
    "content-type",
    "etag",
    "link",
    "location",
    "retry-after",
    "set-cookie",
    "www-authenticate",
    "x-own",
];
const VALUES: &[&[u8]] = &[
    b"",
    b"1",
    b"a, b",
    b"a=\"b; c\"",
    b"/v2/b",
    b"bytes=0-1",
    b"gzip",
    b"\xfc\tx",
];
const LENGTHS: &[usize] = &[0, 1, 100, 5000, 70_000, 300_000];

#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) seed: u64,
    pub(super) is_http2: bool,
    method: &'static str,
    target: String,
    status: u16,
    request: Message,
    response: Message,
}

#[derive(Debug)]
struct Message {
    headers: HeaderMap,
    /// The lengths of the body's frames.
    frames: Vec<usize>,
    is_streamed: bool,
}

impl Exchange {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (is_http2, method) = (rng.below(2) == 0, *rng.pick(METHODS));
        let mut target = (*rng.pick(PATHS)).to_owned();
        for _ in 0..=rng.below(3) {
            target.extend(["/", *rng.pick(SEGMENTS)]);
        }
        target.push_str(rng.pick::<&str>(QUERIES));
        let status = *rng.pick(STATUSES);
        let has_body = method != "HEAD" && rng.below(2) == 0;
        let mut request = Message::new(&mut rng, REQUEST_HEADERS, has_body);
        request.headers.insert(SEED, seed.into());
        if has_body && !is_http2 && rng.below(4) == 0 {
            let expectation = HeaderValue::from_static("100-continue");
            request.headers.insert(EXPECT, expectation);
        }
        let mut response = Message::new(&mut rng, RESPONSE_HEADERS, ![204, 304].contains(&status));
        if method == "HEAD" {
            // This server would drop the header over HTTP/1.1 alone.
            response.headers.remove(TRAILER);
        }
        if response.headers.contains_key(TRAILER) {
            let trailers = HeaderValue::from_static("trailers");
            request.headers.insert(TE, trailers);
        }
        Self {
            seed,
            is_http2,
            method,
            target,
            status,
            request,
            response,
        }
    }

    pub(super) fn request(&self) -> Request<Body> {
        let request = Request::builder().method(self.method).uri(&self.target);
        let mut request = request.body(self.request.body(self.seed)).unwrap();
        request.headers_mut().clone_from(&self.request.headers);
        if self.request.is_streamed && !self.is_http2 {
            let chunked = HeaderValue::from_static("chunked");
            request.headers_mut().insert("transfer-encoding", chunked);
        }
        request
    }

    pub(super) fn response(&self) -> Response<Body> {
        let body = (self.method != "HEAD").then(|| self.response.body(!self.seed));
        let response = Response::builder().status(self.status);
        let mut response = response.body(body.unwrap_or_default()).unwrap();
        response.headers_mut().clone_from(&self.response.headers);
        response
    }
}

impl Message {
    fn new(rng: &mut Rng, names: &[&'static str], has_body: bool) -> Self {
        let mut headers = HeaderMap::new();
        for _ in 0..rng.below(8) {
            let value = HeaderValue::from_bytes(rng.pick::<&[u8]>(VALUES)).unwrap();
            headers.append(*rng.pick(names), value);
        }
        let is_streamed = has_body && rng.below(2) == 0;
        let count = if is_streamed {
            rng.below(4)
        } else {
            has_body.into()
        };
        let frames: Vec<usize> = (0..count).map(|_| *rng.pick(LENGTHS)).collect();
        if has_body && !is_streamed {
            headers.insert(CONTENT_LENGTH, frames[0].into());
        } else if is_streamed && rng.below(2) == 0 {
            headers.insert(TRAILER, HeaderValue::from_static("grpc-status"));
        }
        Self {
            headers,
            frames,
            is_streamed,
        }
    }

    fn body(&self, seed: u64) -> Body {
        let mut frames = self.frames.iter().map(|length| content(seed, *length));
        if !self.is_streamed {
            return Full::new(frames.next().unwrap_or_default()).boxed();
        }
        let trailers = self
            .headers
            .contains_key(TRAILER)
            .then(|| HeaderMap::from_iter([("grpc-status".parse().unwrap(), seed.into())]));
        // The HTTP/2 library takes many empty frames for an attack.
        let frames = frames.filter(|frame| !frame.is_empty());
        let frames = frames.map(Frame::data).chain(trailers.map(Frame::trailers));
        StreamBody::new(stream::iter(frames.map(Ok).collect::<Vec<_>>())).boxed()
    }
}

/// A message as its receiver sees it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Seen {
    line: String,
    headers: BTreeMap<String, Vec<String>>,
    body: (usize, blake3::Hash),
    trailers: Option<HeaderMap>,
}

impl Seen {
    pub(super) async fn of(line: String, all: HeaderMap, body: Incoming) -> hyper::Result<Self> {
        let mut headers = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in &all {
            let values = headers.entry(name.to_string()).or_default();
            values.push(value.as_bytes().escape_ascii().to_string());
        }
        headers.retain(|name, _| !EXCEPTIONS.contains(&name.as_str()));
        if let Some(cookies) = headers.get_mut("cookie") {
            *cookies = vec![cookies.join("; ").trim().to_owned()];
        }
        let body = body.collect().await?;
        let trailers = body.trailers().cloned();
        let bytes = body.to_bytes();
        Ok(Self {
            line,
            headers,
            body: (bytes.len(), blake3::hash(&bytes)),
            trailers,
        })
    }
}
