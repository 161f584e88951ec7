//! Asks the source whether it still has a version for this caller.
//!
//! The request is never conditional. Some stores answer 304 before they check the caller's rights, a 304 to a date
//! means only "not newer", and a redirect may lead to a URL that never gave the validator.

use dfnode_http::drain;
use dfnode_tracker::{Meta, SourceFailure};
use hyper::Method;
use hyper::header::HeaderMap;

use super::{HttpRead, ParsedResponse, range_header};
use crate::events::{Confirmed, SourceEvent};
use crate::held::Held;
use crate::request::hints::ReadStrategy;
use crate::response::body::ReadError;
use crate::response::failure::transient;
use crate::response::version_match::is_proven_same;

impl HttpRead<'_> {
    /// Checks whether a version is still current, requesting one byte if the source supports ranges.
    pub(super) async fn validate(&self, meta: &Meta) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        // Without ranges, a GET starts a transfer of the whole file. Only a GET authorizes for a private one.
        if !meta.ranges && meta.public && !meta.single {
            let none = HeaderMap::new();
            let answer = self.context.send(Method::HEAD, None, &none).await?;
            if is_same(meta, &answer) && answer.head.length.is_some() {
                return self.confirm(meta, answer).await;
            }
        }
        let mut answer = None;
        if hints.strategy(key) < ReadStrategy::Whole {
            answer = Some(self.context.get(None, &range_header(&(0..1))).await?);
        }
        let answer = match answer {
            Some(answer) if has_content(&answer) => answer,
            Some(answer) if matches!(answer.failure(), SourceFailure::Busy { .. }) => {
                return Err(answer.failure().into());
            }
            // The source may be rejecting the range.
            Some(_) | None => self.context.get(None, &HeaderMap::new()).await?,
        };
        if answer.held == Held::Nothing {
            return Err(answer.failure().into());
        }
        if answer.held == Held::Unclear {
            let what = format!("{} does not tell whether the content changed", answer.host);
            return Err(transient(what).into());
        }
        if is_same(meta, &answer) {
            self.request
                .report_public(answer.head.public && !answer.varies);
            return self.confirm(meta, answer).await;
        }
        drain(answer.response).await;
        self.emit_head(answer.head, answer.varies, 0).await?;
        Err(SourceFailure::Changed.into())
    }

    async fn confirm(&self, meta: &Meta, answer: ParsedResponse) -> Result<u64, ReadError> {
        let (hints, key) = self.hints();
        // Drop a large body, but read a small one so that the connection can be reused.
        drain(answer.response).await;
        hints.record_version(key, meta.version, answer.redirect);
        let confirmed = Confirmed {
            freshness: answer.head.freshness,
            is_chosen: answer.varies,
        };
        self.sink.emit(SourceEvent::Unchanged(confirmed)).await?;
        Ok(0)
    }
}

fn has_content(answer: &ParsedResponse) -> bool {
    !matches!(answer.held, Held::Nothing | Held::Unclear)
}

fn is_same(meta: &Meta, answer: &ParsedResponse) -> bool {
    // Releases up to 0.5.0 have named a version by such a tag, whatever its content was.
    let tag = meta.validators.etag.as_deref();
    if meta.digest.is_none() && tag.is_some_and(crate::is_placeholder_tag) {
        return false;
    }
    // A date names a version only together with the length.
    let tells_enough = meta.validators.etag.is_some() || answer.head.length.is_some();
    // The refusal of a range has no validator, but all empty files are equal.
    let is_empty_too = answer.held == Held::Empty && meta.layout.length() == Some(0);
    is_empty_too || has_content(answer) && tells_enough && is_proven_same(meta, &answer.as_sent())
}
