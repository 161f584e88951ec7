//! Asks a hub about a file or folder, notes what it says, and lets the notes answer while it is down.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::sources::RETRY_PAUSES;
use dfnode_api::stale_if_error::Attempt;
use dfnode_http::{FallbackTimeout, StopWaitingReason};
use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_source::Page;
use dfnode_source::hubs::{File, FileLookupOptions, HubPath};
use dfnode_tracker::SourceFailure;
use tokio::time::Instant;
use tracing::warn;

use super::folder_listing::Tree;
use super::note_topic::key_of;
use super::repository::{AFRESH, NotedFile, Repository, WantedFiles};
use super::stale_if_error::{is_bare, is_down, is_ordinary, probe};
use super::stale_lookup::page_of;
use super::state::Notes;
use crate::Selection;

/// How long `get` waits for a hub that is alive before a job's notes answer.
pub(super) const HUB_WAIT: FallbackTimeout = FallbackTimeout {
    limit: super::state::LIVE_HUB_TIMEOUT,
    ..FallbackTimeout::PATIENT
};

/// Which notes may answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UsableNotes {
    None,
    /// Only the notes of files that a current job holds. Other files may have left the cluster, so for them it is worth
    /// retrying the source.
    Held,
    All,
}

impl UsableNotes {
    /// A hub that has left a question unanswered is not worth retries.
    fn after(self, outage_reason: Option<StopWaitingReason>, request: &Fetch) -> Self {
        if outage_reason == Some(StopWaitingReason::Down) && !request.is_background() {
            Self::All
        } else {
            self
        }
    }

    fn takes(self, is_held: bool) -> bool {
        self == Self::All || self == Self::Held && is_held
    }
}

impl Notes {
    pub(super) fn allowed(
        &self,
        Attempt {
            request,
            failures,
            is_paused,
        }: Attempt<'_>,
        place: &HubPath,
    ) -> UsableNotes {
        let key = key_of((&place.endpoint, place.name(), &request.cacert));
        if request.is_background() {
            UsableNotes::None
        } else if failures == RETRY_PAUSES.len() {
            if is_ordinary(request) {
                self.down.insert(key, ());
            }
            UsableNotes::All
        } else if request.max_age == Some(Duration::ZERO) {
            UsableNotes::None
        } else if is_paused || self.down.has(&key) {
            UsableNotes::All
        } else {
            UsableNotes::Held
        }
    }

    /// Whether something else than the hub answers at its address, so that a 404 says nothing about `place`.
    #[dfnode_base::compiled_once]
    pub async fn is_hub_replaced(&self, request: &Fetch, place: &HubPath) -> bool {
        Box::pin(
            self.node
                .sources()
                .source()
                .is_hub_replaced(&probe(request), place),
        )
        .await
    }

    /// Asks a hub about a file once, for a client that cannot wait for retries.
    ///
    /// # Errors
    /// With what the notes say, if the hub is down.
    #[dfnode_base::compiled_once]
    pub async fn describe(
        self: &Arc<Self>,
        request: &Fetch,
        place: &HubPath,
        question: FileLookupOptions,
    ) -> Result<Result<File, SourceFailure>, NotedFile> {
        Box::pin(self.ask_file(
            request,
            place,
            question,
            UsableNotes::All,
            Self::wait_of_clients(),
        ))
        .await
    }

    /// Whether the caller gets the file at `place`. During an outage, the notes answer.
    #[dfnode_base::compiled_once]
    pub async fn may_read(self: &Arc<Self>, request: &Fetch, place: &HubPath) -> bool {
        match self.describe(request, place, AFRESH).await {
            Ok(described) => described.is_ok(),
            Err(recalled) => recalled.file.is_some(),
        }
    }

    #[expect(clippy::result_large_err, reason = "the other answer is a file too")]
    pub(super) async fn ask_file(
        self: &Arc<Self>,
        request: &Fetch,
        place: &HubPath,
        question: FileLookupOptions,
        allowed: UsableNotes,
        wait: FallbackTimeout,
    ) -> Result<Result<File, SourceFailure>, NotedFile> {
        let (asked, asking) = (Instant::now(), self.authorize(request, place, question));
        let Some(repository) = self.repository(request, place) else {
            return Ok(asking.await.map(|it| it.file));
        };
        let recall = |allowed: UsableNotes, outage_reason: Option<StopWaitingReason>| {
            Box::pin(recall_file(&repository, request, allowed, outage_reason))
        };
        let answer = self
            .ask_or_recall(
                &place.endpoint,
                asking,
                repository
                    .topic
                    .preparing(self.outage_reason(request, wait)),
                is_down,
                |outage_reason| recall(allowed.after(outage_reason, request), outage_reason),
            )
            .await?;
        // Clients look for many absent files, so members are not asked about each.
        if matches!(answer, Err(SourceFailure::NotFound))
            && !request.is_background()
            && Box::pin(repository.knows_file(request)).await
            && self.is_hub_replaced(request, place).await
            && let Some(recalled) = recall(UsableNotes::All, None).await
        {
            return Err(recalled);
        }
        let caller = request.clone();
        match answer.clone() {
            Ok(grant) if is_ordinary(request) => self.spawn(Box::pin(async move {
                let noting = repository.saw_file(&caller, grant.clone());
                tokio::join!(repository.renew_access(&caller, Some(&grant)), noting);
            })),
            Err(failure) if self.is_denial(request, place, &failure, asked) => {
                if is_bare(request) {
                    repository.close().await;
                } else {
                    self.spawn(Box::pin(
                        async move { repository.saw_denial(&caller).await },
                    ));
                }
            }
            Ok(_) | Err(_) => {}
        }
        Ok(answer.map(|it| it.file))
    }

    pub(super) async fn list_hub(
        &self,
        repository: Repository,
        attempt: Attempt<'_>,
    ) -> Result<Page, SourceFailure> {
        let (request, place, read) = (attempt.request, &repository.place, probe(attempt.request));
        let recall = |allowed: UsableNotes, outage_reason: Option<StopWaitingReason>| {
            let repository = &repository;
            Box::pin(async move {
                if allowed == UsableNotes::None {
                    return None;
                }
                let repository = repository.for_caller(request, outage_reason).await;
                let all = Selection::default();
                let (commit, tree, _) = repository.recall_tree(WantedFiles::Selected(&all)).await?;
                if !allowed.takes(repository.is_in_job(&commit).await) {
                    return None;
                }
                page_of(place, commit, tree)
            })
        };
        let asking = self.node.sources().source().list(&read, None);
        let (allowed, asked) = (self.allowed(attempt, place), Instant::now());
        let answer = match self
            .ask_or_recall(
                &place.endpoint,
                asking,
                self.outage_reason(request, HUB_WAIT),
                is_down,
                |outage_reason| recall(allowed.after(outage_reason, request), outage_reason),
            )
            .await
        {
            Ok(answer) => answer,
            Err(page) => return Ok(page),
        };
        match &answer {
            Err(failure) if is_bare(request) && self.is_denial(request, place, failure, asked) => {
                repository.close().await;
            }
            Err(failure) if self.is_denial(request, place, failure, asked) => {
                let has_login = request.has_credentials();
                self.spawn(Box::pin(async move {
                    repository.saw_denied_listing(has_login).await;
                }));
            }
            Err(SourceFailure::NotFound) => {
                if let Some(page) = recall(UsableNotes::All, None).await
                    && self.is_hub_replaced(request, place).await
                {
                    return Ok(page);
                }
            }
            Ok(page) if is_ordinary(request) && repository.takes_notes() => {
                let commit = page.commit.as_ref().unwrap_or(&place.revision).clone();
                if let Some(tree) = Tree::of_page(page) {
                    let has_login = request.has_credentials();
                    self.spawn(Box::pin(async move {
                        if has_login {
                            repository.saw_listing_with_login(&commit, &tree).await;
                        } else {
                            repository.write_tree(&commit, &tree).await;
                        }
                    }));
                }
            }
            Ok(_) | Err(_) => {}
        }
        answer
    }
}

/// What the notes say of a file, if they may answer for the hub.
async fn recall_file(
    repository: &Repository,
    request: &Fetch,
    allowed: UsableNotes,
    outage_reason: Option<StopWaitingReason>,
) -> Option<NotedFile> {
    if allowed == UsableNotes::None {
        return None;
    }
    let repository = repository.for_caller(request, outage_reason).await;
    if allowed != UsableNotes::All {
        let here = repository
            .recall_file(WantedFiles::Unstated, Reach::Here)
            .await?;
        if !allowed.takes(here.is_held) {
            return None;
        }
    }
    let recalled = repository
        .recall_file(WantedFiles::Unstated, Reach::Wide)
        .await?;
    let Some(file) = &recalled.file else {
        return Some(recalled);
    };
    // A hub that has yet to answer may still give what the cluster cannot.
    if let Some(outage_reason) = outage_reason {
        let is_there = repository.is_in_cluster(file).await;
        if !is_there.unwrap_or(recalled.is_held || outage_reason == StopWaitingReason::Down) {
            return None;
        }
    }
    let meaning = recalled
        .meaning
        .as_ref()
        .map_or_default(|it| format!("; {it}"));
    warn!(
        model = repository.place.repository,
        file = repository.place.path,
        "the hub is down or busy; looking for the file in the cluster, unconfirmed{meaning}"
    );
    Some(recalled)
}
