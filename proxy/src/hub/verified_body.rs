//! Keeps a response with a hub's whole file from ending unless it has the length and the digest that the hub named.
//!
//! The node checks its own copy, but some bytes do not come from there: those of a relayed response, and of a failover.
//!
//! After a file has failed its check, the proxy refuses `Range: bytes=N-` for ten minutes, because the hub's clients
//! would fetch the end and keep the wrong file.

use std::sync::Arc;

use bytes::Bytes;
use dfnode_http::{Body, BodyError};
use dfnode_node::get::{ContentName, Fetch, SourcePolicy};
use dfnode_source::hubs::{FileHasher, Mismatch};
use dfnode_source::{Held, held};
use dfnode_tracker::{Extent, MAX_SMALL_FILE_BYTES};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::body::{Body as _, Frame};
use hyper::header::CONTENT_ENCODING;
use tracing::warn;

use super::state::key_of;
use crate::context::ProxyContext;
use crate::error_response;

/// The response in the place of a wrong file. A relayed one would be wrong too.
pub(super) fn refusal(shared: &ProxyContext, mismatch: &Mismatch) -> Response<Body> {
    shared.stats.failures.add(1);
    warn!(%mismatch, "a hub, or a filter on the way, sends a wrong file");
    error_response::unreachable(&format!(
        "the hub, or a filter on the way, sends a wrong file: {mismatch}"
    ))
}

/// Checks the response to a GET of the file that `pinned` asks for.
pub(super) async fn response(
    shared: &Arc<ProxyContext>,
    pinned: Fetch,
    answer: Response<Body>,
) -> Response<Body> {
    let is_encoded = answer
        .headers()
        .get(CONTENT_ENCODING)
        .is_some_and(|it| it != "identity");
    let Some(expected) = pinned
        .expected()
        .filter(|_| answer.status().is_success() && !is_encoded)
    else {
        return answer;
    };
    let held = held(answer.status(), answer.headers());
    // Clients take any success for the file, such as a 204.
    let held = if held == Held::Nothing {
        Held::Whole { length: None }
    } else {
        held
    };
    let total = held
        .total()
        .or_else(|| answer.body().is_end_stream().then_some(0));
    if let Some(Err(mismatch)) = total.map(|length| expected.check_length(length)) {
        return refusal(shared, &mismatch);
    }
    let (key, is_in_git) = (key_of(&[pinned.url.as_str()]), expected.is_in_git());
    if !held.is_everything() {
        if shared.hubs.broken_off.has(&key) {
            return error_response::unreachable(
                "a download of this file has broken off without matching its digest, so it cannot be resumed; delete \
                 the partial file and download it again",
            );
        }
        return answer;
    }
    let content = pinned.content.as_ref().map(ContentName::version);
    let (parts, body) = answer.into_parts();
    let mut checked = VerifiedBody {
        shared: Arc::clone(shared),
        length: expected.length(),
        hasher: expected.hasher(),
        body: Some(body),
        pinned,
    };
    // A client that resumes would keep the beginning of a wrong file, so a small one is checked before its first byte.
    let mut front = Vec::new();
    while checked.length <= MAX_SMALL_FILE_BYTES {
        match checked.next().await {
            Ok(Some(bytes)) => front.push(bytes),
            Ok(None) => break,
            Err(error) => {
                let broken = || error_response::unreachable(&error.to_string());
                return error
                    .downcast_ref()
                    .map_or_else(broken, |it| refusal(shared, it));
            }
        }
    }
    let rest = stream::try_unfold(checked, |mut checked| async move {
        Ok::<_, BodyError>(checked.next().await?.map(|bytes| (bytes, checked)))
    });
    let shared = Arc::clone(shared);
    let rest = rest.inspect_err(move |error| {
        if is_in_git {
            shared.hubs.broken_off.insert(key, ());
        } else if let Some(version) = content.filter(|_| error.is::<Mismatch>()) {
            shared.spoilt.insert(version, ());
        }
    });
    let frames = stream::iter(front).map(Ok).chain(rest).map_ok(Frame::data);
    Response::from_parts(parts, StreamBody::new(frames).boxed_unsync())
}

struct VerifiedBody {
    shared: Arc<ProxyContext>,
    pinned: Fetch,
    length: u64,
    hasher: FileHasher,
    /// `None` once it has been checked.
    body: Option<Body>,
}

impl VerifiedBody {
    /// The next bytes. The last ones come only after the check.
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        let Some(body) = &mut self.body else {
            return Ok(None);
        };
        let frame = body.frame().await.transpose()?;
        let bytes = frame.map(|frame| frame.into_data().unwrap_or_default());
        self.hasher.update(bytes.as_deref().unwrap_or_default());
        if bytes.is_none() || self.hasher.length() >= self.length {
            self.body = None;
            let read = self.pinned.for_source(Extent::Probe, Vec::new());
            let (source, may_ask) = (
                self.shared.node.sources().source(),
                self.pinned.source != SourcePolicy::Never,
            );
            source.verify(&read, &self.hasher, may_ask).await?;
        }
        Ok(bytes)
    }
}
