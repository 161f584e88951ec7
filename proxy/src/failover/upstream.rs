//! Reads part of a response directly from the upstream, on the client's behalf.

use std::time::Duration;

use bytes::Bytes;
use dfnode_node::source::{Held, held};
use http_body_util::BodyExt as _;
use hyper::header::{ACCEPT_ENCODING, HeaderValue, IF_MATCH, IF_UNMODIFIED_SINCE, RANGE};
use hyper::{Response, StatusCode};
use tokio::time::{sleep, timeout};

use super::Source;
use super::validator::Validator;
use crate::body::Body;
use crate::redirect;
use crate::upstream::copy;

/// Maximum number of consecutive attempts that deliver nothing.
const MAX_TRIES: u32 = 6;
/// Backoff base. The first retry waits twice this long, and each later one doubles the wait.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// A direct read from the upstream.
pub(super) struct Upstream {
    part: Option<Part>,
    /// Exclusive end of the range to read.
    until: u64,
    /// Exclusive end of the client's range.
    end: u64,
    tries: u32,
}

/// An upstream response being read.
struct Part {
    body: Body,
    /// Number of leading bytes to discard.
    skip: u64,
    /// Whether the upstream ignored the range and sends the whole resource.
    is_whole: bool,
    /// Whether any bytes were forwarded.
    has_delivered: bool,
}

/// The upstream has other content, or does not confirm that it is the same. Retrying is pointless.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HasChanged;

impl Upstream {
    /// Reads up to `until`, or up to `end` if the upstream ignores ranges.
    pub(super) const fn new(until: u64, end: u64) -> Self {
        Self {
            part: None,
            until,
            end,
            tries: 0,
        }
    }

    pub(super) const fn until(&self) -> u64 {
        self.until
    }

    pub(super) const fn is_given_up(&self) -> bool {
        self.part.is_none() && self.tries >= MAX_TRIES
    }

    /// Whether the last attempt failed without delivering bytes.
    pub(super) const fn fails(&self) -> bool {
        self.part.is_none() && self.tries > 0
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

    /// Reads the next bytes at offset `at`; `None` means call again.
    ///
    /// # Cancel safety
    /// Dropping the future uses up an attempt but loses no bytes.
    pub(super) async fn next(
        &mut self,
        source: &Source,
        at: u64,
        silence: Duration,
    ) -> Result<Option<Bytes>, HasChanged> {
        let Some(part) = &mut self.part else {
            self.ask(source, at).await?;
            return Ok(None);
        };
        let Ok(Some(Ok(frame))) = timeout(silence, part.body.frame()).await else {
            self.part = None;
            return Ok(None);
        };
        let Ok(mut bytes) = frame.into_data() else {
            return Ok(None);
        };
        let skipped = usize::try_from(part.skip)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        drop(bytes.split_to(skipped));
        part.skip -= skipped as u64;
        bytes.truncate(usize::try_from(self.until - at).unwrap_or(usize::MAX));
        if bytes.is_empty() {
            return Ok(None);
        }
        part.has_delivered = true;
        self.tries = 0;
        source.shared.stats.fallback_bytes.add(bytes.len() as u64);
        Ok(Some(bytes))
    }

    pub(super) async fn ask(&mut self, source: &Source, at: u64) -> Result<(), HasChanged> {
        if self.tries > 0 {
            sleep(FIRST_PAUSE * (1 << self.tries)).await;
        }
        self.tries += 1;
        self.part = source.ask(at, self.until).await?;
        if self.sends_whole() {
            // Without range support, every further request would transfer all earlier bytes again.
            self.until = self.end;
        }
        Ok(())
    }
}

impl Source {
    /// Requests `at..end` from the upstream. Returns `None` if there is no usable response.
    async fn ask(&self, at: u64, end: u64) -> Result<Option<Part>, HasChanged> {
        let mut request = copy(&self.request);
        let headers = request.headers_mut();
        let Ok(range) = HeaderValue::try_from(format!("bytes={at}-{}", end - 1)) else {
            return Ok(None);
        };
        headers.insert(RANGE, range);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        match self.validator.clone() {
            Validator::Digest => None,
            Validator::Etag(etag) => headers.insert(IF_MATCH, etag),
            Validator::Date(date) => headers.insert(IF_UNMODIFIED_SINCE, date),
            Validator::Unknown => return Err(HasChanged),
        };
        match redirect::send(&self.shared, &self.origin, request).await {
            // The validator came without a redirect, and says nothing about another URL.
            Ok(last) if last.was_redirected && self.validator != Validator::Digest => {
                Err(HasChanged)
            }
            Ok(last) => interpret(last.answer, at, self.length, &self.validator),
            Err(_) => Ok(None),
        }
    }
}

/// Validates a response for reading at offset `at` of a resource of `length` bytes.
fn interpret(
    answer: Response<Body>,
    at: u64,
    length: u64,
    validator: &Validator,
) -> Result<Option<Part>, HasChanged> {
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
                Err(HasChanged)
            } else {
                Ok(None)
            };
        }
    };
    if !validator.holds(&answer, length) {
        return if is_named { Ok(None) } else { Err(HasChanged) };
    }
    let skip = at.checked_sub(first.unwrap_or(0));
    Ok(skip.map(|skip| Part {
        is_whole: first.is_none(),
        body: answer.into_body(),
        skip,
        has_delivered: false,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body;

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
    ) -> Result<Option<u64>, HasChanged> {
        let part = interpret(answer(status, headers), 10, 100, validator)?;
        Ok(part.map(|part| part.skip))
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
            assert_eq!(skip(&etag, 206, headers), Err(HasChanged), "{headers:?}");
        }
        assert_eq!(skip(&etag, 412, &[]), Err(HasChanged));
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
        assert_eq!(skip(&date, 206, &[range, later]), Err(HasChanged));
        assert_eq!(skip(&date, 206, &[range]), Err(HasChanged));
        assert_eq!(skip(&Validator::Unknown, 206, &[range]), Err(HasChanged));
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
