//! Follows a request's redirects to its content, without reading that.

use dfnode_http::drain;
use dfnode_tracker::{Meta, SourceFailure, VersionId};
use hyper::header::HeaderMap;

use super::range_header;
use crate::events::SourceEvent;
use crate::held::Held;
use crate::{ReadRequest, Source, endpoint_of};

impl Source {
    /// Asks for the first byte of a resource. Returns its version, if the response names one that holds for all callers.
    ///
    /// # Errors
    /// If the source fails or refuses, or the request's allowlist forbids a hop.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn reach(&self, request: &ReadRequest) -> Result<Option<VersionId>, SourceFailure> {
        let endpoint = endpoint_of(&request.what.url)?;
        let requester = self.requester(request)?;
        if requester.backend.ranged(requester).is_some() {
            // Such a store describes a file itself, and redirects only the reads.
            let mut read = self.fetch(request.clone());
            loop {
                match read.next().await {
                    Some(SourceEvent::Head(_) | SourceEvent::Unchanged(_)) => {}
                    Some(SourceEvent::End(end)) => return end.map(|_| None),
                    Some(SourceEvent::Bytes(_)) | None => return Ok(None),
                }
            }
        }
        let context = self.http.context(endpoint, request)?;
        let mut answer = context.get(None, &range_header(&(0..1))).await?;
        if answer.held == Held::Nothing && !matches!(answer.failure(), SourceFailure::Busy { .. }) {
            // The source may be rejecting the range.
            answer = context.get(None, &HeaderMap::new()).await?;
        }
        if answer.held == Held::Nothing {
            return Err(answer.failure());
        }
        let is_clear = matches!(answer.held, Held::Whole { .. } | Held::Part { .. });
        // A checksum may differ under the same date, and only a validation compares it.
        let is_named = answer.head.named().is_some() || answer.head.checksum.is_none();
        let meta =
            Meta::of(&answer.head, [0; 32]).filter(|_| is_clear && is_named && !answer.varies);
        drain(answer.response).await;
        Ok(meta
            .filter(|meta| meta.public && !meta.single)
            .map(|meta| meta.version))
    }
}
