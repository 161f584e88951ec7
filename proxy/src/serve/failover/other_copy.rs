//! Finishes a whole file from another server's copy of it.
//!
//! The servers behind one name may each have their own `ETag` for a file, so that the node loses the version with which
//! a response began. The proxy then reads the file once more, in a single response as its client would. If that has the
//! same date and length, and begins with the bytes already sent, the client gets exactly that response's body.

use bytes::Bytes;
use dfnode_content::upstream::redirect;
use dfnode_http::{Body, BodyError, copy};
use dfnode_tracker::source_retries::NO_BYTE_TIMEOUT;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::header::{ACCEPT_ENCODING, HeaderValue, RANGE};
use tokio::time::timeout;
use tracing::{info, warn};

use super::{FailoverBody, RetryRequest, Validator};

const HAS_CHANGED: &str = "the upstream has another version by now";

/// One response of the upstream with the whole file.
pub(super) struct ReplacementResponse {
    date: HeaderValue,
    sent: SentPrefixCheck,
    body: Option<Body>,
}

impl FailoverBody {
    /// Gives up the node for a twin. Returns `false` unless all that the client has can be compared with one.
    pub(super) fn turn_to_twin(&mut self) -> bool {
        let (Some(whole), Some(date), Some((length, hash))) =
            (&mut self.whole, &self.source.date, self.delivered)
        else {
            return false;
        };
        if length != self.at {
            return false;
        }
        info!(host = %self.source.origin.authority, at = self.at, "the version is lost; reading the file again from the upstream");
        self.source.shared.stats.fallbacks.add(1);
        if let Some(mut node) = self.node.take() {
            whole.leave(&node);
            node.set_lingers(false);
        }
        self.trial = None;
        self.twin = Some(Box::new(ReplacementResponse {
            date: date.clone(),
            sent: SentPrefixCheck::new(length, hash),
            body: None,
        }));
        true
    }

    /// Reads the next bytes that the client lacks; `None` means call again.
    pub(super) async fn next_of_twin(&mut self) -> Result<Option<Bytes>, BodyError> {
        let Some(twin) = &mut self.twin else {
            return Ok(None);
        };
        let read = twin.next(&self.source).await;
        let bytes = read.inspect_err(|error| {
            warn!(host = %self.source.origin.authority, at = self.at, %error, "aborting a response: cannot read the file again");
        })?;
        self.count_direct(bytes.len() as u64);
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}

impl ReplacementResponse {
    async fn next(&mut self, source: &RetryRequest) -> Result<Bytes, BodyError> {
        let Some(body) = &mut self.body else {
            self.body = Some(Box::pin(request(source, self.date.clone())).await?);
            return Ok(Bytes::new());
        };
        let frame = timeout(NO_BYTE_TIMEOUT, body.frame()).await?;
        let frame = frame.ok_or("the upstream's response ended early")??;
        let bytes = frame.into_data().unwrap_or_default();
        let all = bytes.len();
        let rest = self.sent.strip(bytes)?;
        let hooks = source.shared.node.hooks();
        hooks.count_from_source((all - rest.len()) as u64);
        Ok(rest)
    }
}

async fn request(source: &RetryRequest, date: HeaderValue) -> Result<Body, BodyError> {
    let mut request = copy(&source.request);
    let headers = request.headers_mut();
    headers.remove(RANGE);
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let last = redirect::send(&source.shared.client, &source.origin, request).await?;
    if last.answer.status() != StatusCode::OK {
        return Err(format!("the upstream answers {}", last.answer.status()).into());
    }
    if last.was_redirected() || !Validator::Date(date).holds(&last.answer, source.length) {
        return Err(HAS_CHANGED.into());
    }
    Ok(last.answer.into_body())
}

/// Compares the beginning of a body with the bytes that the client has.
struct SentPrefixCheck {
    length: u64,
    hash: blake3::Hash,
    repeated: blake3::Hasher,
}

impl SentPrefixCheck {
    fn new(length: u64, hash: blake3::Hash) -> Self {
        Self {
            length,
            hash,
            repeated: blake3::Hasher::new(),
        }
    }

    /// Takes the body's next bytes, and returns those that lie behind a matching beginning.
    fn strip(&mut self, mut bytes: Bytes) -> Result<Bytes, &'static str> {
        let left = usize::try_from(self.length - self.repeated.count()).unwrap_or(usize::MAX);
        self.repeated.update(&bytes.split_to(left.min(bytes.len())));
        if self.repeated.count() == self.length && self.repeated.finalize() != self.hash {
            return Err(HAS_CHANGED);
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_body_with_the_same_beginning_goes_on() {
        let rest = |chunks: [&'static str; 3]| {
            let mut sent = SentPrefixCheck::new(4, blake3::hash(b"abcd"));
            chunks.map(|chunk| sent.strip(chunk.into()).ok())
        };
        let some = |text: &'static str| Some(Bytes::from(text));
        assert_eq!(rest(["ab", "cde", "f"]), [some(""), some("e"), some("f")]);
        assert_eq!(rest(["xb", "cde", "f"]), [some(""), None, None]);
    }
}
