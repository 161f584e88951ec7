//! A range of a version that is known, from whichever server behind the URL still has it.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use dfnode_http::drain;
use dfnode_tracker::{Meta, SourceFailure, Validators};
use hyper::header::{self, HeaderMap};
use tokio::time::timeout;
use tracing::debug;

use super::{HttpRead, ParsedResponse, headers, range_header};
use crate::held::Held;
use crate::parts::RequestKind;
use crate::redact::host_of;
use crate::request::hints::ReadStrategy;
use crate::request::send::RequestTarget;
use crate::response::Response;
use crate::response::body::{BodyRange, ReadError};
use crate::response::failure::final_;
use crate::response::version_match::{Mismatches, VersionMatch};

/// Number of responses with another version after which to give up. Several servers may share one name.
const MAX_MISMATCHES: usize = 5;
/// How many of those attempts are conditional. A failed condition transfers no body.
const MAX_FAILED_CONDITIONS: usize = 3;
/// The read that follows a probe waits for so many response times, and at most the time below, to take over its
/// connection. A new one would spend more round trips than that in TCP's slow start.
const WARM_LATENCIES: u32 = 4;
const MAX_WARM_WAIT: Duration = Duration::from_millis(500);

/// A response with bytes of a known version.
pub(super) struct RangeResponse {
    pub(super) answer: ParsedResponse,
    window: BodyRange,
    /// The remembered redirect target that gave it, if any.
    redirect: Option<RequestTarget>,
}

impl HttpRead<'_> {
    /// Reads a range of a known version.
    pub(super) async fn part(&self, meta: &Meta, range: Range<u64>) -> Result<u64, ReadError> {
        let (start, (hints, key)) = (range.start, self.hints());
        let open = hints.open_response(key.of_download(&self.request.download), meta.version);
        if !self.request.role.is_optional()
            && let Some(open) = &open
            && let Some((body, length)) = open.borrow(&range).await
        {
            self.emit_head(open.head.clone(), open.varies, start)
                .await?;
            let window = BodyRange {
                can_resume: true,
                ..BodyRange::all(Some(length))
            };
            return self
                .sink
                .pump(Response::new(body), window, &open.host)
                .await;
        }
        let is_needed = !self.request.role.is_optional();
        if let Some(open) = open.as_ref().filter(|_| is_needed) {
            if open.ends_at(start) {
                let latency = self.context.gate.latency();
                let _ = timeout((latency * WARM_LATENCIES).min(MAX_WARM_WAIT), open.closed()).await;
            } else if self.context.gate.is_full() {
                open.close();
            }
        }
        let found = self.find_part(meta, range).await?;
        // The URL works more than once. A further part may yet be dropped in favour of that response.
        if let Some(open) = open.filter(|it| is_needed && !it.ends_at(start)) {
            open.close();
        }
        self.give(meta, start, found).await
    }

    /// Asks until a response has the beginning of that range.
    pub(super) async fn find_part(
        &self,
        meta: &Meta,
        range: Range<u64>,
    ) -> Result<RangeResponse, ReadError> {
        if self.request.role.is_optional() {
            return Ok(Box::pin(self.find_extra_part(meta, range)).await?);
        }
        let (hints, key) = self.hints();
        let mut redirect = hints.redirect(key, meta.version);
        let mut others = Mismatches::default();
        let mut by_range = meta.ranges && hints.strategy(key) < ReadStrategy::Whole;
        let mut has_condition = hints.strategy(key) != ReadStrategy::Unconditional;
        let mut count = 0;
        while count < MAX_MISMATCHES {
            let is_conditional = has_condition && count < MAX_FAILED_CONDITIONS;
            let mut asked = HeaderMap::new();
            if is_conditional {
                asked.extend(unchanged_headers(&meta.validators));
            }
            if by_range {
                asked.extend(range_header(&range));
            }
            let asked = self.ask_for_part(redirect.as_ref(), &asked).await;
            if let Some(redirect) = redirect.take() {
                match asked {
                    Ok(answer) => {
                        if let VersionMatch::Good(window) = answer.fit(meta, &range, is_conditional)
                        {
                            return Ok(RangeResponse {
                                answer,
                                window,
                                redirect: Some(redirect),
                            });
                        }
                        drain(answer.response).await;
                    }
                    Err(failure @ SourceFailure::Busy { .. }) => return Err(failure.into()),
                    Err(failure) => {
                        debug!(%failure, "the cached redirect target failed; retrying the original URL");
                    }
                }
                // Signed URLs expire and mirrors disappear. Get a new redirect from the source.
                hints.forget_redirect(key);
                continue;
            }
            let answer = asked?;
            match answer.fit(meta, &range, is_conditional) {
                VersionMatch::Good(window) => {
                    if !is_conditional && by_range {
                        hints.fall_back(key, ReadStrategy::Unconditional);
                    }
                    return Ok(RangeResponse {
                        answer,
                        window,
                        redirect: None,
                    });
                }
                VersionMatch::Other => {
                    count += 1;
                    if answer.response.status().is_success() {
                        others.add(answer.as_sent());
                    }
                }
                VersionMatch::Useless if self.context.refuses_token(&answer) => {
                    return Err(answer.failure().into());
                }
                VersionMatch::Useless if is_conditional || by_range => {
                    let failure = answer.failure();
                    let is_busy = matches!(failure, SourceFailure::Busy { .. });
                    let is_worth_repeating = if self.context.is_stores_passing_error(&answer) {
                        is_busy || !is_conditional
                    } else {
                        answer.held == Held::Nothing
                            && is_busy
                            && !hints.record_range_failure(key, false)
                    };
                    if is_worth_repeating {
                        return Err(failure.into());
                    }
                    // The server may be rejecting the condition or the range. Drop one of them.
                    if is_conditional && (answer.held == Held::Nothing || !by_range) {
                        has_condition = false;
                    } else {
                        by_range = false;
                    }
                    drain(answer.response).await;
                }
                VersionMatch::Useless if answer.held == Held::Nothing => {
                    return Err(answer.failure().into());
                }
                VersionMatch::Useless => return Err(self.contradicted(meta).into()),
            }
        }
        if others.contradict(meta) {
            return Err(self.contradicted(meta).into());
        }
        Err(SourceFailure::Changed.into())
    }

    /// Asks once. A server that refuses a further connection says nothing about its ranges and conditions.
    async fn find_extra_part(
        &self,
        meta: &Meta,
        range: Range<u64>,
    ) -> Result<RangeResponse, SourceFailure> {
        let (hints, key) = self.hints();
        if self.request.role == RequestKind::Extra && !hints.has_seen(key, meta.version) {
            // One request renews the hint for all parts.
            return Err(final_("the redirect target is no longer known"));
        }
        let redirect = hints.redirect(key, meta.version);
        let redirect = redirect.filter(|_| self.request.role == RequestKind::Extra);
        let is_conditional = hints.strategy(key) != ReadStrategy::Unconditional;
        let mut asked = range_header(&range);
        if is_conditional {
            asked.extend(unchanged_headers(&meta.validators));
        }
        let answer = self.ask_for_part(redirect.as_ref(), &asked).await?;
        match answer.fit(meta, &range, is_conditional) {
            VersionMatch::Good(window) if window.can_resume => Ok(RangeResponse {
                answer,
                window,
                redirect,
            }),
            VersionMatch::Good(_) | VersionMatch::Other | VersionMatch::Useless => {
                Err(answer.failure())
            }
        }
    }

    /// All reads of the file pass here, so none asks within a pause that the source has named to another.
    async fn ask_for_part(
        &self,
        redirect: Option<&RequestTarget>,
        asked: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        let (hints, key) = self.hints();
        hints.check_pause(key)?;
        let answer = match redirect {
            Some(_) => self.context.get(redirect, asked).await?,
            None => self.context.get_part(asked).await?,
        };
        let Some(failure) = answer.named_pause() else {
            return Ok(answer);
        };
        // The refusal of a further connection only narrows its read.
        if !self.request.role.is_optional() {
            hints.pause(key, &failure);
        }
        drain(answer.response).await;
        Err(failure)
    }

    /// Delivers bytes of a known version, starting at `offset`.
    pub(super) async fn give(
        &self,
        meta: &Meta,
        offset: u64,
        found: RangeResponse,
    ) -> Result<u64, ReadError> {
        let RangeResponse {
            answer,
            window,
            redirect,
        } = found;
        let (hints, key) = self.hints();
        hints.record_version(key, meta.version, answer.redirect.or(redirect));
        self.emit_head(answer.head, answer.varies, offset).await?;
        let mut pumping = pin!(self.sink.pump(answer.response, window, &answer.host));
        let server = self.context.gate.server();
        let patience = server.range_patience();
        if let Ok(end) = timeout(patience, &mut pumping).await {
            return end;
        }
        // Until the receiver has taken the head, the body is not read.
        let is_awaited = self.sink.events.capacity() > 0 && self.sink.has_no_bytes();
        if is_awaited && offset > 0 {
            server.note_late_range(patience);
        }
        pumping.await
    }

    /// Handles a source that serves several versions at once: later reads use a single response.
    fn contradicted(&self, meta: &Meta) -> SourceFailure {
        let (hints, key) = self.hints();
        hints.fall_back(key, ReadStrategy::Once);
        if hints.has_seen(key, meta.version) {
            return SourceFailure::Changed;
        }
        // The version stays valid, because the hosts that received it may be able to continue.
        final_(format!(
            "{} gives this host another copy of the file than it gives others",
            host_of(&self.context.request.url)
        ))
    }
}

/// Builds the precondition that the version is unchanged.
pub(super) fn unchanged_headers(validators: &Validators) -> HeaderMap {
    match &validators.etag {
        Some(etag) => headers([(header::IF_MATCH, Some(etag.clone()))]),
        None => headers([(
            header::IF_UNMODIFIED_SINCE,
            validators.last_modified.clone(),
        )]),
    }
}
