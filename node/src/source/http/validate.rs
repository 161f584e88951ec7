//! Revalidates a version with the source.

use dfnode_tracker::{Meta, SourceFailure, Validators};
use hyper::StatusCode;
use hyper::header::{self, HeaderMap};

use super::{ParsedResponse, Read, conditions, range_header};
use crate::source::body::ReadError;
use crate::source::failure::transient;
use crate::source::head::freshness;
use crate::source::headers::is_credentialed;
use crate::source::held::Held;
use crate::source::hints::Strategy;
use crate::source::send::drain;
use crate::source::version_match::is_proven_same;
use crate::source::{Confirmed, SourceEvent, SourceRequest};

impl Read<'_> {
    /// Checks whether a version is still current, requesting one byte if the source supports ranges.
    pub(super) async fn validate(&self, meta: &Meta) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        // Given only a date, a source may send 304 for content that it would not serve to this caller.
        let known = &meta.validators;
        let SourceRequest { url, headers, .. } = self.context.request;
        let is_by_date_alone =
            is_credentialed(url, headers) && known.etag.is_none() && known.last_modified.is_some();
        let conditions = if is_by_date_alone {
            HeaderMap::new()
        } else {
            changed_headers(known)
        };
        let mut answer = None;
        if hints.strategy(key) < Strategy::Whole {
            let mut asked = conditions.clone();
            asked.extend(range_header(&(0..1)));
            answer = Some(self.context.get(None, &asked).await?);
        }
        let is_told = |answer: &ParsedResponse| {
            let is_unchanged = answer.response.status() == StatusCode::NOT_MODIFIED;
            is_unchanged || !matches!(answer.held, Held::Nothing | Held::Unclear)
        };
        let answer = match answer {
            Some(answer) if is_told(&answer) => answer,
            Some(answer) if matches!(answer.failure(), SourceFailure::Busy { .. }) => {
                return Err(answer.failure().into());
            }
            // The source may be rejecting the range.
            Some(_) | None => self.context.get(None, &conditions).await?,
        };
        let confirmed = Confirmed {
            freshness: freshness(answer.response.headers()),
            is_chosen: answer.is_chosen,
        };
        if answer.response.status() == StatusCode::NOT_MODIFIED {
            hints.record_version(key, meta.version, answer.redirect);
            self.sink.emit(SourceEvent::Unchanged(confirmed)).await?;
            return Ok(0);
        }
        match answer.held {
            Held::Nothing => return Err(answer.failure().into()),
            Held::Unclear => {
                let what = format!("{} does not tell whether the content changed", answer.host);
                return Err(transient(what).into());
            }
            Held::Whole { .. } | Held::Part { .. } | Held::Empty => {}
        }
        let tells_enough = !is_by_date_alone || answer.head.length.is_some();
        let is_same = tells_enough && is_proven_same(meta, &answer.head);
        // Drop a large body, but read a small one so that the connection can be reused.
        drain(answer.response).await;
        if is_same {
            hints.record_version(key, meta.version, answer.redirect);
            self.sink.emit(SourceEvent::Unchanged(confirmed)).await?;
            return Ok(0);
        }
        self.emit_head((answer.head, answer.is_chosen), 0).await?;
        Err(SourceFailure::Changed.into())
    }
}

/// Builds the precondition that the version has changed.
fn changed_headers(validators: &Validators) -> HeaderMap {
    conditions(validators, header::IF_NONE_MATCH, header::IF_MODIFIED_SINCE)
}
