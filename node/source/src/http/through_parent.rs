//! Reads whose head and first byte come from the source, and whose other bytes come from a [parent](crate::parent).

use std::ops::Range;

use dfnode_http::drain;
use dfnode_tracker::Meta;

use super::{HttpRead, ParsedResponse};
use crate::held::Held;
use crate::parent::protocol::FallbackReason;
use crate::parent::{Parents, WantedVersion};
use crate::request::hints::ReadStrategy;
use crate::response::body::ReadError;

impl HttpRead<'_> {
    /// The parents, if this read should ask them.
    pub(super) fn parents(&self) -> Option<&Parents> {
        let (parents, (hints, key)) = (self.parents?, self.hints());
        if hints.strategy(key) >= ReadStrategy::Whole {
            parents.count(FallbackReason::UnfitResponse);
            return None;
        }
        parents
            .may_have(&self.context.request.url)
            .then_some(parents)
    }

    /// Delivers `answer`, which holds the beginning of the resource, and the rest of its first `length` bytes. Returns
    /// `None`, with nothing delivered, if no parent can continue that response.
    pub(super) async fn begin_through(
        &self,
        parents: &Parents,
        answer: ParsedResponse,
        length: u64,
    ) -> Result<Option<u64>, ReadError> {
        let meta = Meta::of(&answer.head, [0; 32]);
        let meta = meta.filter(|meta| self.is_fit(meta) && !answer.varies);
        let (Some(meta), Held::Part { last, total, .. }) = (meta, answer.held) else {
            parents.count(FallbackReason::UnfitResponse);
            drain(answer.response).await;
            return Ok(None);
        };
        let given = self.begin(answer, last + 1).await?;
        let rest = given..total.map_or(length, |total| total.min(length));
        Ok(Some(given + self.rest(parents, &meta, rest).await?))
    }

    /// Reads a range of a known version, if possible through a parent.
    pub(super) async fn part_through(
        &self,
        meta: &Meta,
        range: Range<u64>,
    ) -> Result<u64, ReadError> {
        let Some(parents) = self.parents().filter(|_| !range.is_empty()) else {
            return self.part(meta, range).await;
        };
        if !self.is_fit(meta) {
            parents.count(FallbackReason::UnfitResponse);
            return self.part(meta, range).await;
        }
        let found = self.find_part(meta, range.start..range.start + 1).await?;
        if found.answer.varies {
            parents.avoid(&self.context.request.url, FallbackReason::UnfitResponse);
            drain(found.answer.response).await;
            return self.part(meta, range).await;
        }
        let given = self.give(meta, range.start, found).await?;
        let rest = range.start + given..range.end;
        Ok(given + self.rest(parents, meta, rest).await?)
    }

    /// Whether equal version ids prove that the parent has the bytes that this caller would get.
    fn is_fit(&self, meta: &Meta) -> bool {
        // Two users' files can share a date and a length.
        let is_named = meta.validators.etag.is_some() || self.context.request.content.is_some();
        meta.ranges && !meta.single && (is_named || !self.context.has_secrets)
    }

    /// Delivers `range` from the parents, and from the source what they do not give.
    async fn rest(
        &self,
        parents: &Parents,
        meta: &Meta,
        range: Range<u64>,
    ) -> Result<u64, ReadError> {
        if range.is_empty() {
            return Ok(0);
        }
        let request = self.context.request;
        let wanted = WantedVersion {
            url: &request.url,
            digest: request.content.as_ref().map(|content| &content.digest),
            meta,
            count: self.from_parent,
        };
        let mut missing = range.clone();
        Box::pin(parents.deliver(wanted, &mut missing, self.sink)).await?;
        let given = missing.start - range.start;
        if missing.is_empty() {
            return Ok(given);
        }
        Ok(given + self.part(meta, missing).await?)
    }
}
