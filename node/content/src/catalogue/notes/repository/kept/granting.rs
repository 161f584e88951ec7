//! Notes which pinned files a hub gives to a token.
//!
//! Each file has a grant of its own. A pin with too many files for that has one grant for all, which needs the answer
//! for each of them. One answer is enough only if the hub calls the repository ungated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::kept::{Standing, Token};
use dfnode_base::ambient::seed;
use dfnode_http::AUTHORIZATION_TTL;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::JobNote;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{File, Grant, Place};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::term::{Pin, TERM, Term};
use super::token::{Grants, Scope};
use crate::catalogue::notes::repository::job_listing::JobListing;
use crate::catalogue::notes::repository::{Repository, text};
use crate::catalogue::notes::state::{PARALLEL_QUESTIONS, Tally};
use crate::catalogue::notes::topic::key_of;

/// A host notes a grant again after this part of the pin's time, and at least once a minute.
const RENEWALS: u32 = 10;

/// A new pin that keeps access, while its files are read.
pub(crate) struct KeptPin {
    pub(crate) seconds: u64,
    /// When the job began.
    pub(crate) began: Instant,
    /// The sample for its term, with the hub's description.
    pub(crate) sample: (Place, File),
    pub(crate) listing: JobListing,
}

impl KeptPin {
    fn described(&self) -> JobListing {
        self.listing.clone().described(self.sample.1.clone())
    }
}

/// A caller with a token, and the pins that keep access to its repository.
struct Reader<'a> {
    caller: &'a Fetch,
    token: Token,
    pins: Vec<Pin>,
}

impl Repository {
    /// Whether a pin keeps access to the repository.
    pub(crate) async fn keeps_access(&self) -> bool {
        !self.terms().await.is_empty()
    }

    /// Renews the caller's access to the file at the place. The hub is asked, unless it has just answered with `grant`.
    #[dfnode_base::compiled_once]
    pub(crate) async fn renew_access(&self, caller: &Fetch, grant: Option<&Grant>) {
        let Some((token, pins)) = self.pins_for(caller).await else {
            return;
        };
        let reader = Reader {
            caller,
            token,
            pins,
        };
        let old = Box::pin(self.files_of_old_acceptance(&reader)).await;
        let revision = grant.map_or(&self.place.revision, |it| &it.file.revision);
        // A cookie may be what the hub has accepted.
        let has_cookie = caller
            .headers
            .iter()
            .any(|it| it.0.eq_ignore_ascii_case("cookie"));
        let asked = grant
            .filter(|it| !it.is_extended && !has_cookie)
            .map(|it| it.asked);
        self.renew(&reader, self.place.at(revision, &self.place.path), asked)
            .await;
        for files in old.chunks(PARALLEL_QUESTIONS) {
            let renewals = files.iter().map(|it| self.renew(&reader, it.clone(), None));
            let renewals: Vec<_> = renewals.collect();
            if join_all(renewals).await.contains(&None) {
                break;
            }
        }
    }

    /// The files that the token gets by an acceptance of release 0.5.0. Its first grant replaces that acceptance, so
    /// the hub is asked for each of them.
    async fn files_of_old_acceptance(&self, reader: &Reader<'_>) -> Vec<Place> {
        let _turn = self
            .notes
            .turns
            .enter(key_of(self.hashes_of(&reader.token)))
            .await;
        let mut files = Vec::new();
        for Pin {
            term,
            files: pinned,
        } in &reader.pins
        {
            let key = key_of((self.hashes_of(&reader.token), &pinned.id));
            // Of the files of one download, only the first does this.
            if term.is_old() && self.is_news(&hex::encode(key), "") {
                let verdicts = self.verdicts(&reader.token, &[], Reach::Keepers).await;
                if verdicts
                    .old_history(term.series)
                    .is_within(Duration::from_secs(term.seconds))
                {
                    files.extend(pinned.listing.held().map(|at| pinned.listing.place_at(at)));
                }
            }
        }
        files
    }

    /// The pins for which this host has no recent grant of `file`.
    async fn due<'a>(&self, reader: &'a Reader<'_>, file: &Place) -> Vec<&'a Pin> {
        let mut due = Vec::new();
        for pin in &reader.pins {
            let pause = AUTHORIZATION_TTL.min(Duration::from_secs(pin.term.seconds) / RENEWALS);
            let scopes = [Scope::File(file.path.clone()), pin.whole()];
            let verdicts = self.verdicts(&reader.token, &scopes, Reach::Here).await;
            let is_recent = |scope| verdicts.history(scope, pin.term.series).is_within(pause);
            if (pin.files.listing.holds(&file.path) || pin.whole() == Scope::Ungated)
                && !scopes.iter().any(is_recent)
            {
                due.push(pin);
            }
        }
        due
    }

    /// Notes the grant of `file`, for which the hub was `asked` or is asked now. Returns `None` if it gives none.
    #[dfnode_base::compiled_once]
    async fn renew(&self, reader: &Reader<'_>, file: Place, asked: Option<Instant>) -> Option<()> {
        let (notes, key) = (&self.notes, key_of(self.hashes_of(&reader.token)));
        let request = reader.token.alone_in(reader.caller);
        // While one answer may do for all files, the others wait for it.
        let turn = notes.turns.enter(key).await;
        let pins = self.due(reader, &file).await;
        let Some(first) = pins.first() else {
            return Some(());
        };
        let may_be_ungated =
            pins.iter().any(|it| it.term.is_ungated != Some(false)) && !notes.gated.has(&key);
        let turn = may_be_ungated.then_some(turn);
        let asked = match asked {
            Some(asked) => asked,
            None => notes.ask_hub(&request, &file, false).await.ok()?.asked,
        };
        let is_ungated = may_be_ungated && notes.is_ungated(&request, &file).await;
        if may_be_ungated && !is_ungated {
            notes.gated.insert(key, ());
        }
        let mut scopes = BTreeMap::new();
        for pin in &pins {
            if is_ungated {
                scopes.insert(pin.whole(), asked);
            } else if pin.files.listing.holds_few() {
                scopes.insert(Scope::File(file.path.clone()), asked);
            } else {
                scopes.extend(
                    self.tally(reader, pin, &file, asked)
                        .map(|it| (pin.each_file(), it)),
                );
            }
        }
        if first.files.listing.holds(&file.path) && Box::pin(self.earns_names(first, &file)).await {
            scopes.insert(Scope::Names, asked);
        }
        let _turn = match turn {
            Some(turn) => turn,
            None => notes.turns.enter(key).await,
        };
        self.write_grants(reader, first, scopes).await;
        Some(())
    }

    /// A public `file` does not earn the listing of a pin with private ones, because hubs hide their digests.
    async fn earns_names(&self, pin: &Pin, file: &Place) -> bool {
        let (commit, sample) = &pin.term.sample;
        let at = self.with_path(&file.path);
        let public = at.job_listings(commit, Reach::Here).await;
        public
            .first()
            .is_none_or(|it| !it.listing.holds(&file.path) || it.listing.holds(sample))
    }

    /// Counts the grant of a large pin's `file`. Returns the time of the oldest grant once all files have one.
    fn tally(
        &self,
        reader: &Reader<'_>,
        pin: &Pin,
        file: &Place,
        asked: Instant,
    ) -> Option<Instant> {
        let (all, listing) = (self.notes.tallies.lock(), &pin.files.listing);
        let key = key_of((self.hashes_of(&reader.token), &pin.files.id));
        let tally = all.get(&key).unwrap_or_else(|| {
            let lacking = listing.held().collect();
            Arc::new(Mutex::new(Tally {
                since: asked,
                lacking,
            }))
        });
        all.insert(key, Arc::clone(&tally));
        let mut tally = tally.lock();
        tally.lacking.remove(&listing.position(&file.path)?);
        tally.since = tally.since.min(asked);
        tally.lacking.is_empty().then(|| {
            all.remove(&key);
            tally.since
        })
    }

    /// Writes those of the grants that no refusal has overtaken, and sends them to the keepers in the background.
    async fn write_grants(
        &self,
        reader: &Reader<'_>,
        pin: &Pin,
        mut scopes: BTreeMap<Scope, Instant>,
    ) {
        let series = pin.term.series;
        let of_sample = [Scope::File(pin.term.sample.1.clone()), pin.whole()];
        let verdicts = self.verdicts(&reader.token, &of_sample, Reach::Here).await;
        scopes.retain(|_, asked| {
            !verdicts.has_refusal_since(*asked)
                && !self
                    .notes
                    .has_denied_since(reader.caller, &self.place, *asked)
        });
        if scopes.is_empty() {
            return;
        }
        let ages = of_sample.iter().filter_map(|scope| {
            let earlier = || verdicts.history(scope, series).unrefused_age();
            scopes.get(scope).map(Instant::elapsed).or_else(earlier)
        });
        let sample_age = ages.min();
        let texts = self.texts_of(
            &reader.token,
            &Grants {
                series,
                scopes,
                sample_age,
            },
        );
        self.topic.write_unsent(texts.clone()).await;
        let topic = self.topic.clone();
        self.notes
            .spawn(Box::pin(async move { topic.write(texts).await }));
    }

    /// The claim and the listing of a new `pin`.
    pub(crate) async fn for_keeping_job(&self, pin: &KeptPin) -> Option<Vec<JobNote>> {
        // Its claim must outrank those of all other pins.
        let mut times = vec![pin.seconds];
        times.extend(self.terms().await.iter().map(|it| it.seconds));
        let mut own = self.clone();
        own.topic = self.topic.of_pins(times);
        own.for_job(&pin.described()).await
    }

    /// The term of a `pin` that has been read to its end. This also notes the grants of its `author`.
    pub(crate) async fn term_for_job(&self, author: &Fetch, pin: &KeptPin) -> Option<Vec<JobNote>> {
        let (token, sample, listing) = (Token::of(author)?, &pin.sample.0, pin.described());
        let series = self.terms().await.first().map_or_else(seed, |it| it.series);
        let is_ungated = self.notes.is_ungated(&token.alone_in(author), sample).await;
        let term = Term {
            seconds: pin.seconds,
            series,
            sample: (sample.revision.clone(), sample.path.clone()),
            is_ungated: Some(is_ungated),
        };
        // Nobody has noted refusals while the job was read.
        if self.ask(author, &token, sample).await == Standing::Accepted {
            let mut scopes = vec![Scope::Names, term.whole(&listing.id()?)];
            // These outlast a pin of another commit that replaces this one.
            if !is_ungated && listing.holds_few() {
                scopes.extend(
                    listing
                        .held()
                        .map(|at| Scope::File(listing.place_at(at).path)),
                );
            }
            let grants = Grants {
                series,
                scopes: scopes.into_iter().map(|it| (it, pin.began)).collect(),
                sample_age: Some(pin.began.elapsed()),
            };
            self.topic.write(self.texts_of(&token, &grants)).await;
        }
        self.topic.for_job(vec![text(TERM.to_owned(), &term)]).await
    }
}
