//! Keeps track of which files of a job are public.
//!
//! A job's notes are never written again, so a *check* says which of them still count. It is the result of a
//! [survey](super::public_files). A job carries its first check, and a refusal makes a further one necessary. The jobs of
//! releases up to 0.5.0 have none, and all their files count until they are checked or the hub refuses one.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::seed;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::{Note, Reach};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::anonymous_refusals::{AskedAt, LISTED, MIN_REFUSAL_AGE, RefusalCutoff};
use super::file_set::Positions;
use super::job_listing::{JobListing, NotedListing};
use super::public_files::PublicFiles;
use super::{Repository, text};
use crate::catalogue::notes::note_topic::key_of;
use crate::catalogue::notes::state::PARALLEL_QUESTIONS;

/// The text by which a host claims a long check, after a random pause.
const BEGUN: &str = "begun";
const MAX_JITTER_MS: u64 = 500;
const MAX_ATTEMPTS: usize = 3;
const MAX_CHECK_BYTES: usize = 2 * 1024 * 1024;
/// The pause after a check, for each full round of its questions. Hugging Face allows an address ten requests a second.
const PAUSE_PER_ROUND: Duration = Duration::from_secs(4);
/// A refusal may be a passing fault, so a check that withholds files is repeated: soon if it costs one request.
const RETRY_IF_CLOSED: Duration = Duration::from_mins(5);
const RETRY: Duration = Duration::from_hours(1);

/// The text of a check.
#[derive(Serialize, Deserialize)]
struct PublicCheckNote {
    time: AskedAt,
    /// The positions of the public files in the listing.
    public: Positions,
    #[serde(skip)]
    age: Duration,
}

impl PublicCheckNote {
    fn is_due(&self, listing: &JobListing) -> bool {
        let withholds = |at: usize| listing.tree.items[at].tag.is_some() && !self.public.has(at);
        let retry = if self.public.is_empty() {
            RETRY_IF_CLOSED
        } else {
            RETRY
        };
        self.age >= retry && (0..listing.tree.items.len()).any(withholds)
    }
}

enum CheckFreshness {
    Unchecked,
    Current(PublicCheckNote),
    /// A refusal is later.
    Outdated(PublicCheckNote),
}

fn check_name(id: &str) -> String {
    format!("checked {id}")
}

/// The notes of a `survey` of the listing with this `id`.
fn texts_of(survey: &PublicFiles, id: &str) -> Vec<(String, String)> {
    let public = survey.public.iter().copied().collect();
    let time = survey.closures.time_of(survey.began);
    let mut texts = vec![text(
        check_name(id),
        &PublicCheckNote {
            time,
            public,
            age: Duration::ZERO,
        },
    )];
    texts.extend(survey.is_listed.then(|| text(LISTED.to_owned(), &time)));
    texts
}

impl Repository {
    #[dfnode_base::compiled_once]
    async fn state(
        &self,
        noted: &NotedListing,
        closures: RefusalCutoff,
        reach: Reach,
    ) -> CheckFreshness {
        let name = check_name(&noted.id);
        let here = self.topic.find(&name, Reach::Here).await.youngest;
        let state = self.read_check(here.as_ref(), closures).await;
        if reach == Reach::Here
            && (matches!(state, CheckFreshness::Current(_)) || !closures.asks_keepers)
        {
            return state;
        }
        let reach = if reach == Reach::Here {
            Reach::Keepers
        } else {
            reach
        };
        let found = self.topic.find(&name, reach).await.youngest;
        // A copy spares the search for each further file.
        if let Some(note) = found
            .clone()
            .filter(|it| here.is_none_or(|here| here.text != it.text))
        {
            Box::pin(
                self.notes
                    .node
                    .write_notes(&self.topic.url, vec![(name, note)]),
            )
            .await;
        }
        self.read_check(found.as_ref(), closures).await
    }

    async fn read_check(&self, note: Option<&Note>, closures: RefusalCutoff) -> CheckFreshness {
        let Some(note) = note else {
            return CheckFreshness::Unchecked;
        };
        let json = self.topic.whole(note, MAX_CHECK_BYTES).await;
        let check = json.and_then(|it| serde_json::from_str::<PublicCheckNote>(&it).ok());
        match check.map(|it| PublicCheckNote {
            age: note.age,
            ..it
        }) {
            Some(check) if closures.precede(note, check.time) => CheckFreshness::Current(check),
            Some(check) => CheckFreshness::Outdated(check),
            None => CheckFreshness::Unchecked,
        }
    }

    /// Whether the file at this position of a job's listing may be served.
    pub(super) async fn is_public_at(
        &self,
        noted: &NotedListing,
        at: usize,
        closures: RefusalCutoff,
        reach: Reach,
    ) -> bool {
        match self.state(noted, closures, reach).await {
            CheckFreshness::Unchecked => closures.files.spares(&noted.note),
            CheckFreshness::Current(check) => check.public.has(at),
            CheckFreshness::Outdated(_) => false,
        }
    }

    /// The notes of a new job's public files. The others lose their digests, because older releases read no check.
    pub(crate) async fn for_public_job(
        &self,
        listing: &JobListing,
        survey: &PublicFiles,
    ) -> Option<Vec<JobNote>> {
        let Some(example) = survey.example.clone() else {
            return Some(Vec::new());
        };
        let mut listing = listing.clone().described(example);
        for (at, item) in Arc::make_mut(&mut listing.tree)
            .items
            .iter_mut()
            .enumerate()
        {
            if !survey.public.contains(&at) {
                (item.tag, item.held) = (None, false);
            }
        }
        let mut all = self.for_job(&listing).await?;
        all.extend(self.topic.for_job(texts_of(survey, &listing.id()?)).await?);
        Some(all)
    }

    /// The listings around the place, at its revision and at the commits that jobs have for it or for the usual branch.
    pub(super) async fn listings_of_jobs(&self) -> Vec<NotedListing> {
        let mut commits = self.commits_of_jobs().await;
        commits.insert(self.place.revision.clone());
        let mut all = Vec::new();
        for commit in commits {
            all.extend(self.job_listings(&commit, Reach::Here).await);
        }
        all
    }

    /// Starts a check of each job around the place that has none, or whose public files a refusal has ended.
    #[dfnode_base::compiled_once]
    pub async fn check_jobs(&self) {
        for noted in self.listings_of_jobs().await {
            self.start_check(noted, None);
        }
    }

    /// Checks a listing in the background, unless that is needless. The hub has just `given` the file at the place to anybody.
    pub(super) fn start_check(&self, noted: NotedListing, given: Option<usize>) {
        let key = key_of((self.topic.url.as_str(), &noted.id));
        let own = self.clone();
        let checking = async move {
            let _turn = own.notes.turns.enter(key).await;
            // Another host's refusal may have overtaken the check.
            let mut given = given;
            for _ in 0..MAX_ATTEMPTS {
                if !own.needs_check(&noted, given.take()).await || own.check(&noted).await.is_none()
                {
                    break;
                }
            }
        };
        let queue = key_of((key, given.map(|at| at % PARALLEL_QUESTIONS)));
        self.notes.spawn_coalesced(queue, Box::pin(checking));
    }

    async fn needs_check(&self, noted: &NotedListing, given: Option<usize>) -> bool {
        let closures = self.closures(Reach::Keepers).await;
        match (self.state(noted, closures, Reach::Keepers).await, given) {
            (CheckFreshness::Unchecked, _) => true,
            (_, Some(at)) => {
                let of_file = self.for_file(closures).await;
                let is_withheld = !self.is_public_at(noted, at, of_file, Reach::Here).await;
                if is_withheld && of_file.id().is_none() {
                    sleep(of_file.files.time_until(MIN_REFUSAL_AGE)).await;
                }
                is_withheld
            }
            (CheckFreshness::Current(check), None) => check.is_due(&noted.listing),
            (CheckFreshness::Outdated(check), None) => {
                !check.public.is_empty() || check.is_due(&noted.listing)
            }
        }
    }

    /// Returns `None` if the hub fails, or another host does the check.
    async fn check(&self, NotedListing { listing, id, .. }: &NotedListing) -> Option<()> {
        let items = &listing.tree.items;
        let files: Vec<_> = (0..items.len())
            .filter(|at| items[*at].tag.is_some())
            .collect();
        let top = listing.place.at(&listing.place.revision, "");
        let rounds = |files| u32::try_from(files / PARALLEL_QUESTIONS).unwrap_or(u32::MAX);
        // In a rollout all hosts come here at once, and one long survey is enough.
        let (claim, time) = (
            format!("checking {id}"),
            RETRY.min(PAUSE_PER_ROUND * rounds(files.len())),
        );
        if !time.is_zero() {
            sleep(Duration::from_millis(seed() % MAX_JITTER_MS)).await;
            let other = self.topic.find(&claim, Reach::Keepers).await.youngest;
            if other.is_some_and(|it| it.text == BEGUN && it.age < time) {
                return None;
            }
            self.topic
                .write(vec![(claim.clone(), BEGUN.to_owned())])
                .await;
        }
        let survey = self.survey(listing, Some(&top), files).await;
        let pause = PAUSE_PER_ROUND * rounds(survey.questions);
        if survey.failure.is_none() {
            self.topic.write(texts_of(&survey, id)).await;
        }
        if !time.is_zero() {
            sleep(pause).await;
            self.topic.write(vec![(claim, "ended".to_owned())]).await;
        }
        survey.failure.is_none().then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_keep_their_bytes() {
        let stored =
            r#"{"time":{"after":[[1,7],[[2,0],null]],"lag_ms":2},"public":[{"start":1,"end":3}]}"#;
        let check: PublicCheckNote = serde_json::from_str(stored).unwrap();
        assert_eq!(
            [0, 1, 2, 3].map(|at| check.public.has(at)),
            [false, true, true, false]
        );
        assert_eq!(text(String::new(), &check).1, stored);
    }
}
