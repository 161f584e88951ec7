//! The first read of a resource, and whole-file reads.

use std::time::Duration;

use dfnode_http::drain;
use dfnode_tracker::{MAX_SMALL_FILE_BYTES, Meta, SourceFailure, SourceHead, Validators};
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName};
use tokio::time::sleep;

use super::range_read::unchanged_headers;
use super::{HttpRead, ParsedResponse, range_header};
use crate::backends::url_parts::has_ticket;
use crate::held::{Held, held, is_transfer_coded};
use crate::is_web;
use crate::parent::Parents;
use crate::parent::protocol::FallbackReason;
use crate::request::PROBE_BYTES;
use crate::request::hints::ReadStrategy;
use crate::response::Response;
use crate::response::body::{BodyRange, BodyTail, ReadError};
use crate::response::failure::{final_, transient};
use crate::response::probe_reuse::OpenResponse;
use crate::response::validators::settles_in;

/// From this length on, a file that has just changed is requested again once its validator is strong. That wastes less
/// than 2 %, and lets several hosts read it and resume it.
const WORTH_SETTLING_BYTES: u64 = 64 * PROBE_BYTES;
/// Overlap compared between two responses that have no strong validator.
const OVERLAP_BYTES: u64 = 64 * 1024;
/// Headers that must match between two such responses.
const COMPARED_HEADERS: [HeaderName; 5] = [
    header::ETAG,
    header::LAST_MODIFIED,
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    header::CONTENT_DISPOSITION,
];

impl HttpRead<'_> {
    /// Performs a task's first read, which fetches the metadata and the first bytes in one response.
    pub(super) async fn probe(&self) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        let parents = self.parents();
        let first = self.context.take_first_response();
        let first = first.filter(|_| hints.strategy(key) < ReadStrategy::Whole);
        if let Some(first) = first
            && let Some(bytes) = self.begin_with(first, parents).await?
        {
            return Ok(bytes);
        }
        match hints.strategy(key) {
            ReadStrategy::Conditional | ReadStrategy::Unconditional => {}
            strategy @ (ReadStrategy::Whole | ReadStrategy::Once) => {
                return self.plain(strategy).await;
            }
        }
        let request = self.context.request;
        if self.request.probe.start > 0
            && let Some(bytes) = Box::pin(self.probe_in_place()).await?
        {
            return Ok(bytes);
        }
        let is_open = self.request.probe == (0..u64::MAX);
        let mut length = self.request.probe_bytes();
        let mut end = match parents {
            Some(_) => 1,
            None if is_open => u64::MAX,
            None => length,
        };
        let asked = range_header(&(0..end));
        let mut answer = match self.context.get_part(&asked).await {
            Ok(answer) => answer,
            // Some servers close the connection on a range request.
            Err(SourceFailure::Transient { .. })
                if hints.record_range_failure(key, !is_web(&request.url)) =>
            {
                return self.plain(ReadStrategy::Whole).await;
            }
            Err(failure) => return Err(failure.into()),
        };
        if let Some(failure) = answer.named_pause() {
            return Err(failure.into());
        }
        let may_repeat = !is_open || !has_ticket(&request.url);
        if let Some(delay) = worth_settling(&answer).filter(|_| may_repeat) {
            drop(answer);
            sleep(delay).await;
            answer = self.context.get(None, &asked).await?;
        }
        let has_more = matches!(answer.held, Held::Part { total, .. } if total > Some(length));
        if has_more && length < PROBE_BYTES && !names_version(&answer.head) {
            // No later read can continue this response, and a file of one piece should not be joined from two.
            length = PROBE_BYTES;
            if parents.is_none() {
                drop(answer);
                end = length;
                answer = self.context.get(None, &range_header(&(0..end))).await?;
            }
        }
        if answer.held.total() == Some(end) && self.may_be_cut(end).await {
            drop(answer);
            return self.plain(ReadStrategy::Whole).await;
        }
        match (parents, answer.held) {
            (Some(parents), Held::Part { first: 0, .. }) => {
                if let Some(bytes) = self.begin_through(parents, answer, length).await? {
                    return Ok(bytes);
                }
                answer = self.context.get(None, &range_header(&(0..length))).await?;
            }
            (Some(parents), Held::Whole { .. }) => parents.count(FallbackReason::UnfitResponse),
            _ => {}
        }
        Box::pin(self.take_probe(answer, end)).await
    }

    /// Delivers the response to a probe for the first `end` bytes, or else falls back to a plain GET.
    async fn take_probe(&self, mut answer: ParsedResponse, end: u64) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        match answer.held {
            Held::Part {
                first: 0,
                last,
                total: Some(total),
            } => self.first_part(answer, last + 1, total).await,
            // Some servers answer a range that covers the file as they do a plain GET.
            Held::Whole {
                length: Some(total),
            } if end == u64::MAX && total > PROBE_BYTES && offers_ranges(&answer.response) => {
                answer.head.ranges = true;
                self.first_part(answer, total, total).await
            }
            Held::Whole { length: None } => {
                let (host, given) = (answer.host.clone(), self.whole(answer).await?);
                if given == end && self.may_be_cut(end).await {
                    hints.fall_back(key, ReadStrategy::Whole);
                    return Err(transient(format!("{host} may have sent only a part")).into());
                }
                Ok(given)
            }
            Held::Whole { .. } | Held::Empty => self.whole(answer).await,
            Held::Nothing if self.context.refuses_token(&answer) => Err(answer.failure().into()),
            Held::Part { .. } | Held::Unclear | Held::Nothing => {
                let failure = answer.failure();
                let is_busy = matches!(failure, SourceFailure::Busy { .. });
                let is_store = self.context.is_stores_passing_error(&answer);
                let may_pass = is_store || answer.held == Held::Nothing && is_busy;
                if is_store && is_busy || may_pass && !hints.record_range_failure(key, is_store) {
                    return Err(failure.into());
                }
                drain(answer.response).await;
                self.plain(ReadStrategy::Whole).await
            }
        }
    }

    /// Performs the probe with a request for just the caller's range. Returns `None` if the response is of no use.
    async fn probe_in_place(&self) -> Result<Option<u64>, ReadError> {
        let range = &self.request.probe;
        let answer = match self.context.get_part(&range_header(range)).await {
            Err(failure @ SourceFailure::Transient { .. }) if !failure.is_gap() => return Ok(None),
            answer => answer?,
        };
        if let Some(failure) = answer.named_pause() {
            return Err(failure.into());
        }
        if let Held::Part {
            first,
            last,
            total: Some(_),
        } = answer.held
            && first == range.start
            && names_version(&answer.head)
        {
            return self
                .begin_at(answer, first, last + 1 - first)
                .await
                .map(Some);
        }
        drain(answer.response).await;
        Ok(None)
    }

    /// Performs the probe with the response to the caller's own request. Returns `None` if that is of no use.
    ///
    /// For a longer file, that response has only the first bytes. They are used if the source sends the rest of the same
    /// version.
    async fn begin_with(
        &self,
        first: ParsedResponse,
        parents: Option<&Parents>,
    ) -> Result<Option<u64>, ReadError> {
        // The caller of such content asks as the probe itself would.
        if self.context.request.content.is_some() && parents.is_none() {
            let end = self.request.probe.end;
            return Box::pin(self.take_probe(first, end)).await.map(Some);
        }
        if first.held.total() == Some(MAX_SMALL_FILE_BYTES)
            && self.may_be_cut(MAX_SMALL_FILE_BYTES).await
        {
            return Ok(None);
        }
        let (have, total) = match first.held {
            Held::Whole {
                length: Some(..=MAX_SMALL_FILE_BYTES),
            } => return self.whole(first).await.map(Some),
            Held::Part {
                first: 0,
                last,
                total: Some(total),
            } => (last + 1, total),
            Held::Whole { .. }
            | Held::Part { .. }
            | Held::Empty
            | Held::Unclear
            | Held::Nothing => {
                return Ok(None);
            }
        };
        let end = total.min(PROBE_BYTES);
        if have == total {
            return self.begin(first, have).await.map(Some);
        }
        if have >= end || !first.head.validators.are_strong() {
            return Ok(None);
        }
        if let Some(parents) = parents {
            return self.begin_through(parents, first, end).await;
        }
        let mut asked = range_header(&(have..end));
        asked.extend(unchanged_headers(&first.head.validators));
        let Ok(rest) = self.context.get(None, &asked).await else {
            return Ok(None);
        };
        let wanted = Held::Part {
            first: have,
            last: end - 1,
            total: Some(total),
        };
        let is_same = rest.sent == first.sent && rest.head.digest == first.head.digest;
        if rest.held != wanted || rest.redirect.is_some() || !is_same {
            drain(rest.response).await;
            return Ok(None);
        }
        let given = self.begin(first, have).await?;
        let window = BodyRange {
            can_resume: true,
            ..BodyRange::all(Some(end - have))
        };
        let more = self.sink.pump(rest.response, window, &rest.host).await?;
        Ok(Some(given + more))
    }

    /// Handles a response with the first `have` bytes of the resource.
    async fn first_part(
        &self,
        mut answer: ParsedResponse,
        have: u64,
        total: u64,
    ) -> Result<u64, ReadError> {
        if have < total && !names_version(&answer.head) {
            return self.read_overlapping(answer, have, total).await;
        }
        if have < PROBE_BYTES || total == PROBE_BYTES {
            return self.begin(answer, have).await;
        }
        let (head, host) = ((answer.head.clone(), answer.varies), answer.host.clone());
        let Some(open) = OpenResponse::new(head, host, answer.response.body_mut(), have) else {
            if have == PROBE_BYTES {
                return self.begin(answer, have).await;
            }
            answer.head.ranges = false;
            return self.whole(answer).await;
        };
        if let Some((body, _)) = open.borrow(&(0..PROBE_BYTES)).await {
            *answer.response.body_mut() = body;
        }
        let (hints, key) = self.hints();
        hints.keep_open(key.of_download(&self.request.download), open);
        self.begin(answer, PROBE_BYTES).await
    }

    /// Delivers the first `have` bytes of a version that is either resumable or no longer than that.
    pub(super) async fn begin(&self, answer: ParsedResponse, have: u64) -> Result<u64, ReadError> {
        self.begin_at(answer, 0, have).await
    }

    async fn begin_at(
        &self,
        answer: ParsedResponse,
        offset: u64,
        have: u64,
    ) -> Result<u64, ReadError> {
        self.note_given(&answer);
        self.emit_head(answer.head, answer.varies, offset).await?;
        let window = BodyRange {
            can_resume: true,
            ..BodyRange::all(Some(have))
        };
        self.sink.pump(answer.response, window, &answer.host).await
    }

    /// Delivers a response that contains the whole resource.
    async fn whole(&self, answer: ParsedResponse) -> Result<u64, ReadError> {
        let length = answer.head.length;
        self.note_given(&answer);
        self.emit_head(answer.head, answer.varies, 0).await?;
        let window = BodyRange::all(length);
        let given = self
            .sink
            .pump(answer.response, window, &answer.host)
            .await?;
        self.context.check_length(given)?;
        Ok(given)
    }

    fn note_given(&self, answer: &ParsedResponse) {
        let (hints, key) = self.hints();
        if let Some(meta) = Meta::of(&answer.head, [0; 32]).filter(|meta| !meta.single) {
            hints.record_version(key, meta.version, answer.redirect.clone());
        }
    }

    /// Reads the resource with a plain GET (no condition, no range), which every server supports.
    pub(super) async fn plain(&self, strategy: ReadStrategy) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        let read = self.plainly(strategy).await;
        let has_failed = match &read {
            Ok(_) | Err(ReadError::Cancelled) => false,
            Err(ReadError::Failed(failure)) => !matches!(failure, SourceFailure::Transient { .. }),
        };
        hints.note_plain(key, has_failed);
        read
    }

    async fn plainly(&self, strategy: ReadStrategy) -> Result<u64, ReadError> {
        let mut answer = self.context.get(None, &HeaderMap::new()).await?;
        let host = &answer.host;
        let length = match answer.held {
            Held::Nothing => return Err(answer.failure().into()),
            Held::Whole { length } => length,
            Held::Empty => Some(0),
            Held::Part {
                first: 0,
                last,
                total,
            } if total.is_none_or(|total| total == last + 1) => {
                if total.is_none() && self.has_more(last + 1).await? {
                    let what = format!(
                        "{host} sends a part of the file and does not say how long all of it is"
                    );
                    return Err(final_(what).into());
                }
                Some(last + 1)
            }
            // The server caps its response size, but the rest can be requested.
            Held::Part { first: 0, last, .. } if names_version(&answer.head) => {
                return self.begin(answer, last + 1).await;
            }
            Held::Unclear if is_transfer_coded(answer.response.headers()) => {
                let what = format!(
                    "{host} sends a Transfer-Encoding that dfnode has not asked for and cannot decode"
                );
                return Err(final_(what).into());
            }
            // Some servers send status 206 for every response.
            Held::Unclear if is_bare_206(&answer.response) => {
                let as_whole = held(StatusCode::OK, answer.response.headers());
                as_whole.total()
            }
            Held::Part { .. } | Held::Unclear => {
                let what =
                    format!("{host} contradicts itself about which bytes of the file it sends");
                return Err(final_(what).into());
            }
        };
        let (hints, key) = self.hints();
        hints.fall_back(key, strategy);
        (answer.head.length, answer.head.ranges) = (length, false);
        if strategy == ReadStrategy::Once && self.context.request.content.is_none() {
            answer.head.validators = Validators::default();
            answer.head.checksum = answer.head.digest.take().or(answer.head.checksum);
        }
        self.whole(answer).await
    }

    /// Whether the resource has bytes from `end` on.
    async fn has_more(&self, end: u64) -> Result<bool, SourceFailure> {
        let answer = self
            .context
            .get(None, &range_header(&(end..end + 1)))
            .await?;
        Ok(answer.response.status() != StatusCode::RANGE_NOT_SATISFIABLE)
    }

    /// Whether a response that has exactly the `end` requested bytes, and claims to be everything, may be only a part.
    ///
    /// Some web servers cut the body to the range and do not say so. A digest that names the content would show that.
    async fn may_be_cut(&self, end: u64) -> bool {
        let request = self.context.request;
        if request.content.is_some() || !is_web(&request.url) {
            return false;
        }
        let asked = range_header(&(end..end + 1));
        let Ok(beyond) = self.context.get(None, &asked).await else {
            return true;
        };
        beyond.is_passing_error()
            || beyond.held != Held::Nothing && beyond.held.total() != Some(end)
    }

    /// Reads a whole resource that has no strong validator. `first` contains `have` of its `total` bytes.
    ///
    /// Nothing proves that two responses have the same version, so this counts as a single read by one node. To limit
    /// the risk, the rest is requested before the first body is read, its headers must match, and the overlapping bytes
    /// must be equal. Otherwise this and later reads fall back to a single response.
    async fn read_overlapping(
        &self,
        first: ParsedResponse,
        have: u64,
        total: u64,
    ) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        let from = have.saturating_sub(OVERLAP_BYTES);
        let asked = range_header(&(from..total));
        let rest = self.context.get(first.redirect.as_ref(), &asked).await?;
        let wanted = Held::Part {
            first: from,
            last: total - 1,
            total: Some(total),
        };
        let (one, two) = (first.response.headers(), rest.response.headers());
        if rest.held != wanted
            || rest.head.authority != first.head.authority
            || !headers_match(one, two)
        {
            drop((first, rest));
            return self.plain(ReadStrategy::Once).await;
        }
        let head = SourceHead {
            ranges: false,
            ..first.head
        };
        self.emit_head(head, first.varies, 0).await?;
        let mut seam = BodyTail::of(usize::try_from(have - from).unwrap_or(usize::MAX));
        let window = BodyRange::all(Some(have));
        let given = self
            .sink
            .pump_between(first.response, window, &first.host, None, &mut seam)
            .await?;
        let window = BodyRange {
            skip: have - from,
            ..BodyRange::all(Some(total - from))
        };
        let more = self
            .sink
            .pump_between(
                rest.response,
                window,
                &rest.host,
                Some(&seam),
                &mut BodyTail::of(0),
            )
            .await;
        if matches!(more, Err(ReadError::Failed(_))) {
            // The content changed, or the server timed out while the first body was being read.
            hints.fall_back(key, ReadStrategy::Once);
        }
        Ok(given + more?)
    }
}

/// How long to wait for a strong validator, if a single response would serve this file badly: it is large, or callers
/// that come a moment later could not share it.
fn worth_settling(answer: &ParsedResponse) -> Option<Duration> {
    let head = &answer.head;
    let delay =
        settles_in(answer.response.headers()).filter(|_| head.ranges && !names_version(head))?;
    let expires_soon = head
        .freshness
        .lifetime
        .is_some_and(|lifetime| lifetime < delay);
    let length = head.length?;
    (length >= WORTH_SETTLING_BYTES || expires_soon && length > PROBE_BYTES).then_some(delay)
}

fn offers_ranges(response: &Response) -> bool {
    let units = response.headers().get(header::ACCEPT_RANGES);
    units.is_some_and(|it| it == "bytes")
}

/// Whether only the status marks a response as partial.
fn is_bare_206(response: &Response) -> bool {
    let headers = response.headers();
    let kind = headers.get(header::CONTENT_TYPE);
    let is_in_parts = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/byteranges"));
    response.status() == StatusCode::PARTIAL_CONTENT
        && !headers.contains_key(header::CONTENT_RANGE)
        && !is_in_parts
}

/// Whether the headers of two responses describe the same content.
fn headers_match(one: &HeaderMap, two: &HeaderMap) -> bool {
    COMPARED_HEADERS
        .iter()
        .all(|word| one.get_all(word).iter().eq(two.get_all(word).iter()))
}

/// Whether the head identifies a version, so that ranges can be combined safely.
fn names_version(head: &SourceHead) -> bool {
    head.digest.is_some() || head.validators.are_strong()
}
