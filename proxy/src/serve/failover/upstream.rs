//! Reads part of a response directly from the upstream, on the client's behalf.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::backoff::Backoff;
use dfnode_content::upstream::redirect;
use dfnode_http::{Body, Resume, RetryPolicy, copy};
use dfnode_node::source::{Held, held};
use dfnode_tracker::source_retries::NO_BYTE_TIMEOUT;
use http_body_util::BodyExt as _;
use hyper::header::{
    ACCEPT_ENCODING, HeaderName, HeaderValue, IF_MATCH, IF_UNMODIFIED_SINCE, RANGE,
};
use hyper::{Response, StatusCode};
use tokio::time::{sleep, timeout};

use super::RetryRequest;
use super::same_content::Validator;
use crate::s3::is_signed;

/// Six attempts within about six seconds, because a client waits and the node may still recover.
const RETRIES: RetryPolicy = RetryPolicy::new(
    Backoff::new(Duration::from_millis(100), Duration::from_secs(4)),
    6,
)
.lasting(Duration::ZERO, NO_BYTE_TIMEOUT);

/// A direct read from the upstream. It bypasses the node, which may be stalled.
pub(super) struct DirectRead {
    part: Option<UpstreamBody>,
    resume: Resume,
    /// Exclusive end of the client's range.
    end: u64,
    /// The pause before the next request; `None` if none follows.
    pause: Option<Duration>,
    /// Whether the client's token has expired. Only the client can get another, so the pauses just give the node time.
    is_refused: bool,
}

/// An upstream response being read.
struct UpstreamBody {
    body: Body,
    /// The offset of its first byte.
    first: u64,
    /// Whether the upstream sends all that the client wants: it ignores ranges, or the client has signed its own.
    is_whole: bool,
    /// Whether any bytes were forwarded.
    has_delivered: bool,
}

/// The upstream has other content, or does not confirm that it is the same. Retrying is pointless.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ContentChanged;

impl DirectRead {
    /// Reads `range`, or up to `end` if the upstream ignores ranges.
    pub(super) fn new(range: Range<u64>, end: u64) -> Self {
        Self {
            part: None,
            resume: Resume::new(RETRIES, range),
            end,
            pause: Some(Duration::ZERO),
            is_refused: false,
        }
    }

    /// Sends no further request, because the upstream has refused the client's token for this file.
    pub(super) fn note_refusal(&mut self, source: &RetryRequest) {
        // The client's next attempt must see the challenge.
        let shared = &source.shared;
        let key = shared.authorization_of(&source.origin, &source.request);
        shared.registries.authorizations.remove(key);
        self.is_refused = true;
    }

    pub(super) fn is_done(&self) -> bool {
        self.resume.wanted().is_empty()
    }

    pub(super) const fn is_given_up(&self) -> bool {
        self.pause.is_none()
    }

    pub(super) const fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the last attempt failed without delivering bytes.
    pub(super) const fn fails(&self) -> bool {
        self.part.is_none() && self.resume.is_failing()
    }

    /// Whether the upstream honoured the range.
    pub(super) fn sends_range(&self) -> bool {
        self.part.as_ref().is_some_and(|part| !part.is_whole)
    }

    /// Whether the upstream sends the whole resource, so that a retry would start at byte 0.
    pub(super) fn sends_whole(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.is_whole)
    }

    /// Whether any bytes of the current response were forwarded.
    pub(super) fn has_delivered(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.has_delivered)
    }

    /// Reads the next bytes; `None` means call again.
    ///
    /// # Cancel safety
    /// No bytes are lost.
    pub(super) async fn next(
        &mut self,
        source: &RetryRequest,
        silence: Duration,
    ) -> Result<Option<Bytes>, ContentChanged> {
        let Some(part) = &mut self.part else {
            return self.request(source).await.map(|()| None);
        };
        let frame = match timeout(silence, part.body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            end => {
                (self.part, self.pause) = (None, self.resume.retry(matches!(end, Ok(None))));
                return Ok(None);
            }
        };
        let bytes = frame
            .into_data()
            .ok()
            .and_then(|bytes| self.resume.accept(bytes));
        let bytes = bytes.filter(|bytes| !bytes.is_empty());
        part.has_delivered |= bytes.is_some();
        Ok(bytes)
    }

    /// Makes one attempt to get a response with the missing bytes.
    pub(super) async fn request(&mut self, source: &RetryRequest) -> Result<(), ContentChanged> {
        if let Some(pause) = self.pause.filter(|pause| !pause.is_zero()) {
            sleep(pause).await;
        }
        let wanted = self.resume.wanted();
        let answered = if self.is_refused {
            RangeOutcome::Refused
        } else {
            source.request_range(wanted.start, wanted.end).await?
        };
        if matches!(answered, RangeOutcome::Refused) {
            self.note_refusal(source);
        }
        match answered {
            RangeOutcome::Part(part) => {
                self.resume.begin(part.first);
                self.part = Some(part);
            }
            RangeOutcome::Gap => self.pause = self.resume.retry_in_gap(),
            RangeOutcome::Refused | RangeOutcome::Unusable => self.pause = self.resume.retry(false),
        }
        if self.sends_whole() {
            // Without range support, every further request would transfer all earlier bytes again.
            self.resume.want(wanted.start..self.end);
        }
        Ok(())
    }
}

/// The outcome of a request for a range.
enum RangeOutcome {
    Part(UpstreamBody),
    /// The upstream cannot be reached at the moment.
    Gap,
    /// The upstream wants another login.
    Refused,
    Unusable,
}

impl RetryRequest {
    /// Requests `at..end` from the upstream.
    async fn request_range(&self, at: u64, end: u64) -> Result<RangeOutcome, ContentChanged> {
        let mut request = copy(&self.request);
        let mut set = |name: HeaderName, value| {
            if !is_signed(&self.request, &name) {
                request.headers_mut().insert(name, value);
            }
        };
        let Ok(range) = HeaderValue::try_from(format!("bytes={at}-{}", end - 1)) else {
            return Ok(RangeOutcome::Unusable);
        };
        set(RANGE, range);
        set(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        match self.validator.clone() {
            Validator::Digest => {}
            Validator::Etag(etag) => set(IF_MATCH, etag),
            Validator::Date(date) => set(IF_UNMODIFIED_SINCE, date),
            Validator::Unknown => return Err(ContentChanged),
        }
        match redirect::send(&self.shared.client, &self.origin, request).await {
            // The validator came without a redirect, and says nothing about another URL.
            Ok(last) if last.was_redirected() && self.validator != Validator::Digest => {
                Err(ContentChanged)
            }
            Ok(last)
                if !last.was_redirected() && last.answer.status() == StatusCode::UNAUTHORIZED =>
            {
                Ok(RangeOutcome::Refused)
            }
            Ok(last) => {
                let mut part = interpret(last.answer, at, self.length, &self.validator)?;
                if let Some(part) = part.as_mut().filter(|_| is_signed(&self.request, &RANGE)) {
                    part.is_whole = true;
                }
                Ok(part.map_or(RangeOutcome::Unusable, RangeOutcome::Part))
            }
            Err(error) if error.is_gap() => Ok(RangeOutcome::Gap),
            Err(_) => Ok(RangeOutcome::Unusable),
        }
    }
}

/// Validates a response for reading at offset `at` of a resource of `length` bytes.
fn interpret(
    answer: Response<Body>,
    at: u64,
    length: u64,
    validator: &Validator,
) -> Result<Option<UpstreamBody>, ContentChanged> {
    let is_named = *validator == Validator::Digest;
    let first = match held(answer.status(), answer.headers()) {
        Held::Whole { .. } => None,
        Held::Part { first, .. } => Some(first),
        Held::Empty | Held::Unclear | Held::Nothing => {
            let is_other = matches!(
                answer.status(),
                StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE
            );
            return if is_other && !is_named {
                Err(ContentChanged)
            } else {
                Ok(None)
            };
        }
    };
    if !validator.holds(&answer, length) {
        return if is_named {
            Ok(None)
        } else {
            Err(ContentChanged)
        };
    }
    let part = UpstreamBody {
        body: answer.into_body(),
        first: first.unwrap_or(0),
        is_whole: first.is_none(),
        has_delivered: false,
    };
    Ok(Some(part).filter(|part| part.first <= at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfnode_content::upstream::body;

    const DATE: &str = "Wed, 21 Oct 2015 07:28:00 GMT";

    fn answer(status: u16, headers: &[(&'static str, &'static str)]) -> Response<Body> {
        let mut answer = Response::new(body::full("bytes"));
        *answer.status_mut() = StatusCode::from_u16(status).unwrap();
        for (name, value) in headers {
            let value = HeaderValue::from_static(value);
            answer.headers_mut().insert(*name, value);
        }
        answer
    }

    /// Returns how many bytes to skip in a response to a request for offset 10 of 100.
    fn skip(
        validator: &Validator,
        status: u16,
        headers: &[(&'static str, &'static str)],
    ) -> Result<Option<u64>, ContentChanged> {
        let part = interpret(answer(status, headers), 10, 100, validator)?;
        Ok(part.map(|part| 10 - part.first))
    }

    #[test]
    fn file_failover_requires_matching_etag_and_length() {
        let etag = Validator::Etag(HeaderValue::from_static("\"1\""));
        let range = ("content-range", "bytes 10-99/100");
        assert_eq!(skip(&etag, 206, &[range, ("etag", "\"1\"")]), Ok(Some(0)));
        let whole = ("content-length", "100");
        assert_eq!(skip(&etag, 200, &[whole, ("etag", "\"1\"")]), Ok(Some(10)));
        for headers in [
            &[range][..],
            &[range, ("etag", "\"2\"")],
            &[range, ("etag", "W/\"1\"")],
            &[("content-range", "bytes 10-98/99"), ("etag", "\"1\"")],
            &[("content-range", "bytes 10-99/*"), ("etag", "\"1\"")],
            &[range, ("etag", "\"1\""), ("content-encoding", "gzip")],
        ] {
            assert_eq!(
                skip(&etag, 206, headers),
                Err(ContentChanged),
                "{headers:?}"
            );
        }
        assert_eq!(skip(&etag, 412, &[]), Err(ContentChanged));
        assert_eq!(skip(&etag, 503, &[]), Ok(None));
        for (range, skipped) in [("bytes 4-99/100", Some(6)), ("bytes 11-99/100", None)] {
            let elsewhere = ("content-range", range);
            assert_eq!(
                skip(&etag, 206, &[elsewhere, ("etag", "\"1\"")]),
                Ok(skipped)
            );
        }
    }

    #[test]
    fn failover_without_etag_requires_a_matching_date() {
        let date = Validator::Date(HeaderValue::from_static(DATE));
        let range = ("content-range", "bytes 10-99/100");
        let later = ("last-modified", "Wed, 21 Oct 2015 07:28:01 GMT");
        assert_eq!(
            skip(&date, 206, &[range, ("last-modified", DATE)]),
            Ok(Some(0))
        );
        assert_eq!(skip(&date, 206, &[range, later]), Err(ContentChanged));
        assert_eq!(skip(&date, 206, &[range]), Err(ContentChanged));
        assert_eq!(
            skip(&Validator::Unknown, 206, &[range]),
            Err(ContentChanged)
        );
    }

    #[test]
    fn blob_failover_rejects_a_different_length() {
        let blob =
            |headers: &[(&'static str, &'static str)]| skip(&Validator::Digest, 206, headers);
        assert_eq!(blob(&[("content-range", "bytes 10-99/100")]), Ok(Some(0)));
        assert_eq!(blob(&[("content-range", "bytes 10-99/*")]), Ok(Some(0)));
        assert_eq!(blob(&[("content-range", "bytes 10-99/101")]), Ok(None));
        assert_eq!(skip(&Validator::Digest, 200, &[]), Ok(Some(10)));
        assert_eq!(
            skip(&Validator::Digest, 200, &[("content-length", "99")]),
            Ok(None)
        );
        assert_eq!(skip(&Validator::Digest, 412, &[]), Ok(None));
    }
}
