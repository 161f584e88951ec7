//! The notes as the node's [`StaleIfError`]: hands each question to `stale_hub` or `stale_folder`.

use std::sync::Arc;

use dfnode_api::stale_if_error::{
    Answer, Attempt, DescribedBy, FileFilters, StaleIfError, StaleResolution,
};
use dfnode_http::{FallbackTimeout, StopWaitingReason};
use dfnode_node::get::Fetch;
use dfnode_source::hubs::{File, FileLookupOptions, HubPath};
use dfnode_source::{Page, ReadRequest, Redacted};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::time::timeout;
use tracing::warn;

use super::stale_hub::HUB_WAIT;
use super::state::Notes;
use crate::Selection;

pub(super) const fn is_down<T>(answer: &Result<T, SourceFailure>) -> bool {
    matches!(
        answer,
        Err(SourceFailure::Transient { .. } | SourceFailure::Busy { .. })
    )
}

/// Whether the request has only the usual headers, so that its response may be noted for its URL. With any other header,
/// one user could choose what is noted for all others.
pub(super) fn is_ordinary(request: &Fetch) -> bool {
    let is_known = |name: &str| ["authorization", "cookie", "user-agent"].contains(&name);
    request
        .headers
        .iter()
        .all(|(name, _)| is_known(&name.to_ascii_lowercase()))
}

/// Whether a refusal of this request holds for anybody.
pub(super) fn is_bare(request: &Fetch) -> bool {
    request.headers.is_empty() && !request.has_credentials()
}

pub(super) fn probe(request: &Fetch) -> ReadRequest {
    request.for_source(Extent::Probe, Vec::new())
}

impl Notes {
    /// Makes these notes answer for the node's own callers, and hear of all refusals on this host, as long as they exist.
    pub fn attach_to_node(self: &Arc<Self>) {
        let notes = Arc::downgrade(self);
        self.node.sources().set_stale_if_error(notes);
        let notes = Arc::downgrade(self);
        self.node.routes().report_refusals_to(notes);
    }

    pub(super) async fn outage_reason(
        &self,
        request: &Fetch,
        wait: FallbackTimeout,
    ) -> StopWaitingReason {
        let source = self.node.sources().source();
        Box::pin(source.outage_reason(&probe(request), wait)).await
    }

    /// Whether the source of a folder, a model or one of its files fails, or stays silent.
    #[dfnode_base::compiled_once]
    pub async fn is_down(&self, request: &Fetch) -> bool {
        let mut folder = request.clone();
        if let Some(Ok(place)) = HubPath::of(&request.url)
            && let Ok(top) = place.at(&place.revision, "").url()
        {
            folder.url = top;
        }
        let read = probe(&folder);
        let listing = self.node.sources().source().list(&read, None);
        let answer = timeout(FallbackTimeout::PATIENT.silence, listing).await;
        answer.ok().is_none_or(|it| is_down(&it))
    }
}

impl StaleIfError for Notes {
    fn file<'a>(
        self: Arc<Self>,
        attempt: Attempt<'a>,
        place: &'a HubPath,
        question: FileLookupOptions,
    ) -> Answer<'a, (File, DescribedBy)> {
        Box::pin(async move {
            match self
                .ask_file(
                    attempt.request,
                    place,
                    question,
                    self.allowed(attempt, place),
                    HUB_WAIT,
                )
                .await
            {
                Ok(answer) => Ok((answer?, DescribedBy::Hub)),
                Err(noted) => Ok((
                    noted.file.ok_or(SourceFailure::NotFound)?,
                    DescribedBy::Notes,
                )),
            }
        })
    }

    fn first_page(self: Arc<Self>, attempt: Attempt<'_>) -> Answer<'_, Page> {
        Box::pin(async move {
            let place = HubPath::of(&attempt.request.url).and_then(Result::ok);
            let page = match place.and_then(|place| self.repository(attempt.request, &place)) {
                Some(repository) => self.list_hub(repository, attempt).await?,
                None => self.list_folder(attempt).await?,
            };
            if page.is_unconfirmed() {
                let url = Redacted(&attempt.request.url);
                warn!(%url, "the source is down or busy; using the last listing that the cluster knows");
            }
            Ok(page)
        })
    }

    fn recall<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        filters: &'a FileFilters,
    ) -> Answer<'a, (Page, StaleResolution)> {
        Box::pin(async move {
            let selection = Selection::of(filters).ok_or(SourceFailure::NotFound)?;
            let recalled = self.recall_selected(request, &selection).await;
            let (page, meaning) = recalled.ok_or(SourceFailure::NotFound)?;
            warn!("{meaning}");
            Ok((page, meaning))
        })
    }

    fn renew_access<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        place: &'a HubPath,
    ) -> Answer<'a, bool> {
        Box::pin(async move {
            let Some(repository) = self
                .repository(request, place)
                .filter(|_| is_ordinary(request))
            else {
                return Ok(false);
            };
            if !repository.keeps_access().await {
                return Ok(false);
            }
            let (permit, caller) = (
                Arc::clone(&self.renewals).acquire_owned().await,
                request.clone(),
            );
            self.spawn(Box::pin(async move {
                let renewing = repository.renew_access(&caller, None);
                let _ = timeout(FallbackTimeout::PATIENT.silence, renewing).await;
                drop(permit);
            }));
            Ok(true)
        })
    }

    fn with_owner<'a>(
        self: Arc<Self>,
        request: &'a Fetch,
        place: &'a HubPath,
    ) -> Answer<'a, Option<HubPath>> {
        Box::pin(async move { self.find_owner(request, place).await })
    }
}
