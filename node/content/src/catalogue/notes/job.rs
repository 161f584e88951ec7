//! Collects the notes that a job carries, on the host that reads its sources.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfnode_api::access::kept::Token;
use dfnode_api::sources::with_retries;
use dfnode_node::OutagePulls;
use dfnode_node::get::Fetch;
use dfnode_node::hooks::JobNote;
use dfnode_source::hubs::{self, Lack, Place, Question};
use dfnode_source::{Redacted, is_web};
use dfnode_tracker::SourceFailure;
use futures::future::try_join_all;
use tracing::warn;

use super::folder;
use super::noting::guarded_item;
use super::repository::{AFRESH, Repository, anonymous};
use super::state::Notes;
use super::tree::Tree;
use crate::image::Part;
use crate::resolve::{Contents, File, Source};

const UNFIT: &str = "its listing is too long, or leads out of the folder";
/// How many files of a gated repository are asked for at once.
const PARALLEL_QUESTIONS: usize = 16;
const IN_DETAIL: Question = Question {
    max_age: Duration::ZERO,
    wants_details: true,
};

/// What a hub does without a login.
#[derive(Clone)]
enum Shown {
    /// It gives all files, and describes the sample so.
    All(hubs::File),
    /// It refuses this file.
    Not(Place),
}

/// What `resolve` has found for one name of a job. It holds the credentials of the job's author.
pub struct Subject {
    source: Source,
    /// The request for its URL, as the node sends it.
    sent: Option<Fetch>,
    parts: Vec<Part>,
    tree: Option<Tree>,
    /// The version of a folder's listing, once that has been noted.
    noted: Option<String>,
    /// The file of the found commit that shows whether a hub wants a login.
    sample: Option<Place>,
    shown: OnceLock<Shown>,
    /// For how many seconds its pin keeps access, if the hub wants a token.
    access_seconds: Option<u64>,
}

impl Subject {
    /// Takes the listing out of `contents`. `sent` is what the node makes of [`Contents::request`].
    pub fn of(contents: &mut Contents, sent: Option<Fetch>) -> Option<Self> {
        let tree = contents.tree.take();
        let mut sample = None;
        if let Some(sent) = &sent
            && let Some(Ok(place)) = Place::of(&sent.url)
        {
            let revision = contents.version.as_ref().unwrap_or(&place.revision);
            let found = place.at(revision, &place.path);
            sample = match &tree {
                Some(tree) => sample_of(&found, tree, sent.has_credentials()),
                None => contents.files.first()?.is_named().then_some(found),
            };
        }
        let parts = contents.files.iter().filter_map(File::part);
        Some(Self {
            source: contents.files.first()?.source.clone(),
            sent,
            parts: parts.cloned().collect(),
            tree,
            noted: None,
            sample,
            shown: OnceLock::new(),
            access_seconds: None,
        })
    }

    /// Makes its pin keep access for so many `seconds`.
    ///
    /// # Errors
    /// With the reason, if that is impossible.
    pub fn keep_access(&mut self, notes: &Notes, seconds: u64) -> Result<(), &'static str> {
        if notes.node.settings().outage_pulls() == OutagePulls::Off {
            return Err("outage-pulls is off on this host");
        }
        let token = self.sent.as_ref().and_then(Token::of);
        token.ok_or("--keep-access needs a token, not a password")?;
        let sample = self.sample.as_ref();
        sample.ok_or("a hub may show all of its files to anybody, so none proves access")?;
        self.access_seconds = Some(seconds);
        Ok(())
    }

    /// Its private repository, and the note that admits callers to it.
    async fn term(&self, notes: &Arc<Notes>) -> Option<(Repository, Vec<JobNote>)> {
        let (seconds, sent) = (self.access_seconds?, self.sent.as_ref()?);
        let Shown::Not(sample) = self.shown.get()? else {
            return None;
        };
        let sample = Repository::of(notes, sample, sent.cacert.as_deref())?;
        let term = sample.term_for_job(sent, seconds).await?;
        Some((sample, term))
    }

    /// See [`File::has_exact_listing`].
    pub fn has_exact_listing(&self) -> bool {
        self.source.has_exact_listing()
    }

    /// Why the listing of its folder cannot be kept for an outage, with the remedy.
    pub fn listing_fault(&self) -> Option<&'static str> {
        let (Source::Listed(..), Some(sent)) = (&self.source, &self.sent) else {
            return None;
        };
        let Some(tree) = &self.tree else {
            return Some("its listing is too long; pin its subfolders");
        };
        (is_web(&sent.url) && !folder::is_inside(sent, tree))
            .then_some("its listing leads out of the folder; if its URL redirects, pin the target")
    }

    /// Whether it may need a login, so that it will not be served during an outage. `None` if that cannot be told yet.
    #[dfnode_base::compiled_once]
    pub async fn is_private(&self, notes: &Notes) -> Option<bool> {
        if let Source::Image(_, reader, _) = &self.source {
            return reader.is_private().await;
        }
        let sent = self.sent.as_ref()?;
        if !sent.has_credentials() {
            return Some(false);
        }
        let Some(sample) = &self.sample else {
            return Some(true);
        };
        let shown = self.ask_hub(notes, sent, sample, self.tree.as_ref()).await;
        Some(matches!(shown.ok()?, Shown::Not(_)))
    }

    /// Asks for the sample without a login, unless the hub has already answered that. If a gated repository gives it,
    /// all files of the `tree` are asked for, because a mirror may give them to anybody too.
    async fn ask_hub(
        &self,
        notes: &Notes,
        sent: &Fetch,
        sample: &Place,
        tree: Option<&Tree>,
    ) -> Result<Shown, SourceFailure> {
        if let Some(shown) = self.shown.get() {
            return Ok(shown.clone());
        }
        let mut shown = show(notes, sent, sample.clone(), IN_DETAIL).await?;
        if let (Shown::All(_), Some(tree), Some(Ok(folder))) = (&shown, tree, Place::of(&sent.url))
            && notes.may_be_gated(sent, sample, Lack::Lately).await
            && let Some(file) =
                first_refused(notes, sent, folder.at(&sample.revision, &folder.path), tree).await?
        {
            shown = Shown::Not(file);
        }
        Ok(self.shown.get_or_init(|| shown).clone())
    }

    /// The notes of a folder or a hub's file, whose author has asked for `named`. A private one has none, unless its pin
    /// keeps access.
    async fn notes(&mut self, notes: &Arc<Notes>, named: &Fetch) -> Result<Vec<JobNote>, String> {
        let tree = self.tree.take();
        if tree.is_none() && matches!(self.source, Source::Listed(..)) {
            return Err(UNFIT.to_owned());
        }
        let sent = self.sent.as_ref().ok_or("its source has failed")?;
        let Some(place) = Place::of(&sent.url).transpose()? else {
            return Ok(match tree {
                Some(tree) if !sent.has_credentials() => {
                    let all = folder::for_job(notes, sent, &tree).await.ok_or(UNFIT)?;
                    self.noted = Some(tree.version());
                    all
                }
                Some(_) | None => Vec::new(),
            });
        };
        let sample = self.sample.as_ref();
        let sample = sample.ok_or("none of its files shows whether the hub wants a login")?;
        let shown = with_retries(|_| self.ask_hub(notes, sent, sample, tree.as_ref())).await;
        let shown = shown.map_err(|error| error.to_string())?;
        let repository = |place: &Place| Repository::of(notes, place, sent.cacert.as_deref());
        let mut all = match (repository(&place), shown, self.access_seconds) {
            (Some(own), Shown::All(file), _) => own.for_job(file, tree).await.ok_or(UNFIT)?,
            (Some(own), Shown::Not(sample), Some(seconds)) => {
                let mut request = sent.clone();
                request.url = sample.url()?;
                let file = with_retries(|_| notes.node.describe(&request, &sample, IN_DETAIL));
                let file = Box::pin(file).await.map_err(|error| error.to_string())?;
                let kept = Box::pin(own.for_keeping_job(seconds, file, tree)).await;
                return Ok(kept.ok_or(UNFIT)?);
            }
            (None, ..) | (_, Shown::Not(_), None) => return Ok(Vec::new()),
        };
        if let Some(Ok(mut short)) = Place::of(&named.url)
            && short.repository != place.repository
        {
            short.endpoint.clone_from(&place.endpoint);
            if let Some(short) = repository(&short) {
                let full_name = short.full_name_for_job(place.repository.clone()).await;
                all.extend(full_name.ok_or(UNFIT)?);
            }
        }
        Ok(all)
    }
}

/// Asks the hub for `file` without the login of `sent`.
#[dfnode_base::compiled_once]
async fn show(
    notes: &Notes,
    sent: &Fetch,
    file: Place,
    question: Question,
) -> Result<Shown, SourceFailure> {
    let Some(fetch) = anonymous(sent, &file) else {
        return Ok(Shown::Not(file));
    };
    match notes.node.describe(&fetch, &file, question).await {
        Err(SourceFailure::Refused { .. } | SourceFailure::NotFound) => Ok(Shown::Not(file)),
        answer => answer.map(Shown::All),
    }
}

/// A file in the `tree` of `folder` that the hub does not give without a login.
#[dfnode_base::compiled_once]
async fn first_refused(
    notes: &Notes,
    sent: &Fetch,
    folder: Place,
    tree: &Tree,
) -> Result<Option<Place>, SourceFailure> {
    for items in tree.items.chunks(PARALLEL_QUESTIONS) {
        let files = items.iter().filter(|it| !it.path.ends_with('/'));
        let files =
            files.map(|it| folder.at(&folder.revision, &format!("{}{}", folder.path, it.path)));
        let asking: Vec<_> = files.map(|it| show(notes, sent, it, AFRESH)).collect();
        for shown in try_join_all(asking).await? {
            if let Shown::Not(file) = shown {
                return Ok(Some(file));
            }
        }
    }
    Ok(None)
}

/// The notes of the public folders, models and hubs' files, and the claims of the tags. This uses up the listings.
#[dfnode_base::compiled_once]
pub async fn of_listings(notes: &Arc<Notes>, subjects: &mut [Subject]) -> Vec<JobNote> {
    let mut all = Vec::new();
    if notes.node.settings().outage_pulls() == OutagePulls::Off {
        return all;
    }
    for subject in subjects {
        let named = match &subject.source {
            Source::Url(named) if Place::of(&named.url).is_none() => continue,
            Source::Url(named) | Source::Listed(named, _) => Arc::clone(named),
            Source::Image(_, reader, _) => {
                let parts: Vec<_> = subject.parts.iter().collect();
                all.extend(Box::pin(reader.claims(&parts)).await);
                continue;
            }
        };
        match Box::pin(subject.notes(notes, &named)).await {
            Ok(found) => all.extend(found),
            Err(why) => {
                warn!(url = %Redacted(&named.url), "a job's name will not work during an outage: {why}");
            }
        }
    }
    all
}

/// The terms of access. No term goes without the note by which a refusal finds it.
async fn terms(notes: &Arc<Notes>, subjects: &[Subject]) -> Vec<JobNote> {
    let (mut kept, mut terms) = (Vec::new(), Vec::new());
    for subject in subjects {
        if let Some((repository, term)) = Box::pin(subject.term(notes)).await {
            kept.push(repository);
            terms.extend(term);
        }
    }
    if kept.is_empty() {
        return terms;
    }
    let Some(lists) = Repository::lists_for_job(notes, &kept).await else {
        warn!("a pin keeps no access, because it has too many repositories; divide it");
        return Vec::new();
    };
    [terms, lists].concat()
}

/// The notes of the images, the terms of access, and the notes that say which listings are exact. All files have been read.
#[dfnode_base::compiled_once]
pub async fn of_read(notes: &Arc<Notes>, subjects: &[Subject]) -> Vec<JobNote> {
    let mut all = Box::pin(terms(notes, subjects)).await;
    for subject in subjects {
        if let (Some(sent), Some(version)) = (&subject.sent, &subject.noted) {
            let is_exact = subject.has_exact_listing();
            let found = folder::exactness_for_job(notes, sent, version, is_exact).await;
            all.extend(found.unwrap_or_default());
        }
        if let Source::Image(_, reader, _) = &subject.source {
            let parts: Vec<_> = subject.parts.iter().collect();
            all.extend(Box::pin(reader.notes(&parts)).await);
        }
    }
    all
}

/// Picks a file to test the hub with: without a gate, whoever may read this file may read all of `tree`.
fn sample_of(folder: &Place, tree: &Tree, has_login: bool) -> Option<Place> {
    if let Some((guarded, _)) = guarded_item(folder, tree) {
        return Some(guarded);
    }
    let reads_all = !has_login && tree.items.iter().all(|it| it.held);
    let first = tree.items.first().filter(|_| reads_all)?;
    Some(folder.at(&folder.revision, &format!("{}{}", folder.path, first.path)))
}
