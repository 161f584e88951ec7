//! Decides when a hub's answer for one file authorizes the same credential for another.
//!
//! That is so only if the hub says `gated: false`, or the operator has declared that a folder's files have the same
//! readers. A hub that says nothing, or fails to, is asked for each file. So is a file that the hub has refused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap};
use dfnode_tracker::SourceFailure;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::listing_cache::key_of;
use super::{File, Hub, HubPath, hugging_face};
use crate::ReadRequest;
use crate::request::metadata_requests::Requester;

/// The limit on remembered pairs of repository and credential.
const MAX_REPOSITORIES: usize = 256;
/// The limit on the revisions and folders of one such pair.
const MAX_SCOPES: usize = 16;
/// With this many refused files, a credential is asked about for every file.
const MAX_REFUSED_FILES: usize = 256;
/// The answers to a credential are forgotten when it has not been used for this long.
const IDLE_TTL: Duration = Duration::from_hours(24);
/// How long the question about a gate may hold up a file. The hub's clients give up after 10 s.
const GATE_TIMEOUT: Duration = Duration::from_secs(4);

type Key = [u8; 32];

/// A hub's permission for one credential to read one file.
#[derive(Debug, Clone)]
pub struct Grant {
    /// The file.
    pub file: File,
    /// When the hub was asked.
    pub asked: Instant,
    /// Whether it was asked for another file.
    pub is_extended: bool,
}

/// The files whose recent grant extends to the one that is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantScope<'a> {
    /// None: the hub is asked.
    Never,
    /// Those of the same revision, if the hub calls the repository ungated.
    IfUngated,
    /// Those of the same revision below this folder, which `same-readers` names.
    InFolder(&'a str),
}

/// What a hub has said of a repository's gate.
#[derive(Debug, Clone, Copy)]
pub(super) struct GatedStatus {
    pub(super) is_absent: bool,
    pub(super) asked: Instant,
}

/// What hubs have lately answered, by repository and credential.
#[derive(Debug)]
pub(crate) struct Grants(Mutex<ExpiringMap<Key, Arc<RepositoryGrants>>>);

/// What a hub has answered to one credential about one repository.
#[derive(Debug)]
pub(super) struct RepositoryGrants {
    /// It is locked while a grant is sought that may extend, so that other files wait for the outcome.
    turn: tokio::sync::Mutex<()>,
    /// By revision, because an owner adds a gate before the files that need it.
    gates: ExpiringMap<String, GatedStatus>,
    /// By revision and folder.
    extending: ExpiringMap<(String, String), Grant>,
    refusals: Mutex<Refusals>,
}

#[derive(Debug, Default)]
struct Refusals {
    last: Option<Instant>,
    /// The hashes of the paths whose latest answer is a refusal.
    files: BTreeSet<Key>,
}

impl Refusals {
    fn is_full(&self) -> bool {
        self.files.len() >= MAX_REFUSED_FILES
    }
}

fn path_key(place: &HubPath) -> Key {
    blake3::hash(place.path.as_bytes()).into()
}

impl Default for Grants {
    fn default() -> Self {
        Self(Mutex::new(ExpiringMap::with_limit(
            IDLE_TTL,
            MAX_REPOSITORIES,
        )))
    }
}

impl Grants {
    pub(super) fn of(&self, request: &ReadRequest, place: &HubPath) -> Arc<RepositoryGrants> {
        let (all, key) = (self.0.lock(), key_of(request, place));
        let answers = all.get(&key).unwrap_or_else(|| {
            Arc::new(RepositoryGrants {
                turn: tokio::sync::Mutex::default(),
                gates: ExpiringMap::with_limit(AUTHORIZATION_TTL, MAX_SCOPES),
                extending: ExpiringMap::with_limit(AUTHORIZATION_TTL, MAX_SCOPES),
                refusals: Mutex::default(),
            })
        });
        all.insert(key, Arc::clone(&answers));
        answers
    }

    /// Ends the caller's grants in the repository, because the hub has denied its `request`.
    pub(crate) fn revoke(&self, request: &ReadRequest) {
        let Some(place) = HubPath::of_pinned(&request.what.url) else {
            return;
        };
        let answers = self.of(request, &place);
        let mut refusals = answers.refusals.lock();
        refusals.last = Some(Instant::now());
        if !refusals.is_full() && !place.path.is_empty() && !place.path.ends_with('/') {
            refusals.files.insert(path_key(&place));
        }
    }
}

impl RepositoryGrants {
    pub(super) fn has_refusal_since(&self, time: Instant) -> bool {
        self.refusals.lock().last.is_some_and(|it| it >= time)
    }

    pub(super) fn has_refused_files(&self) -> bool {
        !self.refusals.lock().files.is_empty()
    }

    fn is_current(&self, asked: Instant) -> bool {
        asked.elapsed() < AUTHORIZATION_TTL && !self.has_refusal_since(asked)
    }

    fn may_be_refused(&self, place: &HubPath) -> bool {
        let refusals = self.refusals.lock();
        refusals.is_full() || refusals.files.contains(&path_key(place))
    }

    pub(super) fn keep_gate(&self, revision: &str, gate: GatedStatus) {
        self.gates.insert(revision.to_owned(), gate);
    }

    /// When the hub was asked, if it calls the repository ungated. It is not asked again if it has lately answered.
    async fn ungated_at(&self, requester: &Requester<'_>, place: &HubPath) -> Option<Instant> {
        if place.hub != Hub::HuggingFace {
            return None;
        }
        let known = self.gates.get(&place.revision);
        if let Some(gate) = known.filter(|it| !it.is_absent || self.is_current(it.asked)) {
            return gate.is_absent.then_some(gate.asked);
        }
        self.ask_gate(requester, place).await
    }

    /// Like [`Self::ungated_at`], but the hub is always asked.
    pub(super) async fn ask_gate(
        &self,
        requester: &Requester<'_>,
        place: &HubPath,
    ) -> Option<Instant> {
        let asked = Instant::now();
        let asking = timeout(GATE_TIMEOUT, hugging_face::is_ungated(requester, place));
        let is_absent = place.hub == Hub::HuggingFace && asking.await == Ok(Ok(true));
        self.keep_gate(&place.revision, GatedStatus { is_absent, asked });
        is_absent.then_some(asked)
    }

    /// Authorizes the caller for the file at `place`. `asking` runs unless a grant extends to the `listed` file.
    pub(super) async fn authorize(
        &self,
        requester: &Requester<'_>,
        place: &HubPath,
        listed: Option<File>,
        extension: GrantScope<'_>,
        asking: impl Future<Output = Result<File, SourceFailure>>,
    ) -> Result<Grant, SourceFailure> {
        let may_extend = extension != GrantScope::Never && !self.may_be_refused(place);
        let Some(mut file) = listed.filter(|_| may_extend) else {
            return self.ask(place, asking).await;
        };
        let turn = self.turn.lock().await;
        let (folder, allowed) = if let GrantScope::InFolder(folder) = extension {
            (folder, Some(Instant::now()))
        } else {
            ("", self.ungated_at(requester, place).await)
        };
        let Some(allowed) = allowed else {
            drop(turn);
            return self.ask(place, asking).await;
        };
        let scope = (place.revision.clone(), folder.to_owned());
        let other = self.extending.get(&scope);
        if let Some(other) = other.filter(|it| self.is_current(it.asked)) {
            file.is_from_node = other.file.is_from_node;
            return Ok(Grant {
                file,
                asked: other.asked.min(allowed),
                is_extended: true,
            });
        }
        let grant = self.ask(place, asking).await?;
        self.extending.insert(scope, grant.clone());
        Ok(grant)
    }

    async fn ask(
        &self,
        place: &HubPath,
        asking: impl Future<Output = Result<File, SourceFailure>>,
    ) -> Result<Grant, SourceFailure> {
        let asked = Instant::now();
        let file = asking.await?;
        let mut refusals = self.refusals.lock();
        if !refusals.is_full() && refusals.last.is_none_or(|it| it < asked) {
            refusals.files.remove(&path_key(place));
        }
        Ok(Grant {
            file,
            asked,
            is_extended: false,
        })
    }
}
