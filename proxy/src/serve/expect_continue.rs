//! Leaves it to the upstream to answer `Expect: 100-continue`.
//!
//! hyper sends `100 Continue` as soon as a body is read. A client would then upload what the upstream is about to refuse.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dfnode_content::upstream::has_word;
use dfnode_http::{Body, BodyError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use hyper::header::EXPECT;
use hyper::{Request, StatusCode, Version};
use tokio::sync::Notify;
use tokio::time::timeout;

/// How long an upstream may ignore the expectation. Clients wait as long by themselves.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps the body of a request that expects `100 Continue` unread until the upstream asks for it.
pub(crate) fn hold_body(mut request: Request<Body>) -> Request<Body> {
    if request.version() != Version::HTTP_11
        || !has_word(request.headers(), &EXPECT, "100-continue")
    {
        return request;
    }
    let asked = Arc::new(Notify::new());
    let asks = Arc::clone(&asked);
    hyper::ext::on_informational(&mut request, move |response| {
        if response.status() == StatusCode::CONTINUE {
            asks.notify_one();
        }
    });
    let wait = async move { drop(timeout(CONTINUE_TIMEOUT, asked.notified()).await) };
    let wait = Some(wait.boxed());
    request.map(|body| DeferredBody { wait, body }.boxed_unsync())
}

struct DeferredBody {
    wait: Option<BoxFuture<'static, ()>>,
    body: Body,
}

impl hyper::body::Body for DeferredBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(wait) = &mut self.wait {
            ready!(wait.as_mut().poll(cx));
            self.wait = None;
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
