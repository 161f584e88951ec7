//! The demo's source: a web server that has a file of noise at every path, and counts what it sends.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dfnode_node::limits::{ByteRate, Limiter};
use futures::{Stream, StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, ETAG, RANGE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use url::Url;

const CHUNK_BYTES: usize = 32 * 1024;

/// A running server. It ends with the runtime.
#[derive(Debug, Clone)]
pub(super) struct Source {
    addr: SocketAddr,
    file_bytes: u64,
    limiter: Limiter,
    sent_bytes: Arc<AtomicU64>,
}

impl Source {
    /// Serves files of this length on a free loopback port, at `rate` bytes per second for all responses together.
    pub(super) async fn start(file_bytes: u64, rate: u64) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let source = Self {
            addr: listener.local_addr()?,
            file_bytes,
            limiter: Limiter::of(NonZeroU64::new(rate).map(ByteRate::per_sec)),
            sent_bytes: Arc::default(),
        };
        tokio::spawn(source.clone().serve(listener));
        Ok(source)
    }

    pub(super) fn url(&self, path: &str) -> Result<Url, url::ParseError> {
        format!("http://{}/{path}", self.addr).parse()
    }

    /// The bytes of all bodies so far.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Relaxed)
    }

    async fn serve(self, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let source = self.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let (head, range) = source.head(&request);
                let body = source.clone().body(request.uri().path().into(), range);
                std::future::ready(head.body(StreamBody::new(body)))
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    fn head(&self, request: &Request<Incoming>) -> (hyper::http::response::Builder, Range<u64>) {
        let length = self.file_bytes;
        let asked = request.headers().get(RANGE);
        let asked = asked.and_then(|value| range_of(value.to_str().ok()?, length));
        let mut head = Response::builder()
            .header(ETAG, "\"1\"")
            .header(ACCEPT_RANGES, "bytes");
        if let Some(Range { start, end }) = asked {
            head = head
                .status(StatusCode::PARTIAL_CONTENT)
                .header(CONTENT_RANGE, format!("bytes {start}-{}/{length}", end - 1));
        }
        let range = asked.unwrap_or(0..length);
        (head.header(CONTENT_LENGTH, range.end - range.start), range)
    }

    fn body(
        self,
        path: String,
        range: Range<u64>,
    ) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
        let mut noise = blake3::Hasher::new()
            .update(&path.into_bytes())
            .finalize_xof();
        noise.set_position(range.start);
        stream::iter(range.clone().step_by(CHUNK_BYTES)).then(move |start| {
            let length = usize::try_from(range.end - start).unwrap_or(usize::MAX);
            let mut chunk = vec![0; length.min(CHUNK_BYTES)];
            noise.fill(&mut chunk);
            let source = self.clone();
            async move {
                source.limiter.take(chunk.len() as u64).await;
                source.sent_bytes.fetch_add(chunk.len() as u64, Relaxed);
                Ok(Frame::data(chunk.into()))
            }
        })
    }
}

/// The bytes that a `Range` header asks for. A server may ignore the other forms, and send everything.
fn range_of(header: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let last = if last.is_empty() {
        u64::MAX
    } else {
        last.parse().ok()?
    };
    Some(first.parse().ok()?..length.min(last.saturating_add(1))).filter(|it| !it.is_empty())
}
