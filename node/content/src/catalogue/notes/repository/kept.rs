//! The notes of pins that keep access alive. [`dfnode_api::access::kept`] has the rule.
//!
//! Such a pin carries a [`Term`], and has its other notes under [names of their own](super::Topic::of_pins), which only
//! an admitted caller's search reads. While a repository has a term, hosts note when its hub accepts and refuses each
//! token. The names of those notes have the token's hash under the cluster key.

use std::time::Duration;

use dfnode_api::access::kept::{History, Standing, Token};
use dfnode_base::ambient::seed;
use dfnode_http::Lapse;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::JobNote;
use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{Class, File, Hub, Place, is_hash, may_be_on_display};
use dfnode_tracker::{Extent, SourceFailure};
use serde::{Deserialize, Serialize};
use tokio::select;
use tokio::time::Instant;

use super::refusals::IS_ASKING;
use super::{AFRESH, Repository, Wanted, text};
use crate::catalogue::notes::state::Notes;
use crate::catalogue::notes::topic::key_of;
use crate::catalogue::notes::tree::Tree;

const TERM: &str = "keeps access";
/// No note has this name, so a search that includes it does not end at the keepers.
const NOWHERE: &str = "nowhere";
/// A host notes a token's acceptance again after this part of the shortest time, and at least once a minute.
const RENEWALS: u32 = 10;
const MAX_TERM_BYTES: usize = 16 * 1024;

/// What a pin says about access to one repository.
#[derive(Serialize, Deserialize)]
struct Term {
    seconds: u64,
    /// Pins that overlap in time have the same. An acceptance counts only in its series, because nobody notes refusals
    /// between two series.
    series: u64,
    /// The revision and path of a file that needs a token.
    sample: (String, String),
}

/// The text of the note that a hub has accepted a token.
#[derive(Serialize, Deserialize)]
struct Acceptance {
    series: u64,
    /// How long before the note the hub was asked.
    lag_ms: u64,
}

/// The youngest notes about one token.
struct Verdicts {
    accepted: Option<(Acceptance, Duration)>,
    refused: Option<Duration>,
}

impl Verdicts {
    /// The ages were read at different moments, which lie up to `spread` apart.
    fn history(&self, series: u64, spread: Duration) -> History {
        // A note from the future has no age.
        let counts = |it: &&(Acceptance, Duration)| it.0.series == series && !it.1.is_zero();
        let accepted = self.accepted.as_ref().filter(counts).map(|(it, age)| {
            age.saturating_add(Duration::from_millis(it.lag_ms))
                .saturating_add(spread)
        });
        History {
            accepted,
            refused: self.refused,
        }
    }
}

impl Repository {
    /// The terms of the current pins.
    async fn terms(&self) -> Vec<Term> {
        let mut terms = Vec::new();
        for note in self.topic.find(TERM, Reach::Here).await.of_pins {
            let json = self.topic.whole(&note, MAX_TERM_BYTES).await;
            terms.extend(json.and_then(|it| serde_json::from_str::<Term>(&it).ok()));
        }
        terms.sort_by_key(|it| it.series);
        terms
    }

    /// The caller's token, and the terms, of which there is at least one.
    async fn concerning(&self, caller: &Fetch) -> Option<(Token, Vec<Term>)> {
        let token = Token::of(caller)?;
        let terms = Box::pin(self.terms()).await;
        (!terms.is_empty()).then_some((token, terms))
    }

    /// The names of a token's acceptance and refusal under each cluster key, the current one first.
    fn names_of(&self, token: &Token) -> Vec<[String; 2]> {
        let digest = token.digest(self.topic.url.as_str());
        let ids = self.notes.node.hooks().notes().ids(&digest);
        ids.map(|id| ["accepted", "refused"].map(|it| format!("{it} {}", hex::encode(id))))
            .collect()
    }

    async fn verdicts(&self, token: &Token, reach: Reach) -> Verdicts {
        let mut names = self.names_of(token).concat();
        names.push(NOWHERE.to_owned());
        let found = self.topic.find_all(&names, reach).await;
        let youngest = |at: usize| {
            let notes = found.iter().skip(at).step_by(2);
            notes
                .filter_map(|it| it.youngest.as_ref())
                .min_by_key(|it| it.age)
        };
        Verdicts {
            accepted: youngest(0)
                .and_then(|it| Some((serde_json::from_str(&it.text).ok()?, it.age))),
            refused: youngest(1).map(|it| it.age),
        }
    }

    fn sample(&self, terms: &[Term]) -> Option<Place> {
        let (revision, path) = &terms.first()?.sample;
        Some(self.place.at(revision, path))
    }

    /// Asks the hub for a `file` that exists, with only the token, and notes a refusal. No earlier answer is reused.
    #[dfnode_base::compiled_once]
    async fn ask(&self, caller: &Fetch, token: &Token, file: &Place) -> Standing {
        let (node, mut request, mut file) =
            (&self.notes.node, token.alone_in(caller), file.clone());
        let is_described = file.hub != Hub::HuggingFace;
        // A description is reused only for a commit.
        if is_described && is_hash(&file.revision) {
            file = file.at(file.hub.default_revision(), &file.path);
        }
        let Ok(url) = file.url() else {
            return Standing::Undecided;
        };
        request.url = url;
        let (source, read) = (
            node.sources().source(),
            request.for_source(Extent::Probe, Vec::new()),
        );
        let asking = async {
            let is_given = if is_described {
                node.describe(&request, &file, AFRESH).await.map(|_| true)
            } else {
                // A page for logins has status 200 too.
                let head = source.head_at_hub(&read, &file).await;
                head.map(|it| it.contains_key("x-repo-commit"))
            };
            if is_given == Err(SourceFailure::NotFound)
                && source.is_hub_replaced(&read, &file).await
            {
                return Standing::Down;
            }
            match is_given {
                Ok(true) => Standing::Accepted,
                Ok(false) => Standing::Undecided,
                Err(failure) => Standing::of(&failure),
            }
        };
        let standing = select! {
            biased;
            standing = IS_ASKING.scope((), Box::pin(asking)) => standing,
            lapse = Box::pin(source.lapse(&read, Notes::wait_of_clients())) => standing_after(lapse),
        };
        if standing == Standing::Refused {
            self.write_refusal(token).await;
        }
        standing
    }

    /// Whether the last that a reachable host has noted of the token is an acceptance.
    async fn is_accepted(&self, token: &Token) -> bool {
        let is_known =
            |reach| Box::pin(async move { self.verdicts(token, reach).await.accepted.is_some() });
        is_known(Reach::Here).await || is_known(Reach::Wide).await
    }

    /// Also erases the acceptance wherever the refusal arrives, so that no clock can reorder the two there.
    ///
    /// A token without an acceptance gets no note, because made-up tokens would push all other notes out.
    pub(super) async fn write_refusal(&self, token: &Token) {
        if !self.is_accepted(token).await {
            return;
        }
        let names = self.names_of(token).into_iter().take(1).flatten();
        let texts: Vec<_> = names.map(|name| (name, String::new())).collect();
        // The caller does not wait for the keepers, who are not sent a note that has an age.
        let here = texts.iter().map(|(name, text)| {
            let mut note = Note::new(text.clone());
            (note.age, note.travels) = (Duration::from_millis(1), true);
            (name.clone(), note)
        });
        let here = here.collect();
        Box::pin(self.notes.node.write_notes(&self.topic.url, here)).await;
        let topic = self.topic.clone();
        self.notes
            .spawn(Box::pin(async move { topic.write(texts).await }));
        self.notes.node.hooks().notes().save().await;
    }

    /// Notes the token's acceptance, if the hub gives it `file`. Returns whether it does.
    async fn confirm_token(
        &self,
        caller: &Fetch,
        token: &Token,
        file: &Place,
        series: u64,
    ) -> bool {
        let asked = Instant::now();
        let is_accepted = self.ask(caller, token, file).await == Standing::Accepted;
        if is_accepted && let Some([name, _]) = self.names_of(token).into_iter().next() {
            let lag_ms = u64::try_from(asked.elapsed().as_millis()).unwrap_or(u64::MAX);
            let acceptance = Acceptance { series, lag_ms };
            self.topic.write(vec![text(name, &acceptance)]).await;
        }
        is_accepted
    }

    /// Renews the access of a caller to whom the file at the place has been described, at `revision`.
    ///
    /// That description may have come from memory, after another host's refusal, so the hub is asked again. It is
    /// asked for the pin's sample, because it may give the caller's file to anybody.
    #[dfnode_base::compiled_once]
    pub(crate) async fn saw_acceptance(&self, caller: &Fetch, revision: &str, class: Class) {
        let Some((token, terms)) = self.concerning(caller).await else {
            return;
        };
        let file = self.place.at(revision, &self.place.path);
        if may_be_on_display(&file.path) {
            return;
        }
        let (notes, series) = (&self.notes, terms[0].series);
        let shortest = terms.iter().map(|it| it.seconds).min().unwrap_or(0);
        let pause = Duration::from_secs(shortest) / RENEWALS;
        let key = key_of(self.names_of(&token));
        let _turn = notes.turns.enter(key).await;
        let last = self.verdicts(&token, Reach::Here).await.accepted;
        let is_recent = notes.renewed.younger_than(pause, &key).is_some()
            && last.is_some_and(|it| it.0.series == series && it.1 < pause);
        if is_recent || self.is_public(caller, &file, class).await {
            return;
        }
        // The hub may have dropped the pinned commit from its history.
        let (pinned, path) = &terms[0].sample;
        let mut revisions = vec![pinned.as_str(), revision];
        revisions.dedup();
        for revision in revisions {
            let sample = self.place.at(revision, path);
            if self.confirm_token(caller, &token, &sample, series).await {
                notes.renewed.insert(key, ());
                return;
            }
        }
    }

    /// Ends the access of a token, if it has any and the hub refuses it now.
    pub(super) async fn ask_again(&self, caller: &Fetch, token: &Token) {
        if self.is_accepted(token).await
            && let Some(sample) = self.sample(&self.terms().await)
        {
            self.ask(caller, token, &sample).await;
        }
    }

    /// Whether this host has a note of the file at the place that may be for this caller. This admits nobody.
    pub(crate) async fn knows_file(&self, caller: &Fetch) -> bool {
        let mut all = vec![self.clone()];
        if let Some((_, terms)) = self.concerning(caller).await {
            let mut kept = self.clone();
            kept.topic = self
                .topic
                .of_pins(terms.iter().map(|it| it.seconds).collect());
            all.push(kept);
        }
        for repository in all {
            let recalled = repository.recall_file(Wanted::File, Reach::Here).await;
            if recalled.is_some_and(|it| it.file.is_some()) {
                return true;
            }
        }
        false
    }

    /// The notes that answer this caller: those of the pins that admit it, if any, or else the public ones.
    ///
    /// Unless the hub has had a `lapse`, the node asks it once more, because a caller can make its own request fail.
    #[dfnode_base::compiled_once]
    pub async fn for_caller(&self, caller: &Fetch, lapse: Option<Lapse>) -> Self {
        let mut chosen = self.clone();
        let Some((token, terms)) = self.concerning(caller).await else {
            return chosen;
        };
        let standing = match (lapse, self.sample(&terms)) {
            (Some(lapse), _) => standing_after(lapse),
            (None, Some(sample)) => self.ask(caller, &token, &sample).await,
            (None, None) => Standing::Undecided,
        };
        let began = Instant::now();
        let verdicts = self.verdicts(&token, Reach::Wide).await;
        let spread = began.elapsed();
        let admitting = terms.iter().filter(|term| {
            let history = verdicts.history(term.series, spread);
            history.admits(Duration::from_secs(term.seconds), standing)
        });
        let mut times: Vec<_> = admitting.map(|it| it.seconds).collect();
        times.sort_unstable();
        times.dedup();
        if !times.is_empty() {
            chosen.topic = self.topic.of_pins(times);
        }
        chosen
    }

    /// Like [`Self::for_job`], for a pin that keeps access for so many `seconds`.
    pub(crate) async fn for_keeping_job(
        &self,
        seconds: u64,
        file: File,
        tree: Option<Tree>,
    ) -> Option<Vec<JobNote>> {
        // Its claim must outrank those of all other pins.
        let mut times = vec![seconds];
        times.extend(self.terms().await.iter().map(|it| it.seconds));
        let mut own = self.clone();
        own.topic = self.topic.of_pins(times);
        own.for_job(file, tree).await
    }

    /// The term of a pin that has been read to its end. The hub refuses the file at the place to callers without a token.
    /// This also notes the acceptance of the pin's `author`.
    pub(crate) async fn term_for_job(&self, author: &Fetch, seconds: u64) -> Option<Vec<JobNote>> {
        let series = self.terms().await.first().map_or_else(seed, |it| it.series);
        self.confirm_token(author, &Token::of(author)?, &self.place, series)
            .await;
        let term = Term {
            seconds,
            series,
            sample: (self.place.revision.clone(), self.place.path.clone()),
        };
        self.topic.for_job(vec![text(TERM.to_owned(), &term)]).await
    }
}

const fn standing_after(lapse: Lapse) -> Standing {
    match lapse {
        Lapse::Down => Standing::Down,
        Lapse::Late => Standing::Undecided,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_keep_their_bytes() {
        let stored = r#"{"seconds":60,"series":7,"sample":["c","f"]}"#;
        let term: Term = serde_json::from_str(stored).unwrap();
        assert_eq!(text(String::new(), &term).1, stored);
    }

    #[test]
    fn an_acceptance_is_as_old_as_it_can_be() {
        for (series, age_ms, expected) in [(7, 100, Some(123)), (8, 100, None), (7, 0, None)] {
            let acceptance = serde_json::from_str(r#"{"series":7,"lag_ms":20}"#).unwrap();
            let verdicts = Verdicts {
                accepted: Some((acceptance, Duration::from_millis(age_ms))),
                refused: None,
            };
            let history = verdicts.history(series, Duration::from_millis(3));
            assert_eq!(history.accepted, expected.map(Duration::from_millis));
        }
    }
}
