//! A gRPC server for calls with one request and one reply.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::net::UnixStream;
use tracing::debug;

use super::http2_authority::{self, MAX_FRAME_BYTES};

/// The limit on a request. Kubernetes limits a Secret to half of it.
const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;
/// Kubernetes cuts an event at 1 KiB, which includes the kubelet's own words.
const MAX_MESSAGE_BYTES: usize = 800;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Answers the encoded request for a method.
pub(super) type Answer = dyn Fn(String, Bytes) -> BoxFuture<'static, Reply> + Send + Sync;
/// An encoded reply, or a failure.
pub(super) type Reply = Result<Vec<u8>, Status>;

/// Why a call has failed. The kubelet shows the text as an event of the pod.
#[derive(Debug)]
pub(super) struct Status(pub(super) Code, pub(super) String);

/// The codes of gRPC. After `Aborted` and `Unavailable`, the kubelet tells the driver when the pod goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    Aborted = 10,
    Unimplemented = 12,
    Unavailable = 14,
}

impl Status {
    pub(super) fn invalid(what: impl Into<String>) -> Self {
        Self(Code::InvalidArgument, what.into())
    }
}

impl From<prost::DecodeError> for Status {
    fn from(error: prost::DecodeError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// Serves one connection.
pub(super) async fn serve(stream: UnixStream, answer: Arc<Answer>) {
    let (from_client, to_client) = stream.into_split();
    let (to_server, mended) = tokio::io::duplex(MAX_FRAME_BYTES as usize);
    let service = service_fn(move |request| {
        let answering: BoxFuture<'static, _> = Box::pin(call(request, Arc::clone(&answer)));
        async move {
            let frames = frames(answering.await).into_iter().map(Ok::<_, Infallible>);
            let body = StreamBody::new(stream::iter(frames));
            let response = Response::builder().header(CONTENT_TYPE, "application/grpc");
            response.body(body)
        }
    });
    let serving = http2::Builder::new(TokioExecutor::new())
        .max_frame_size(MAX_FRAME_BYTES)
        .serve_connection(TokioIo::new(tokio::io::join(mended, to_client)), service);
    tokio::select! {
        _ = http2_authority::relay(from_client, to_server) => {}
        outcome = serving => debug!(?outcome, "closed a connection of the kubelet"),
    }
}

async fn call(request: Request<Incoming>, answer: Arc<Answer>) -> Reply {
    let method = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), MAX_REQUEST_BYTES).collect();
    let body = (body.await)
        .map_err(|error| Status::invalid(format!("cannot read the request: {error}")))?
        .to_bytes();
    match body.split_first_chunk::<5>() {
        Some(([0, length @ ..], rest)) if u32::from_be_bytes(*length) as usize == rest.len() => {
            answer(method, body.slice_ref(rest)).await
        }
        _ => Err(Status::invalid("send one message, without compression")),
    }
}

fn frames(reply: Reply) -> Vec<Frame<Bytes>> {
    let (mut frames, mut trailers) = (Vec::new(), HeaderMap::new());
    let code = match reply {
        Ok(message) => {
            let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
            let body = [&[0][..], &length.to_be_bytes(), &message].concat();
            frames.push(Frame::data(body.into()));
            0
        }
        Err(Status(code, text)) => {
            let text = text[..text.floor_char_boundary(MAX_MESSAGE_BYTES)].trim();
            if let Ok(text) = utf8_percent_encode(text, ESCAPED).to_string().parse() {
                trailers.insert("grpc-message", text);
            }
            code as u16
        }
    };
    trailers.insert("grpc-status", HeaderValue::from(code));
    frames.push(Frame::trailers(trailers));
    frames
}
