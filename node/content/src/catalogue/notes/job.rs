//! Collects the notes that a job carries, on the host that reads its sources.

use std::sync::{Arc, OnceLock};

use dfnode_api::access::kept_access::Token;
use dfnode_api::sources::with_retries;
use dfnode_node::OutagePulls;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::JobNote;
use dfnode_source::hubs::HubPath;
use dfnode_source::{Redacted, is_web};
use tokio::time::Instant;
use tracing::warn;

use super::folder;
use super::folder_listing::Tree;
use super::repository::{JobListing, PendingAccessPin, PublicFiles, Repository};
use super::state::Notes;
use crate::image::ImagePart;
use crate::resolve::{FetchMethod, File, ResolvedFiles};

const TOO_LONG: &str = "its listing is too long; pin its subfolders";
const UNFIT: &str = "its listing is too long, or leads out of the folder";

/// What `resolve` has found for one name of a job. It holds the credentials of the job's author.
pub struct ResolvedName {
    source: FetchMethod,
    /// The request for its URL, as the node sends it.
    sent: Option<Fetch>,
    parts: Vec<ImagePart>,
    tree: Option<Tree>,
    /// The version of a folder's listing, once that has been noted.
    noted: Option<String>,
    /// Its files, if it is at a hub. This takes the place of `tree`.
    listing: Option<JobListing>,
    survey: OnceLock<PublicFiles>,
    began: Instant,
    kept: Option<PendingAccessPin>,
    /// For how many seconds its pin keeps access.
    access_seconds: Option<u64>,
}

impl ResolvedName {
    /// Takes the listing out of `contents`. `sent` is what the node makes of [`ResolvedFiles::request`].
    pub fn of(contents: &mut ResolvedFiles, sent: Option<Fetch>) -> Option<Self> {
        let mut tree = contents.tree.take();
        let mut listing = None;
        if let Some(sent) = &sent
            && let Some(Ok(place)) = HubPath::of(&sent.url)
        {
            let revision = contents.version.as_ref().unwrap_or(&place.revision);
            let found = place.at(revision, &place.path);
            if tree.is_some() || contents.files.first()?.is_named() {
                listing = Some(JobListing::new(found, tree.take()));
            }
        }
        let parts = contents.files.iter().filter_map(File::part);
        Some(Self {
            source: contents.files.first()?.source.clone(),
            sent,
            parts: parts.cloned().collect(),
            tree,
            noted: None,
            listing,
            survey: OnceLock::new(),
            began: Instant::now(),
            kept: None,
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
        self.listing.as_ref().ok_or(TOO_LONG)?;
        self.access_seconds = Some(seconds);
        Ok(())
    }

    /// Its repository, and the note that admits callers to it.
    async fn term(&self, notes: &Arc<Notes>) -> Option<(Repository, Vec<JobNote>)> {
        let (pin, sent) = (self.kept.as_ref()?, self.sent.as_ref()?);
        let repository = notes.repository(sent, &pin.sample.0)?;
        let term = repository.term_for_job(sent, pin).await?;
        Some((repository, term))
    }

    /// See [`File::has_exact_listing`].
    pub fn has_exact_listing(&self) -> bool {
        self.source.has_exact_listing()
    }

    /// Why the listing of its folder cannot be kept for an outage, with the remedy.
    pub fn listing_fault(&self) -> Option<&'static str> {
        let (FetchMethod::Listed(..), Some(sent)) = (&self.source, &self.sent) else {
            return None;
        };
        let Some(tree) = &self.tree else {
            return self.listing.is_none().then_some(TOO_LONG);
        };
        (is_web(&sent.url) && !folder::is_inside(sent, tree))
            .then_some("its listing leads out of the folder; if its URL redirects, pin the target")
    }

    /// Whether it may need a login, so that it will not be served during an outage. `None` if that cannot be told yet.
    #[dfnode_base::compiled_once]
    pub async fn is_private(&self, notes: &Arc<Notes>) -> Option<bool> {
        if let FetchMethod::Image(_, reader, _) = &self.source {
            return reader.is_private().await;
        }
        let sent = self.sent.as_ref()?;
        if !sent.has_credentials() {
            return Some(false);
        }
        let (Some(listing), Some(Ok(place))) = (&self.listing, HubPath::of(&sent.url)) else {
            return Some(true);
        };
        let Some(repository) = notes.repository(sent, &place) else {
            return Some(true);
        };
        let survey = repository.survey_job(listing, true).await;
        let survey = survey
            .failure
            .is_none()
            .then(|| self.survey.get_or_init(|| survey))?;
        Some(survey.has_private_file(listing))
    }

    /// The notes of a folder or a hub's file, whose author has asked for `named`. Private files have none, unless their
    /// pin keeps access.
    async fn notes(&mut self, notes: &Arc<Notes>, named: &Fetch) -> Result<Vec<JobNote>, String> {
        let (tree, listing) = (self.tree.take(), self.listing.take());
        if tree.is_none() && listing.is_none() && matches!(self.source, FetchMethod::Listed(..)) {
            return Err(UNFIT.to_owned());
        }
        let sent = self.sent.as_ref().ok_or("its source has failed")?;
        let Some(place) = HubPath::of(&sent.url).transpose()? else {
            return Ok(match tree {
                Some(tree) if !sent.has_credentials() => {
                    let all = folder::for_job(notes, sent, &tree).await.ok_or(UNFIT)?;
                    self.noted = Some(tree.version());
                    all
                }
                Some(_) | None => Vec::new(),
            });
        };
        let repository = |place: &HubPath| notes.repository(sent, place);
        let (Some(own), Some(listing)) = (repository(&place), listing) else {
            return Ok(Vec::new());
        };
        let survey = match self.survey.take() {
            Some(survey) => survey,
            None => own.survey_job(&listing, sent.has_credentials()).await,
        };
        let survey = &own.settle(&listing, survey, self.began).await;
        if let Some(why) = &survey.failure {
            warn!(url = %Redacted(&named.url), "some of a job's files count as private during an outage, because the hub has not answered for them: {why}");
        }
        let mut all = Box::pin(own.for_public_job(&listing, survey))
            .await
            .ok_or(UNFIT)?;
        let is_public = !all.is_empty();
        if let (Some(seconds), Some(sample)) = (self.access_seconds, survey.sample(&listing)) {
            let grant = Box::pin(with_retries(|_| notes.ask_hub(sent, &sample, true))).await;
            let sample = (sample, grant.map_err(|error| error.to_string())?.file);
            let pin = PendingAccessPin {
                seconds,
                began: self.began,
                sample,
                listing,
            };
            all.extend(Box::pin(own.for_keeping_job(&pin)).await.ok_or(UNFIT)?);
            self.kept = Some(pin);
        }
        if is_public
            && let Some(Ok(mut short)) = HubPath::of(&named.url)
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

/// The notes of the public folders, models and hubs' files, and the claims of the tags. This uses up the listings.
#[dfnode_base::compiled_once]
pub async fn of_listings(notes: &Arc<Notes>, subjects: &mut [ResolvedName]) -> Vec<JobNote> {
    let mut all = Vec::new();
    if notes.node.settings().outage_pulls() == OutagePulls::Off {
        return all;
    }
    for subject in subjects {
        let named = match &subject.source {
            FetchMethod::Url(named) if HubPath::of(&named.url).is_none() => continue,
            FetchMethod::Url(named) | FetchMethod::Listed(named, _) => Arc::clone(named),
            FetchMethod::Image(_, reader, _) => {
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
async fn terms(notes: &Arc<Notes>, subjects: &[ResolvedName]) -> Vec<JobNote> {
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
pub async fn of_read(notes: &Arc<Notes>, subjects: &[ResolvedName]) -> Vec<JobNote> {
    let mut all = Box::pin(terms(notes, subjects)).await;
    for subject in subjects {
        if let (Some(sent), Some(version)) = (&subject.sent, &subject.noted) {
            let is_exact = subject.has_exact_listing();
            let found = folder::exactness_for_job(notes, sent, version, is_exact).await;
            all.extend(found.unwrap_or_default());
        }
        if let FetchMethod::Image(_, reader, _) = &subject.source {
            let parts: Vec<_> = subject.parts.iter().collect();
            all.extend(Box::pin(reader.notes(&parts)).await);
        }
    }
    all
}
