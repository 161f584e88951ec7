//! Asks a hub which files of a job it gives to a caller without a login.

use std::collections::BTreeSet;

use dfnode_api::sources::with_retries;
use dfnode_node::get::GetError;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{File, HubPath};
use dfnode_tracker::{Extent, SourceFailure};
use futures::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::Repository;
use super::anonymous_refusals::{MIN_REFUSAL_AGE, RefusalCutoff};
use super::job_listing::JobListing;
use crate::catalogue::notes::state::PARALLEL_QUESTIONS;

/// After this many refusals, the remaining files count as private without a question, because hubs limit requests.
const MAX_REFUSALS: usize = 64;
/// How often the public files are asked for again, because another refusal has come meanwhile.
const MAX_REPEATS: usize = 2;

/// What a hub has given to a caller without a login.
#[derive(Clone)]
pub(crate) struct PublicFiles {
    /// The positions of the public files.
    pub(super) public: BTreeSet<usize>,
    /// The description of one of them.
    pub(super) example: Option<File>,
    /// Whether it has listed the folder too.
    pub(super) is_listed: bool,
    pub(super) began: Instant,
    /// When the last earlier refusal is [old enough](MIN_REFUSAL_AGE). This equals `began` if there is no such young one.
    calm_at: Instant,
    /// The last refusal that these answers take into account.
    pub(super) closures: RefusalCutoff,
    /// How many files it has asked for.
    pub(super) questions: usize,
    /// Why it is incomplete, if it is.
    pub(crate) failure: Option<GetError>,
    /// Whether no other refusal has come while it ran.
    is_current: bool,
    refused: Vec<String>,
}

impl PublicFiles {
    /// Whether the job holds a file that is not public.
    pub(crate) fn has_private_file(&self, listing: &JobListing) -> bool {
        listing.held().any(|at| !self.public.contains(&at))
    }

    /// The sample for a pin's term, which is public only if all its files are.
    pub(crate) fn sample(&self, listing: &JobListing) -> Option<HubPath> {
        let rank = |at: &usize| (!self.public.contains(at), listing.tree.items[*at].length);
        Some(listing.place_at(listing.held().max_by_key(rank)?))
    }
}

/// The place in its own revision and then in the usual branch, because a hub may drop a commit from its history.
fn with_fallback(place: &HubPath) -> Vec<HubPath> {
    let mut both = vec![
        place.clone(),
        place.at(place.hub.default_revision(), &place.path),
    ];
    both.dedup();
    both
}

impl Repository {
    /// Whether the hub lists `folder` to anybody. An ingress's 404 is an error.
    pub(super) async fn lists_to_anybody(&self, folder: &HubPath) -> Result<bool, GetError> {
        let (source, asked) = (self.notes.node.sources().source(), Instant::now());
        for folder in with_fallback(folder) {
            let request = self.request(&folder).ok_or(GetError::NotFound)?;
            let read = request.for_source(Extent::Probe, Vec::new());
            match with_retries(|_| source.list(&read, None)).await {
                Ok(_) => return Ok(true),
                Err(_) if source.has_denied_since(&read, &folder, asked) => return Ok(false),
                Err(GetError::NotFound) if self.notes.is_hub_replaced(&request, &folder).await => {
                    return Err(GetError::NotFound);
                }
                Err(GetError::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Describes `file` if the hub gives it to anybody.
    #[dfnode_base::compiled_once]
    async fn public_file(
        &self,
        file: HubPath,
        listed: Option<&str>,
    ) -> Result<Option<File>, SourceFailure> {
        let Some(request) = self.request(&file) else {
            return Ok(None);
        };
        for place in with_fallback(&file) {
            match self.notes.ask_hub(&request, &place, listed.is_none()).await {
                // Another version of the file may have other readers.
                Ok(grant) if place != file && grant.file.digest.as_deref() != listed => break,
                Ok(grant) => return Ok(Some(grant.file)),
                Err(SourceFailure::Refused { .. }) => break,
                Err(SourceFailure::NotFound) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(None)
    }

    async fn ask_for(&self, listing: &JobListing, files: &[usize], survey: &mut PublicFiles) {
        let mut asking = Vec::new();
        for &at in files {
            let tag = listing.tree.items[at].tag.as_deref();
            asking.push(with_retries(move |_| {
                self.public_file(listing.place_at(at), tag)
            }));
        }
        survey.questions += files.len();
        let answers = join_all(asking).await;
        for (&at, answer) in files.iter().zip(answers) {
            match answer {
                Ok(Some(file)) => {
                    survey.public.insert(at);
                    survey.example = Some(file);
                }
                Ok(None) => survey.refused.push(listing.place_at(at).path),
                Err(error) => survey.failure = Some(error),
            }
        }
    }

    /// Asks for the listing of the `folder`, if any, and for these `files` of `listing`. It notes the refusals.
    #[dfnode_base::compiled_once]
    pub(super) async fn survey(
        &self,
        listing: &JobListing,
        folder: Option<&HubPath>,
        files: Vec<usize>,
    ) -> PublicFiles {
        let mut survey = self.survey_once(listing, folder, files).await;
        for _ in 0..MAX_REPEATS {
            if !survey.is_current && survey.failure.is_none() && !survey.public.is_empty() {
                survey = self
                    .survey_once(listing, folder, Vec::from_iter(survey.public))
                    .await;
            }
        }
        survey
    }

    #[dfnode_base::compiled_once]
    async fn survey_once(
        &self,
        listing: &JobListing,
        folder: Option<&HubPath>,
        mut files: Vec<usize>,
    ) -> PublicFiles {
        let closures = self.closures(Reach::Keepers).await;
        let began = Instant::now();
        let mut survey = PublicFiles {
            public: BTreeSet::new(),
            example: None,
            is_listed: false,
            began,
            calm_at: began + closures.files.time_until(MIN_REFUSAL_AGE),
            closures,
            questions: 0,
            failure: None,
            is_current: true,
            refused: Vec::new(),
        };
        if let Some(folder) = folder {
            match Box::pin(self.lists_to_anybody(folder)).await {
                Ok(true) => survey.is_listed = true,
                Ok(false) => survey.refused.push(folder.path.clone()),
                Err(error) => survey.failure = Some(error),
            }
            if !survey.is_listed {
                files.clear();
            }
        }
        // The order only decides which files are asked for before the limit is reached.
        let items = &listing.tree.items;
        files.sort_by_key(|at| (items[*at].path.matches('/').count(), items[*at].length));
        let mut rest = files.split_off(files.len().min(1));
        self.ask_for(listing, &files, &mut survey).await;
        if survey.example.is_some()
            && !rest.is_empty()
            && self.is_ungated_for_anybody(&listing.place).await
        {
            let extends = |at: &mut usize| !closures.may_have_refused(&listing.place_at(*at).path);
            survey.public.extend(rest.extract_if(.., extends));
        } else if !listing.is_short() {
            rest.retain(|at| listing.tree.items[*at].held);
        }
        for files in rest.chunks(PARALLEL_QUESTIONS) {
            if survey.failure.is_none() && survey.refused.len() < MAX_REFUSALS {
                self.ask_for(listing, files, &mut survey).await;
            }
        }
        self.note_refusals(listing, &mut survey).await;
        survey
    }

    /// A refusal that changes nothing closes only its file, or the surveys of two jobs would end each other for ever.
    async fn note_refusals(&self, listing: &JobListing, survey: &mut PublicFiles) {
        let mut last = self.closures(Reach::Keepers).await;
        let mut is_news = false;
        for path in &survey.refused {
            let at = self.with_path(path);
            is_news = is_news
                || at
                    .is_new_refusal(&listing.place.revision, last, Reach::Keepers)
                    .await;
        }
        // If another refusal has come meanwhile, it may be later than an answer, and so the survey does not count.
        survey.is_current = last.id() == survey.closures.id()
            && (last.id().is_some() || last.files.is_not_within(survey.began.elapsed()));
        if !is_news {
            for path in &survey.refused {
                self.with_path(path).close_file().await;
            }
            return;
        }
        survey.is_current &= self.write_closure(&mut last, &survey.refused).await;
        self.publish_closure().await;
        self.check_jobs().await;
        if survey.is_current {
            survey.closures = last;
        }
    }

    /// The survey of a new job. The hub has already listed its folder to anybody, unless the job `has_login`.
    pub(crate) async fn survey_job(&self, listing: &JobListing, has_login: bool) -> PublicFiles {
        let items = &listing.tree.items;
        let files = (0..items.len()).filter(|at| !items[*at].path.ends_with('/'));
        let files = files.collect();
        let folder = (has_login && !listing.is_single()).then_some(&listing.place);
        let mut survey = self.survey(listing, folder, files).await;
        survey.is_listed |= !has_login && !listing.is_single();
        survey
    }

    /// Repeats a job's `survey` if that came so soon after a refusal that some hosts might take it for the earlier one.
    ///
    /// The pause is counted from when the job's name `began`, so the pauses of many names overlap. The repeat only gives
    /// a later time to the same answers. If it brings a refusal, that ends the first survey like any later refusal.
    #[dfnode_base::compiled_once]
    pub(crate) async fn settle(
        &self,
        listing: &JobListing,
        survey: PublicFiles,
        began: Instant,
    ) -> PublicFiles {
        let calm_at = survey.calm_at.min(began + MIN_REFUSAL_AGE);
        let questions = survey.questions.min(survey.public.len());
        let is_cheap = (1..=PARALLEL_QUESTIONS).contains(&questions);
        if calm_at <= survey.began || !is_cheap || survey.failure.is_some() {
            return survey;
        }
        sleep_until(calm_at).await;
        let folder = survey.is_listed.then_some(&listing.place);
        let public = survey.public.iter().copied().collect();
        let again = self.survey(listing, folder, public).await;
        if again.failure.is_none() && again.public == survey.public {
            again
        } else {
            survey
        }
    }
}
