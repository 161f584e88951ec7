//! A source's HTTP response, with a body that is read chunk by chunk.

pub(crate) mod body;
pub(crate) mod checksums;
pub(crate) mod failure;
pub(crate) mod head;
pub(crate) mod hedge;
pub(crate) mod probe_reuse;
pub(crate) mod refusal_reasons;
pub(crate) mod resumable;
pub(crate) mod retry_after;
pub(crate) mod validators;
pub(crate) mod version_match;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::{Body, BodyError};
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use tokio::time::sleep;

/// How long a long first response waits for its probe.
const MAX_UNREAD_TIME: Duration = Duration::from_secs(5);

pub(super) type Response = hyper::Response<Body>;

/// The response to a request that a caller made itself, which a probe reads instead of asking again. Clones share it.
///
/// The request must have asked for a range from the first byte, with the read's URL and headers.
#[derive(Clone, Default)]
pub struct CallerSuppliedResponse(Arc<Mutex<Option<Redirected>>>);

/// A response, and the redirects that have led to it.
type Redirected = (Response, Vec<RedirectHead>);
/// The status and the headers of a redirect.
pub type RedirectHead = (StatusCode, HeaderMap);

impl CallerSuppliedResponse {
    /// Keeps a response whose body is unread.
    pub fn put(&self, response: hyper::Response<Body>) {
        *self.0.lock() = Some((response, Vec::new()));
    }

    /// Like [`put`](Self::put), for a long response, to which these `redirects` have led. It is closed unless a probe
    /// takes it soon, because it keeps a place at its server.
    #[doc(hidden)]
    pub fn put_redirected(&self, response: hyper::Response<Body>, redirects: Vec<RedirectHead>) {
        *self.0.lock() = Some((response, redirects));
        let kept = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            sleep(MAX_UNREAD_TIME).await;
            drop(kept.upgrade().and_then(|it| it.lock().take()));
        });
    }

    pub(super) fn take(&self) -> Option<Redirected> {
        self.0.lock().take()
    }
}

impl fmt::Debug for CallerSuppliedResponse {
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
