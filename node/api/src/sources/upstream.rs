//! Finds out whether a hub gives a repository without a credential.
//!
//! The answer is for the whole repository, because a hub shows the listing and the card of a gated one to anybody.

use std::time::Duration;

use dfnode_http::{AUTHORIZATION_TTL, Recent};
use dfnode_source::Source;
use dfnode_source::hubs::{Place, Question};
use dfnode_tracker::{Extent, SourceFailure};
use tokio::time::timeout;
use url::Url;

use crate::get::{Fetch, SourcePolicy};

/// After this time without an answer, the request itself goes to the upstream.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a hub does with a request that has no credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Gives,
    Refuses,
    Lacks,
}

/// The hubs' answers for a revision, by the hash of its top folder.
#[derive(Debug)]
pub(super) struct Refusals(Recent<[u8; 32], Answer>);

fn key_of(top: &Place) -> [u8; 32] {
    blake3::hash(format!("{top:?}").as_bytes()).into()
}

impl Refusals {
    pub(super) const fn new() -> Self {
        Self(Recent::new(AUTHORIZATION_TTL))
    }

    /// Whether a caller with a credential goes to the vendor's hub. `moved` is its request to the upstream, which has no
    /// credential, and `bare` is its own URL.
    ///
    /// The same name may be a stranger's repository there. So an outage is no reason, and a refusal is one only if the
    /// vendor refuses too: a mirror would give what the vendor gives to anybody.
    pub(super) async fn lead_to_vendor(&self, source: &Source, moved: &Fetch, bare: &Url) -> bool {
        match self.answer(source, moved).await {
            Some(Answer::Lacks) => true,
            Some(Answer::Refuses) => {
                let mut at_vendor = moved.clone();
                at_vendor.url.clone_from(bare);
                self.answer(source, &at_vendor).await == Some(Answer::Refuses)
            }
            Some(Answer::Gives) | None => false,
        }
    }

    async fn answer(&self, source: &Source, request: &Fetch) -> Option<Answer> {
        let place = Place::of(&request.url)?.ok()?;
        let top = place.at(&place.revision, "");
        let known = self.0.get(&key_of(&top));
        if known.is_some() || request.source == SourcePolicy::Never {
            return known;
        }
        let asking = timeout(PROBE_TIMEOUT, Box::pin(self.probe(source, request, &top)));
        let answer = asking.await.unwrap_or(Some(Answer::Gives))?;
        self.0.insert(key_of(&top), answer);
        Some(answer)
    }

    /// Lists the repository, and asks for the head of one file. Returns `None` if the hub fails.
    async fn probe(&self, source: &Source, request: &Fetch, top: &Place) -> Option<Answer> {
        let mut request = request.clone();
        request.url = top.url().ok()?;
        let read = request.for_source(Extent::Probe, Vec::new());
        let page = match source.list(&read, None).await {
            Ok(page) => page,
            Err(SourceFailure::Refused { .. }) => return Some(Answer::Refuses),
            Err(SourceFailure::NotFound) => {
                let is_down = source.is_hub_replaced(&read, top).await;
                return (!is_down).then_some(Answer::Lacks);
            }
            Err(_) => return None,
        };
        // A mirror may fetch the whole file before it answers.
        let smallest = page
            .entries
            .iter()
            .filter(|it| !it.path.ends_with('/'))
            .min_by_key(|it| it.length);
        let Some(entry) = smallest else {
            return Some(Answer::Gives);
        };
        let file = Place::of(&entry.url)?.ok()?;
        request.url.clone_from(&entry.url);
        let read = request.for_source(Extent::Probe, Vec::new());
        let question = Question {
            max_age: Duration::ZERO,
            wants_details: false,
        };
        let answer = match source.describe(&read, &file, question).await {
            Ok(_) | Err(SourceFailure::NotFound) => Answer::Gives,
            Err(SourceFailure::Refused { .. }) => Answer::Refuses,
            Err(_) => return None,
        };
        // The requests for the listed files name the commit.
        self.0.insert(key_of(&top.at(&file.revision, "")), answer);
        Some(answer)
    }
}
