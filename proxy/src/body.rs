//! A common body type for requests and responses.

use std::error::Error;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;

/// An error while streaming a body.
pub(crate) type BodyError = Box<dyn Error + Send + Sync>;

/// A boxed body.
pub(crate) type Body = UnsyncBoxBody<Bytes, BodyError>;

/// Returns an empty body.
pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body of `bytes`.
pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// Wraps a received body without buffering it.
pub(crate) fn incoming(body: Incoming) -> Body {
    body.map_err(Into::into).boxed_unsync()
}

/// Keeps `guard` until `body` is dropped.
pub(crate) fn holding(body: Body, guard: impl Send + 'static) -> Body {
    // Unlike `map_frame`, `map_err` keeps the body's length.
    let holder = move |error: BodyError| {
        let _held = &guard;
        error
    };
    body.map_err(holder).boxed_unsync()
}
