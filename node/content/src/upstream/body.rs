//! A common body type for requests and responses.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use dfnode_http::{Body, BodyError};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming, SizeHint};

/// Returns an empty body.
pub fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body of `bytes`.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Wraps a received body without buffering it.
pub fn incoming(body: Incoming) -> Body {
    DelayedErrorBody { body, error: None }.boxed_unsync()
}

/// A body that pauses before its error. hyper would drop the head and the bytes that it has not sent yet.
struct DelayedErrorBody {
    body: Incoming,
    error: Option<hyper::Error>,
}

impl hyper::body::Body for DelayedErrorBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error.into())));
        }
        match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose() {
            Ok(frame) => Poll::Ready(frame.map(Ok)),
            Err(error) => {
                self.error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.error.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads a whole body. If it is longer than `limit` or breaks off, returns a body that does the same.
pub async fn within(mut body: Body, limit: usize) -> Result<Bytes, Body> {
    let (mut read, mut error) = (BytesMut::new(), None);
    while error.is_none() && read.len() <= limit {
        match body.frame().await {
            None => return Ok(read.freeze()),
            Some(Ok(frame)) => read.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(broken)) => error = Some(Err(broken)),
        }
    }
    let front = [Ok(Frame::data(read.freeze()))].into_iter().chain(error);
    Err(StreamBody::new(stream::iter(front).chain(BodyStream::new(body))).boxed_unsync())
}

/// Tells `count` the length of each piece of `body`.
pub fn counting(body: Body, count: impl FnMut(u64) + Send + 'static) -> Body {
    let count = Box::new(count);
    CountedBody { body, count }.boxed_unsync()
}

struct CountedBody {
    body: Body,
    count: Box<dyn FnMut(u64) + Send>,
}

impl hyper::body::Body for CountedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(bytes) = frame.iter().flatten().find_map(Frame::data_ref) {
            (self.count)(bytes.len() as u64);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Keeps `guard` until `body` is dropped.
pub fn holding(body: Body, guard: impl Send + 'static) -> Body {
    // Unlike `map_frame`, `map_err` keeps the body's length.
    let holder = move |error: BodyError| {
        let _held = &guard;
        error
    };
    body.map_err(holder).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_bodies_are_relayed_intact() {
        let long = full(vec![7; 100]);
        let Err(more) = within(long, 10).await else {
            panic!("too long")
        };
        assert_eq!(more.collect().await.unwrap().to_bytes().len(), 100);
        assert!(matches!(within(full("abc"), 10).await, Ok(all) if all == "abc"));
    }
}
