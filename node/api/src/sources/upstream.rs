//! Finds out whether the node's upstream hub gives a repository without a credential.
//!
//! The answer is for the whole repository, because a hub shows the listing and the card of a gated one to anybody.

use std::time::Duration;

use dfnode_http::{AUTHORIZATION_TTL, Recent};
use dfnode_source::Source;
use dfnode_source::hubs::{Place, Question, may_be_on_display};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::time::timeout;

use crate::get::{Fetch, SourcePolicy};

/// After this time without an answer, the request itself goes to the upstream.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the upstream has withheld a revision, by the hash of its top folder.
#[derive(Debug)]
pub(super) struct Refusals(Recent<[u8; 32], bool>);

fn key_of(top: &Place) -> [u8; 32] {
    blake3::hash(format!("{top:?}").as_bytes()).into()
}

impl Refusals {
    pub(super) const fn new() -> Self {
        Self(Recent::new(AUTHORIZATION_TTL))
    }

    /// Whether the hub of `request`, which has no credential, refuses or lacks its repository.
    ///
    /// An outage is no refusal: the same name may be a stranger's repository at another hub.
    pub(super) async fn covers(&self, source: &Source, request: &Fetch) -> bool {
        let Some(Ok(place)) = Place::of(&request.url) else {
            return false;
        };
        let top = place.at(&place.revision, "");
        let known = self.0.get(&key_of(&top));
        if known.is_some() || request.source == SourcePolicy::Never {
            return known == Some(true);
        }
        let asking = timeout(PROBE_TIMEOUT, Box::pin(self.probe(source, request, &top)));
        let answer = asking.await.unwrap_or(Some(false));
        if let Some(is_refused) = answer {
            self.0.insert(key_of(&top), is_refused);
        }
        answer == Some(true)
    }

    /// Lists the repository, and asks for the head of one file. Returns `None` if the hub fails.
    async fn probe(&self, source: &Source, request: &Fetch, top: &Place) -> Option<bool> {
        let mut request = request.clone();
        request.url = top.url().ok()?;
        let read = request.for_source(Extent::Probe, Vec::new());
        let page = match source.list(&read, None).await {
            Ok(page) => page,
            Err(SourceFailure::Refused { .. }) => return Some(true),
            Err(SourceFailure::NotFound) => {
                let is_down = source.is_hub_replaced(&read, top).await;
                return (!is_down).then_some(true);
            }
            Err(_) => return None,
        };
        // A mirror may fetch the whole file before it answers.
        let smallest = page
            .entries
            .iter()
            .filter(|it| !it.path.ends_with('/') && !may_be_on_display(&it.path))
            .min_by_key(|it| it.length);
        let Some(entry) = smallest else {
            return Some(false);
        };
        let file = Place::of(&entry.url)?.ok()?;
        request.url.clone_from(&entry.url);
        let read = request.for_source(Extent::Probe, Vec::new());
        let question = Question {
            max_age: Duration::ZERO,
            wants_details: false,
        };
        let is_refused = match source.describe(&read, &file, question).await {
            Ok(_) | Err(SourceFailure::NotFound) => false,
            Err(SourceFailure::Refused { .. }) => true,
            Err(_) => return None,
        };
        // The requests for the listed files name the commit.
        self.0
            .insert(key_of(&top.at(&file.revision, "")), is_refused);
        Some(is_refused)
    }
}
