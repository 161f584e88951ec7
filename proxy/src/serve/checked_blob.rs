//! Compares a whole blob with its digest where the node cannot: if it is relayed, or named by sha512.
//!
//! The proxy cannot check a relayed file if the response is compressed, or if the client follows a redirect to it. Nor
//! can it if the request names another target, logs in its connection, or sends a hub a condition such as `If-Range`.

use dfnode_http::{Body, BodyError};
use dfnode_node::source::held;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Response;
use hyper::header::CONTENT_ENCODING;
use ring::digest::{Context, SHA256, SHA512};
use tracing::warn;

use crate::error_response;

const MISMATCH: &str = "the blob does not match its digest";

/// Passes on a response. If it holds the whole blob and that does not match `digest`, the body fails before its end.
pub(crate) fn response(
    answer: Response<Body>,
    digest: &str,
    on_mismatch: impl Fn() + Send + 'static,
) -> Response<Body> {
    let held = held(answer.status(), answer.headers());
    let encoding = answer.headers().get(CONTENT_ENCODING);
    let is_encoded = encoding.is_some_and(|it| it != "identity");
    if !answer.status().is_success() || !held.is_everything() || is_encoded {
        return answer;
    }
    let check = Check {
        hash: Context::new(if digest.starts_with("sha512:") {
            &SHA512
        } else {
            &SHA256
        }),
        digest: digest.to_owned(),
        missing: held.total().unwrap_or(u64::MAX),
        on_mismatch: Box::new(on_mismatch),
    };
    // Nobody reads an empty body.
    if check.missing == 0 && check.compare().is_err() {
        return error_response::unreachable(MISMATCH);
    }
    answer.map(|body| {
        let frames = stream::try_unfold((body, check), |(mut body, mut check)| async move {
            let frame = body.frame().await.transpose()?;
            match frame.as_ref().and_then(|frame| frame.data_ref()) {
                Some(bytes) => check.add(bytes)?,
                None => check.compare()?,
            }
            Ok::<_, BodyError>(frame.map(|frame| (frame, (body, check))))
        });
        StreamBody::new(frames).boxed_unsync()
    })
}

struct Check {
    hash: Context,
    digest: String,
    missing: u64,
    on_mismatch: Box<dyn Fn() + Send>,
}

impl Check {
    fn add(&mut self, bytes: &[u8]) -> Result<(), BodyError> {
        self.hash.update(bytes);
        self.missing = self.missing.saturating_sub(bytes.len() as u64);
        if self.missing > 0 {
            return Ok(());
        }
        self.compare()
    }

    fn compare(&self) -> Result<(), BodyError> {
        if self
            .digest
            .ends_with(&hex::encode(self.hash.clone().finish()))
        {
            return Ok(());
        }
        warn!(digest = self.digest, "aborting a response: {MISMATCH}");
        (self.on_mismatch)();
        Err(MISMATCH.into())
    }
}
