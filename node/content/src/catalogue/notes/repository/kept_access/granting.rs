//! Notes which pinned files a hub gives to a token.
//!
//! Each file has a grant of its own, unless its pin has too many. A token that was given every file also gets one grant
//! for all, which outlasts those in a full book of notes. One answer is enough only if the hub calls the repository ungated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::kept_access::{GrantHistory, Token, TokenStatus};
use dfnode_api::sources::RETRY_PAUSES;
use dfnode_base::ambient::{seed, unix_millis};
use dfnode_http::AUTHORIZATION_TTL;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{File, Grant, HubPath};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::pin_terms::{AccessPin, AccessTerm, TERM};
use super::token::{GrantedFiles, LatestTokenNotes};
use crate::catalogue::notes::note_topic::key_of;
use crate::catalogue::notes::repository::job_listing::JobListing;
use crate::catalogue::notes::repository::{Repository, lag_ms, text};
use crate::catalogue::notes::state::{PARALLEL_QUESTIONS, TokenGrantProgress};

/// A host notes a grant again after this part of the pin's time, and at least once a minute.
const RENEWALS: u32 = 10;

/// A new pin that keeps access, while its files are read.
pub(crate) struct PendingAccessPin {
    pub(crate) seconds: u64,
    /// When the job began.
    pub(crate) began: Instant,
    /// The sample for its term, with the hub's description.
    pub(crate) sample: (HubPath, File),
    pub(crate) listing: JobListing,
}

impl PendingAccessPin {
    fn described(&self) -> JobListing {
        self.listing.clone().described(self.sample.1.clone())
    }
}

/// A caller with a token, and one pin that keeps access to its repository.
struct TokenCaller<'a> {
    caller: &'a Fetch,
    token: &'a Token,
    pin: &'a AccessPin,
    /// What the keepers knew of the token when the caller came.
    known: LatestTokenNotes,
}

impl TokenCaller<'_> {
    /// Whether the token gets the whole pin by an acceptance of release 0.5.0.
    fn has_old_acceptance(&self) -> bool {
        let term = &self.pin.term;
        term.is_old()
            && self
                .known
                .old_history(term.series)
                .is_within(Duration::from_secs(term.seconds))
    }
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
        // A cookie may be what the hub has accepted.
        let has_cookie = caller
            .headers
            .iter()
            .any(|it| it.0.eq_ignore_ascii_case("cookie"));
        let grant = grant.filter(|it| !it.is_extended && !has_cookie);
        for pin in &pins {
            let other = grant.and_then(|it| self.other_version(pin, it));
            if other.is_some() || self.is_due(&token, pin, &self.place.path).await {
                let known = self
                    .verdicts(&token, &pin.of_sample(), Reach::Keepers)
                    .await;
                let reader = TokenCaller {
                    caller,
                    token: &token,
                    pin,
                    known,
                };
                if let Some(other) = other {
                    self.write_grants(&reader, [other].into(), reader.has_old_acceptance())
                        .await;
                }
                self.renew(&reader, self.place.path.clone(), grant).await;
                Box::pin(self.check_old_acceptance(&reader)).await;
            }
        }
    }

    /// The `grant` of a model's file that `pin` lacks. It counts once a later pin has that file.
    fn other_version(&self, pin: &AccessPin, grant: &Grant) -> Option<(GrantedFiles, Instant)> {
        let (path, digest, listing) = (
            &self.place.path,
            grant.file.digest.clone()?,
            &pin.files.listing,
        );
        let is_other = listing.digest_of(path) != Some(digest.as_str());
        (is_other
            && self.takes_notes()
            && listing.holds_few()
            && pin.whole() != GrantedFiles::Ungated)
            .then(|| (GrantedFiles::File(path.clone(), digest), grant.asked))
    }

    /// Asks for each file that the token gets by an acceptance of release 0.5.0. A refusal ends that acceptance, and
    /// the grants replace it once the hub has answered for all.
    async fn check_old_acceptance(&self, reader: &TokenCaller<'_>) {
        let (files, began) = (&reader.pin.files, Instant::now());
        let name = format!("{:?} {}", self.hashes_of(reader.token), files.id);
        // Of the files of one download, only the first does this.
        if !reader.has_old_acceptance() || !self.is_news(&name, "") {
            return;
        }
        let held: Vec<_> = files.listing.held().collect();
        for some in held.chunks(PARALLEL_QUESTIONS) {
            let renewals = some
                .iter()
                .map(|at| self.renew(reader, files.listing.place_at(*at).path, None));
            let renewals: Vec<_> = renewals.collect();
            if join_all(renewals).await.contains(&None) {
                return;
            }
        }
        self.write_grants(reader, [(GrantedFiles::Listing, began)].into(), false)
            .await;
    }

    /// Whether a grant of the file at `path` would count for `pin`, and this host has no recent one.
    async fn is_due(&self, token: &Token, pin: &AccessPin, path: &str) -> bool {
        if !pin.files.listing.holds(path) && pin.whole() != GrantedFiles::Ungated {
            return false;
        }
        let pause = AUTHORIZATION_TTL.min(Duration::from_secs(pin.term.seconds) / RENEWALS);
        let scopes = [pin.file(path), pin.whole()];
        let verdicts = self.verdicts(token, &scopes, Reach::Here).await;
        // Hosts may disagree on the order of a grant and a refusal that are close.
        let is_recent =
            |it: GrantHistory| it.is_within(pause) && !verdicts.has_refusal_within(2 * pause);
        !scopes
            .iter()
            .any(|it| is_recent(verdicts.history(it, pin.term.series)))
    }

    /// Notes the grant of the pinned file at `path`. The hub is asked for it, unless `grant` is for the same bytes.
    /// Returns `None` if it gives none.
    #[dfnode_base::compiled_once]
    async fn renew(
        &self,
        reader: &TokenCaller<'_>,
        path: String,
        grant: Option<&Grant>,
    ) -> Option<()> {
        let TokenCaller {
            caller, token, pin, ..
        } = *reader;
        let (notes, key) = (&self.notes, key_of(self.hashes_of(token)));
        let (request, listing) = (token.alone_in(caller), &pin.files.listing);
        let file = self.place.at(&listing.place.revision, &path);
        // While one answer may do for all files, the others wait for it.
        let turn = notes.turns.enter(key).await;
        if !self.is_due(token, pin, &path).await {
            return Some(());
        }
        // The answer for one file undoes no refusal of another.
        let may_extend = pin.term.is_ungated != Some(false)
            && !notes.gated.has(&key)
            && !reader.known.has_refusal()
            && !notes.has_refused_files(caller, &file);
        let turn = may_extend.then_some(turn);
        let is_ungated = may_extend && notes.is_ungated(&request, &self.place).await;
        if may_extend && !is_ungated {
            notes.gated.insert(key, ());
        }
        let counts =
            |it: &Grant| is_ungated || it.file.digest.as_deref() == listing.digest_of(&path);
        let asked = match grant.filter(|it| counts(it)) {
            Some(grant) => grant.asked,
            None if !is_ungated && !listing.holds(&path) => return None,
            None => {
                notes
                    .ask_hub(&request, &file, false)
                    .await
                    .ok()
                    .filter(counts)?
                    .asked
            }
        };
        let mut scopes = BTreeMap::new();
        if is_ungated {
            scopes.insert(pin.whole(), asked);
        } else {
            scopes.extend(listing.holds_few().then(|| (pin.file(&path), asked)));
            if let Some(since) = self.tally(reader, &file, asked) {
                scopes.extend([(pin.each_file(), since), (GrantedFiles::Listing, asked)]);
            }
        }
        if listing.holds_few() && listing.holds(&path) && Box::pin(self.may_list(pin, &file)).await
        {
            scopes.insert(GrantedFiles::Listing, asked);
        }
        let _turn = match turn {
            Some(turn) => turn,
            None => notes.turns.enter(key).await,
        };
        self.write_grants(reader, scopes, reader.has_old_acceptance())
            .await;
        Some(())
    }

    /// Whether a reader of `file` may list `pin`. A public file does not show private ones, whose digests hubs hide.
    async fn may_list(&self, pin: &AccessPin, file: &HubPath) -> bool {
        let (commit, sample) = &pin.term.sample;
        let at = self.with_path(&file.path);
        let public = at.job_listings(commit, Reach::Here).await;
        public
            .first()
            .is_none_or(|it| !it.listing.holds(&file.path) || it.listing.holds(sample))
    }

    /// Counts the grant of a pinned `file`. Returns the time of the oldest grant once all files have one.
    fn tally(&self, reader: &TokenCaller<'_>, file: &HubPath, asked: Instant) -> Option<Instant> {
        let pin = reader.pin;
        let (all, listing) = (self.notes.tallies.lock(), &pin.files.listing);
        let key = key_of((self.hashes_of(reader.token), &pin.files.id));
        let is_usable = |it: &Arc<Mutex<TokenGrantProgress>>| {
            let since = it.lock().since;
            !reader.known.has_refusal_since(since) && since.elapsed().as_secs() < pin.term.seconds
        };
        let tally = all.get(&key).filter(is_usable).unwrap_or_else(|| {
            let lacking = listing.held().collect();
            Arc::new(Mutex::new(TokenGrantProgress {
                since: asked,
                since_unix_ms: unix_millis().saturating_sub(lag_ms(asked)),
                lacking,
            }))
        });
        all.insert(key, Arc::clone(&tally));
        let mut tally = tally.lock();
        tally.lacking.remove(&listing.position(&file.path)?);
        tally.since = tally.since.min(asked);
        if !tally.lacking.is_empty() {
            return None;
        }
        all.remove(&key);
        let age = Duration::from_millis(unix_millis().saturating_sub(tally.since_unix_ms));
        Some(tally.since.min(Instant::now().checked_sub(age)?))
    }

    /// Writes those of the grants that no later answer has overtaken, and sends them to the keepers in the background.
    async fn write_grants(
        &self,
        reader: &TokenCaller<'_>,
        mut scopes: BTreeMap<GrantedFiles, Instant>,
        leaves_acceptance: bool,
    ) {
        let (series, of_sample) = (reader.pin.term.series, reader.pin.of_sample());
        let verdicts = self.verdicts(reader.token, &of_sample, Reach::Here).await;
        scopes.retain(|scope, asked| {
            let has_later =
                |it: &LatestTokenNotes| it.history(scope, series).is_within(asked.elapsed());
            // A tally may have begun long ago.
            let is_stale = matches!(scope, GrantedFiles::Pin(_))
                && (has_later(&verdicts) || has_later(&reader.known));
            !is_stale
                && !verdicts.has_refusal_since(*asked)
                && !self
                    .notes
                    .has_denied_since(reader.caller, &self.place, *asked)
        });
        if scopes.is_empty() {
            return;
        }
        let ages = of_sample.iter().flat_map(|scope| {
            let age = |it: &LatestTokenNotes| it.history(scope, series).unrefused_age();
            [
                scopes.get(scope).map(Instant::elapsed),
                age(&verdicts),
                age(&reader.known),
            ]
        });
        let sample_age = ages.flatten().min();
        let mut texts = self.grant_texts(reader.token, series, &scopes, verdicts.refusal_id);
        if !leaves_acceptance {
            texts.extend(self.acceptance_text(reader.token, series, sample_age));
        }
        self.notes.write_soon(&self.topic, texts).await;
    }

    /// The claim and the listing of a new `pin`.
    pub(crate) async fn for_keeping_job(&self, pin: &PendingAccessPin) -> Option<Vec<JobNote>> {
        // Its claim must outrank those of all other pins.
        let mut times = vec![pin.seconds];
        times.extend(self.terms().await.iter().map(|it| it.seconds));
        let mut own = self.clone();
        own.topic = self.topic.of_pins(times);
        own.for_job(&pin.described()).await
    }

    /// The term of a `pin` that has been read to its end. This also notes the grants of its `author`.
    pub(crate) async fn term_for_job(
        &self,
        author: &Fetch,
        pin: &PendingAccessPin,
    ) -> Option<Vec<JobNote>> {
        let (token, sample, listing) = (Token::of(author)?, &pin.sample.0, pin.described());
        let (earlier, request) = (self.terms().await, token.alone_in(author));
        let series = earlier.first().map_or_else(seed, |it| it.series);
        let mut is_ungated = self.notes.is_ungated(&request, sample).await;
        // A failed question looks like a gate, which would end the access of all other tokens.
        for pause in RETRY_PAUSES {
            if !is_ungated && earlier.iter().any(|it| it.is_ungated == Some(true)) {
                sleep(pause).await;
                is_ungated = self.notes.is_ungated(&request, sample).await;
            }
        }
        let term = AccessTerm {
            seconds: pin.seconds,
            series,
            sample: (sample.revision.clone(), sample.path.clone()),
            is_ungated: Some(is_ungated),
        };
        // Nobody has noted refusals while the job was read.
        if self.ask(author, &token, sample).await == TokenStatus::Accepted {
            let mut scopes = vec![GrantedFiles::Listing, term.whole(&listing.id()?)];
            // A later pin has no lineage if a host with release 0.5.0 makes it.
            if !is_ungated && listing.holds_few() {
                scopes.extend(
                    listing
                        .held()
                        .map(|at| GrantedFiles::file(&listing, &listing.place_at(at).path)),
                );
            }
            let scopes = scopes.into_iter().map(|it| (it, pin.began)).collect();
            let verdicts = self.verdicts(&token, &[], Reach::Keepers).await;
            let after = verdicts
                .refusal_id
                .filter(|_| !verdicts.has_refusal_since(pin.began));
            let mut texts = self.grant_texts(&token, series, &scopes, after);
            texts.extend(self.acceptance_text(&token, series, Some(pin.began.elapsed())));
            self.topic.write(texts).await;
        }
        let mut texts = vec![text(TERM.to_owned(), &term)];
        texts.extend(self.lineage_text(&listing).await);
        self.topic.for_job(texts).await
    }
}
