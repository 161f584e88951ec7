//! Finds the owner of a repository that a user has named without one, also while its hub is down.

use std::sync::Arc;

use dfnode_http::FallbackTimeout;
use dfnode_node::get::{Fetch, SourcePolicy};
use dfnode_node::notes::Reach;
use dfnode_source::hubs::HubPath;
use dfnode_source::secrets;
use dfnode_tracker::SourceFailure;

use super::note_topic::key_of;
use super::repository::{Repository, anonymous};
use super::stale_if_error::{is_down, is_ordinary, probe};
use super::state::Notes;

impl Notes {
    /// Finds the owner that `place` lacks. Returns `None` if the hub names none.
    ///
    /// # Errors
    /// If the hub is down, and the notes do not tell.
    #[dfnode_base::compiled_once]
    pub async fn find_owner(
        self: &Arc<Self>,
        request: &Fetch,
        place: &HubPath,
    ) -> Result<Option<HubPath>, SourceFailure> {
        let repository = self.repository(request, place);
        let noted = repository.as_ref();
        let recall = |reach| Box::pin(async move { noted?.recall_owner(reach).await });
        if request.source == SourcePolicy::Never {
            return Ok(recall(Reach::Here).await);
        }
        let login = secrets(&request.url, &request.headers, request.auth());
        let key = key_of((
            &place.endpoint,
            place.name(),
            login,
            &request.headers,
            &request.cacert,
        ));
        if let Some(known) = self.full_names.get(&key) {
            return Ok(known.and_then(|name| place.in_repository(&name)));
        }
        let read = probe(request);
        let asking = self.node.sources().source().with_owner(&read, place);
        let full = match self
            .ask_or_recall(
                &place.endpoint,
                asking,
                self.outage_reason(request, FallbackTimeout::BRIEF),
                is_down,
                |_| recall(Reach::Wide),
            )
            .await
        {
            Ok(Ok(Some(full))) => {
                if let Some(repository) = noted.filter(|_| is_ordinary(request)) {
                    if !request.has_credentials() {
                        repository.write_full_name(full.repository.clone()).await;
                    } else if let Some(bare) = anonymous(request, place) {
                        self.spawn(Box::pin(note_owner(
                            Arc::clone(self),
                            repository.clone(),
                            bare,
                        )));
                    }
                }
                Some(full)
            }
            Ok(answer) if is_down(&answer) => return answer,
            Ok(Err(SourceFailure::NotFound)) => match recall(Reach::Keepers).await {
                Some(full) if self.is_hub_replaced(request, place).await => Some(full),
                Some(_) | None => None,
            },
            // The request for the file itself tells the caller what is wrong.
            Ok(_) => None,
            Err(noted) => Some(noted),
        };
        self.full_names
            .insert(key, full.as_ref().map(|it| it.repository.clone()));
        Ok(full)
    }
}

/// Notes a full name if the hub tells it to this request, which has no login.
async fn note_owner(notes: Arc<Notes>, repository: Repository, request: Fetch) {
    let source = notes.node.sources().source();
    if let Ok(Some(full)) = source.with_owner(&probe(&request), &repository.place).await {
        repository.write_full_name(full.repository).await;
    }
}
