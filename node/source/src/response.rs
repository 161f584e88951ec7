//! A source's HTTP response, with a body that is read chunk by chunk.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_http::{Body, BodyError};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;

pub(super) type Response = hyper::Response<Body>;

/// The response to a request that a caller made itself, which a probe reads instead of asking again. Clones share it.
///
/// The request must have asked for a range from the first byte, with the read's URL and headers.
#[derive(Clone, Default)]
pub struct FirstResponse(Arc<Mutex<Option<Response>>>);

impl FirstResponse {
    /// Keeps a response whose body is unread.
    pub fn put(&self, response: hyper::Response<Body>) {
        *self.0.lock() = Some(response);
    }

    pub(super) fn take(&self) -> Option<Response> {
        self.0.lock().take()
    }
}

impl fmt::Debug for FirstResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FirstResponse(…)")
    }
}

/// Returns the next bytes of the body, or `None` at its end. Trailers are skipped.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, BodyError> {
    while let Some(frame) = response.frame().await {
        if let Ok(bytes) = frame?.into_data() {
            return Ok(Some(bytes));
        }
    }
    Ok(None)
}

/// Reads a short body. `None` if it is longer than `limit`, or breaks off.
pub(super) async fn read_text(response: &mut Response, limit: usize) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(response).await.ok()? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > limit {
            return None;
        }
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
