//! Remembers the source's latest answers about files, where they contradict what a copy says.
//!
//! A copy is public or private by its first reader's response, and may lie in several packs and on many hosts. So a later
//! answer is kept apart from all copies, under the file's task:
//!
//! - After a refusal, its credential gets no copy until the source has given it that file again.
//! - A version that the source gives as public to a caller without credentials is public, whoever read it first.
//!
//! Members tell each other the answers to callers without credentials (`ops/answer_sync.rs`). Hubs, and content that is named
//! by its digest, have rules of their own.

mod persistence;
mod table;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{CredentialHash, SourceRefusals, is_denial, task_of};
use dfnode_api::get::Fetch;
use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap};
use dfnode_source::hubs::HubPath;
use dfnode_source::pack::is_in_store;
use dfnode_source::share::is_share;
use dfnode_store::{SteadyClock, Store, version_id};
use dfnode_tracker::{Freshness, SourceFailure, TaskId, VersionId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::table::{Answer, Asker, Outcome, Table};
use crate::callbacks::loop_shared_state::LoopSharedState;
use crate::host_local_urls::strip_host_marker;

/// The pause after a failure to save.
const SAVE_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The resolution of the store's clock.
const CLOCK_STEP: Duration = Duration::from_millis(1);

/// A response with content.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContentResponse {
    pub(crate) version: VersionId,
    /// Whether its headers, and those of its redirects, let everybody have it.
    pub(crate) is_public: bool,
    /// Whether the request was about a version that the cluster calls private.
    pub(crate) was_private: bool,
    /// The request was sent at this time or later.
    pub(crate) asked: Instant,
}

/// The last confirmation of a public version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastConfirmation {
    pub(crate) age: Duration,
    /// Whether it serves a caller that comes now. An answer to a credential never does.
    pub(crate) is_fresh: bool,
}

/// An answer to a caller without credentials, as it travels.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentAnswer {
    task: String,
    /// A refusal has none.
    version: Option<String>,
    number: u64,
    /// Its position among the sender's changes.
    #[serde(skip)]
    pub(crate) position: u64,
}

/// A node's table of answers.
pub(crate) struct Answers {
    table: Mutex<Table>,
    path: PathBuf,
    /// The table's position after the file was read.
    loaded: u64,
    clock: SteadyClock,
    credential_key: [u8; 32],
    news: Arc<LoopSharedState>,
    /// The responses from which a job has built a public pack. Each confirms its file once, when the job takes that out.
    pub(crate) packed: ExpiringMap<TaskId, (ContentResponse, Freshness)>,
    /// Signals every change.
    pub(crate) changes: watch::Sender<()>,
}

/// Whether a request is for a hub's file, a share, or content that is named by its digest.
pub(crate) fn has_own_rule(request: &Fetch) -> bool {
    request.content.is_some() || HubPath::of(&request.url).is_some() || is_share(&request.url)
}

/// The task under which the answers to a request are kept, if they are.
fn file_of(request: &Fetch) -> Option<TaskId> {
    (!has_own_rule(request)).then(|| task_of(request, None))
}

/// The task of a request without its `--tag`, if it has one. The source never sees a tag, so it has refused both.
fn untagged(request: &Fetch) -> Option<TaskId> {
    let own = strip_host_marker(&request.tag).unwrap_or(&request.tag);
    (!own.is_empty()).then(|| {
        let mut plain = request.clone();
        plain.tag.truncate(request.tag.len() - own.len());
        task_of(&plain, None)
    })
}

impl Answers {
    /// Reads the table from the data folder. Blocking.
    pub(crate) fn load(
        data: &Path,
        clock: SteadyClock,
        credential_key: [u8; 32],
        news: Arc<LoopSharedState>,
    ) -> Self {
        let path = data.join(persistence::FILE);
        let table = persistence::load(&path);
        Self {
            loaded: table.end,
            table: Mutex::new(table),
            path,
            clock,
            credential_key,
            news,
            packed: ExpiringMap::new(AUTHORIZATION_TTL),
            changes: watch::Sender::new(()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.lock().is_empty()
    }

    pub(crate) fn credential_of(&self, request: &Fetch) -> CredentialHash {
        CredentialHash::of(request, &self.credential_key)
    }

    /// The refusals that stand against a request.
    pub(crate) fn refusals(
        &self,
        request: &Fetch,
        confirmed: Option<LastConfirmation>,
    ) -> SourceRefusals {
        let file = if self.is_empty() {
            None
        } else {
            file_of(request)
        };
        let Some(file) = file else {
            return SourceRefusals::default();
        };
        let (credential, untagged) = (self.credential_of(request), untagged(request));
        let stands = |asker| {
            let table = self.table.lock();
            let refusal = table
                .refusal(file, asker)
                .or_else(|| table.inherited(file, untagged?, asker));
            drop(table);
            refusal.is_some_and(|it| {
                let age = self.clock.age_of(it.noted_ms);
                let is_pinned = || {
                    self.news
                        .holders
                        .get()
                        .is_some_and(|it| it.has_public_pin(file, age))
                };
                let is_confirmed =
                    confirmed.is_some_and(|it| it.age < age && (it.is_fresh || is_pinned()));
                // A host that reads the file later cannot undo a refusal of which it was never told.
                let gives_way = || {
                    it.outcome == Outcome::RefusedUnknown
                        || asker == Asker::AnybodyHere && self.is_listed(file)
                };
                !(is_confirmed && gives_way())
            })
        };
        let anonymous = stands(Asker::Anybody) || stands(Asker::AnybodyHere);
        SourceRefusals {
            own: stands(Asker::of(credential)) || anonymous && !credential.is_secret(),
            anonymous,
        }
    }

    /// Whether the source may have refused this credential before the node started, and has not answered it since.
    pub(crate) fn may_have_refused(&self, file: TaskId, credential: CredentialHash) -> bool {
        let table = self.table.lock();
        table.get(file, Asker::Forgotten).is_some()
            && table.get(file, Asker::of(credential)).is_none()
    }

    /// The version of a file that is public although a copy may say otherwise.
    pub(crate) fn public_version(&self, file: TaskId) -> Option<VersionId> {
        let table = self.table.lock();
        let version = table.get(file, Asker::Anybody)?.outcome.version()?;
        (!table.is_withdrawn(file)).then_some(version)
    }

    /// Whether the members are told that the source refuses a file to callers without credentials.
    pub(crate) fn is_withdrawn_everywhere(&self, file: TaskId) -> bool {
        self.table.lock().refusal(file, Asker::Anybody).is_some()
    }

    /// Whether this host knows of a copy that the cluster may serve without asking the source.
    pub(crate) fn may_be_served(&self, store: &Store, file: TaskId) -> bool {
        let is_public = |id| store.summary(id).is_some_and(|it| it.meta.public);
        let has_answer = self.table.lock().get(file, Asker::Anybody).is_some();
        has_answer
            || store.may_be_in_pack(file)
            || store.ids_of(file).any(is_public)
            || self.is_in_job(store, file)
    }

    fn is_in_job(&self, store: &Store, file: TaskId) -> bool {
        store.ids_of(file).any(|id| store.is_held(id)) || self.is_listed(file)
    }

    fn is_listed(&self, file: TaskId) -> bool {
        self.news.holders.get().is_some_and(|it| it.is_listed(file))
    }

    /// Notes a request's `failure` if it is a refusal. The file `has_copy` if the cluster is known to have a public one.
    pub(crate) fn note_failure(
        &self,
        store: &Store,
        request: &Fetch,
        failure: &SourceFailure,
        has_copy: bool,
    ) {
        // The reader of a pack notes the file that was refused.
        if !is_denial(failure) || request.pack().is_some() {
            return;
        }
        let Some(file) = file_of(request) else { return };
        let credential = self.credential_of(request);
        let is_known = has_copy || self.may_be_served(store, file);
        // No coordinator knows of the files in other hosts' packs.
        let may_be_packed = is_in_store(&request.url) && *failure != SourceFailure::NotFound;
        if !credential.is_some() && !request.headers.is_empty() && self.is_in_job(store, file) {
            // These headers are in no credential, so the refusal could only count for everybody.
            return;
        }
        // A source may refuse only one user agent. That must take the file neither from other hosts nor from a pin.
        let asker = if credential.is_secret() || credential.is_some() && self.is_in_job(store, file)
        {
            Asker::of(credential)
        } else if request.headers.is_empty() && is_known && !self.is_withdrawn_everywhere(file) {
            Asker::Anybody
        } else {
            Asker::AnybodyHere
        };
        let mut table = self.table.lock();
        let outcome = match table.refusal(file, asker) {
            _ if is_known || may_be_packed => Outcome::Refused,
            Some(earlier) => earlier.outcome,
            None => Outcome::RefusedUnknown,
        };
        table.add_own(Answer {
            file,
            asker,
            outcome,
            number: unix_millis(),
            noted_ms: self.clock.before(Duration::ZERO),
        });
        self.changes.send_replace(());
    }

    /// Notes that the source has given a request its file. Returns that file if its copies must become public.
    pub(crate) fn note_content(
        &self,
        store: &Store,
        request: &Fetch,
        content: ContentResponse,
    ) -> Option<TaskId> {
        if !content.is_public && self.is_empty() {
            return None;
        }
        let (file, credential) = (file_of(request)?, self.credential_of(request));
        let (own, age) = (Asker::of(credential), content.asked.elapsed());
        let answer = |asker| Answer {
            file,
            asker,
            outcome: Outcome::Given(content.version),
            number: unix_millis().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)),
            noted_ms: self.clock.before(Duration::ZERO),
        };
        let is_private = |id| {
            let stored = store.summary(id);
            stored.is_some_and(|it| it.meta.version == content.version && !it.meta.public)
        };
        let is_public = content.is_public && !credential.is_secret();
        let contradicts_copy = is_public
            && (content.was_private
                || is_private(file)
                || is_private(version_id(file, content.version)));
        let mut table = self.table.lock();
        let all = [own, Asker::AnybodyHere, Asker::Anybody];
        // A response for one user must not bring back a copy that was public.
        let was_unknown = table
            .refusal(file, Asker::AnybodyHere)
            .is_some_and(|it| it.outcome == Outcome::RefusedUnknown);
        let askers = if is_public {
            &all[..]
        } else if was_unknown && !credential.is_secret() {
            &all[..2]
        } else {
            &all[..1]
        };
        let untagged = untagged(request);
        let mut refusals = askers.iter().filter_map(|it| table.refusal(file, *it));
        // A refusal that came while this request was under way may be the later answer.
        if refusals.any(|it| self.clock.age_of(it.noted_ms) + CLOCK_STEP < age) {
            return None;
        }
        let end = table.end;
        for &asker in askers {
            let known = table.get(file, asker).map(|it| it.outcome);
            let is_news = match asker {
                Asker::Anybody => {
                    contradicts_copy && known != Some(Outcome::Given(content.version))
                }
                Asker::With(_) => known.is_none() && table.get(file, Asker::Forgotten).is_some(),
                Asker::AnybodyHere | Asker::Forgotten => false,
            };
            if let Some(refusal) = untagged.and_then(|it| table.inherited(file, it, asker)) {
                let mut answer = answer(asker);
                answer.number = answer.number.max(refusal.number.saturating_add(1));
                table.add_own(answer);
            } else if is_news || table.refusal(file, asker).is_some() {
                table.add_own(answer(asker));
            }
        }
        if table.end != end {
            self.changes.send_replace(());
        }
        contradicts_copy.then_some(file)
    }

    /// The position of the last change that members must hear of, or zero.
    pub(crate) fn shared_end(&self) -> u64 {
        self.table.lock().shared_end
    }

    /// Up to `count` answers for a member that has those up to `position`.
    pub(crate) fn to_send(&self, position: u64, count: usize) -> Vec<SentAnswer> {
        let changes = self.table.lock().since(position);
        let shared = changes
            .iter()
            .filter(|it| it.answer.asker == Asker::Anybody);
        let sent = shared.take(count).map(|it| SentAnswer {
            task: hex::encode(it.answer.file.as_bytes()),
            version: it
                .answer
                .outcome
                .version()
                .map(|it| hex::encode(it.as_bytes())),
            number: it.answer.number,
            position: it.position,
        });
        sent.collect()
    }

    /// Takes a member's answer. Returns its file if the copies of that must become public.
    pub(crate) fn hear(&self, sent: &SentAnswer) -> Option<TaskId> {
        let answer = Answer {
            file: TaskId::from_bytes(persistence::from_hex(&sent.task)?),
            asker: Asker::Anybody,
            outcome: match &sent.version {
                Some(version) => {
                    Outcome::Given(VersionId::from_bytes(persistence::from_hex(version)?))
                }
                None => Outcome::Refused,
            },
            number: sent.number,
            noted_ms: self.clock.before(Duration::ZERO),
        };
        if !self.table.lock().add_heard(answer) {
            return None;
        }
        self.changes.send_replace(());
        (!answer.is_refusal()).then_some(answer.file)
    }

    /// Saves each change, until the node stops.
    pub(crate) async fn save_changes(self: Arc<Self>, stop: CancellationToken) {
        let (mut changes, mut saved, mut has_warned) =
            (self.changes.subscribe(), self.loaded, false);
        loop {
            let (is_last, own) = (stop.is_cancelled(), Arc::clone(&self));
            let end = self.table.lock().end;
            let save = move || {
                let unsaved = own.table.lock().since(saved);
                persistence::save(&own.path, &unsaved, || own.table.lock().since(0))
            };
            if end > saved
                && let Ok(Err(error)) = spawn_blocking(save).await
            {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(path = %self.path.display(), %error, "cannot save which files the sources have refused; trying again");
                }
                stop.run_until_cancelled(sleep(SAVE_RETRY_PAUSE)).await;
            } else {
                (saved, has_warned) = (end, false);
                let _ = stop.run_until_cancelled(changes.changed()).await;
            }
            if is_last {
                return;
            }
        }
    }
}
