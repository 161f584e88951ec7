//! A plain HTTP server whose responses a test writes.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, RANGE};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

/// A request that was answered.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) request: Request<Bytes>,
    /// The length of the body, whether or not the client read it.
    pub(crate) bytes: usize,
}

/// Marks a response whose body never comes.
#[derive(Clone, Copy)]
pub(crate) struct Stalls;

/// Marks a response that names no length.
#[derive(Clone, Copy)]
pub(crate) struct Chunked;

pub(crate) struct Scripted {
    pub(crate) url: String,
    seen: Arc<Mutex<Vec<Seen>>>,
    task: AbortHandle,
}

impl Scripted {
    pub(crate) async fn start(
        script: impl Fn(&Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (script, seen) = (Arc::new(script), Arc::<Mutex<Vec<Seen>>>::default());
        let log = Arc::clone(&seen);
        let service = service_fn(move |request: Request<Incoming>| {
            let (script, log) = (Arc::clone(&script), Arc::clone(&log));
            async move {
                let (parts, body) = request.into_parts();
                let request = Request::from_parts(parts, body.collect().await?.to_bytes());
                let (mut parts, mut body) = script(&request).into_parts();
                if parts.extensions.get::<Chunked>().is_none() {
                    parts.headers.insert(CONTENT_LENGTH, body.len().into());
                }
                let stalls = parts.extensions.get::<Stalls>().is_some();
                if stalls || request.method() == Method::HEAD {
                    body.clear();
                }
                let bytes = body.len();
                log.lock().unwrap().push(Seen { request, bytes });
                let frames = futures::stream::iter([Ok::<_, Infallible>(Frame::data(body))]);
                let frames = frames.chain(futures::stream::pending().take(stalls.into()));
                Ok::<_, hyper::Error>(Response::from_parts(parts, StreamBody::new(frames)))
            }
        });
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                let server = hyper::server::conn::http1::Builder::new();
                connections.spawn(server.serve_connection(stream, service.clone()));
            }
        });
        let task = task.abort_handle();
        Self { url, seen, task }
    }

    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.seen().iter().map(|seen| seen.bytes).sum()
    }
}

impl Drop for Scripted {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) fn header<'a, B>(request: &'a Request<B>, name: &str) -> &'a str {
    let value = request.headers().get(name);
    value.map_or("", |value| value.to_str().unwrap())
}

pub(crate) fn reply(status: u16, headers: &[(&str, &str)], body: &str) -> Response<Bytes> {
    let response = Response::builder().status(status);
    let add = |response: hyper::http::response::Builder, (name, value): &(&str, &str)| {
        response.header(*name, *value)
    };
    let response = headers.iter().fold(response, add);
    response.body(body.to_owned().into()).unwrap()
}

/// Sends `content`, or the range that is asked for.
pub(crate) fn file(request: &Request<Bytes>, content: &Bytes, etag: &str) -> Response<Bytes> {
    let (response, length) = (Response::builder().header(ETAG, etag), content.len());
    let Some(range) = header(request, RANGE.as_str()).strip_prefix("bytes=") else {
        return response.body(content.clone()).unwrap();
    };
    let (first, end) = match range.split_once('-').unwrap() {
        ("", count) => (length - count.parse::<usize>().unwrap(), length),
        (first, last) => {
            let end = last.parse().map_or(length, |last: usize| last + 1);
            (first.parse().unwrap(), end.min(length))
        }
    };
    if first >= length {
        return reply(416, &[], "");
    }
    let range = format!("bytes {first}-{}/{length}", end - 1);
    let response = response.status(206).header(CONTENT_RANGE, range);
    response.body(content.slice(first..end)).unwrap()
}
