//! Lists a folder at a web server or in a store, and lets its notes answer while that is down.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::sources::RETRY_PAUSES;
use dfnode_api::stale_if_error::Attempt;
use dfnode_http::FallbackTimeout;
use dfnode_node::notes::Reach;
use dfnode_source::Page;
use dfnode_tracker::SourceFailure;
use tokio::select;
use tokio::time::Instant;

use super::folder;
use super::stale_if_error::{is_bare, is_down, probe};
use super::state::Notes;
use crate::Selection;

/// How many retries must fail before a job's listing answers for a folder. The folder may have grown since the job.
const FOLDER_RETRIES: usize = 2;
/// A job's listing also answers if the source asks for a longer pause than this.
const MAX_FOLDER_PAUSE: Duration = Duration::from_secs(15);

impl Notes {
    pub(super) async fn list_folder(
        self: &Arc<Self>,
        Attempt {
            request, failures, ..
        }: Attempt<'_>,
    ) -> Result<Page, SourceFailure> {
        let read = probe(request);
        let asked = Instant::now();
        let mut asking = self.node.sources().source().list(&read, None);
        let answered = select! {
            biased;
            answer = &mut asking => Ok(answer),
            outage_reason = self.outage_reason(request, FallbackTimeout::PATIENT) => Err(outage_reason),
        };
        let is_lasting = match &answered {
            Ok(Err(SourceFailure::Busy { retry_after_ms, .. }))
                if Duration::from_millis(*retry_after_ms) > MAX_FOLDER_PAUSE =>
            {
                true
            }
            Ok(answer) => is_down(answer) && failures >= FOLDER_RETRIES,
            Err(_) => true,
        };
        let is_last = failures == RETRY_PAUSES.len() || answered.is_err();
        let reach = if is_last { Reach::Wide } else { Reach::Here };
        if is_lasting
            && (is_last || request.max_age != Some(Duration::ZERO))
            && let Some((page, _)) =
                Box::pin(folder::recall(self, request, &Selection::default(), reach)).await
        {
            return Ok(page);
        }
        let answer = match answered {
            Ok(answer) => answer,
            Err(_) => asking.await,
        };
        if matches!(answer, Ok(_) | Err(SourceFailure::Refused { .. })) && is_bare(request) {
            Box::pin(folder::note(self, request, answer.as_ref().ok(), asked)).await;
        }
        answer
    }
}
