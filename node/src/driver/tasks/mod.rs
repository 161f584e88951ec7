//! The driver's state for each task: its file, callers and authorizations.

pub(super) mod errors;
pub(super) mod files;
pub(super) mod state;
pub(super) mod whole_check;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_gossip::Now;
use dfnode_store::Pin;
use dfnode_tracker::{Digest, Meta, SourceFailure, TaskId};
use tokio::sync::watch;
use url::Url;

use self::state::TaskState;
use super::access::{AccessDecision, Authorizations, Credential, SharedCheck, is_denial};
use super::callers::SpaceRetries;
use super::callers::admission::Admission;
use super::callers::session::same_kind;
use super::callers::wait_reason::Stall;
use crate::get::{GetRequest, SourcePolicy, WaitReasonCell};

/// Minimum interval between uses reported to the store. Each one adds a record to its index.
const USE_NOTED_EVERY_MS: u64 = 10_000;

/// Every task that this node holds or wants.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) entries: BTreeMap<TaskId, Entry>,
    /// The tasks that have callers.
    pub(super) active: BTreeMap<TaskId, Stall>,
    next_caller: u64,
    callers: usize,
}

/// One task.
pub(super) struct Entry {
    /// Whether callers were moved here because this is the previous version of their task.
    pub(super) is_previous: bool,
    pub(super) url: Option<Url>,
    /// The digest that names the task. It overrides a digest in a peer's metadata.
    pub(super) named: Option<Digest>,
    /// The credential that names this private task. Callers with exactly this credential need no further check.
    pub(super) owner: Option<Credential>,
    pub(super) callers: BTreeMap<u64, Waiting>,
    pub(super) meta: Option<Meta>,
    pub(super) file: FileState,
    /// Protects the task from eviction while it has callers.
    pub(super) pin: Option<Pin>,
    pub(super) state: watch::Sender<TaskState>,
    pub(super) complete: bool,
    /// Whether the task completed before its file was ready, so that the digest check is still due.
    pub(super) is_unchecked: bool,
    /// The computed digests, while the tracker investigates a mismatch.
    pub(super) disputed: Option<Vec<Digest>>,
    pub(super) limiter: Limiter,
    pub(super) suppliers: BTreeMap<dfnode_gossip::PeerId, u64>,
    /// Bytes that compression kept off the wire, in both directions.
    pub(super) compression_saved: u64,
    pub(super) last_used_unix_ms: u64,
    /// When the store was last told of a use.
    use_noted_unix_ms: u64,
    pub(super) authorizations: Authorizations,
}

/// The state of a task's file.
#[derive(Debug, Clone)]
pub(super) enum FileState {
    /// No file is open or being reserved.
    Absent,
    /// The store is reserving space for this version.
    Reserving,
    /// The file is open.
    Ready,
}

/// The task that a moved caller belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// The private task of its credential.
    Private,
    /// The task with this host's marker.
    ThisHost,
    /// The previous version of its task.
    Previous,
}

/// A local caller that waits for a task.
pub(super) struct Waiting {
    pub(super) request: Arc<GetRequest>,
    pub(super) credential: Credential,
    pub(super) uid: u32,
    /// When the caller came, for the rule for versions.
    pub(super) came: Now,
    pub(super) admission: watch::Sender<Option<Admission>>,
    pub(super) access: watch::Sender<AccessDecision>,
    /// Where the caller goes if it is moved.
    pub(super) destination: Destination,
    pub(super) wait_reason: WaitReasonCell,
    pub(super) space_retries: SpaceRetries,
    /// Whether the source was asked about this caller already.
    pub(super) asked: bool,
    /// The caller's authorization request, until a validation lease takes it.
    pub(super) check: Option<SharedCheck>,
    /// Whether reads must not use this caller's request, because the source refused it or varies on its headers.
    pub(super) refused: bool,
}

impl Entry {
    /// Creates an entry without a version or callers.
    pub(super) fn new(url: Option<Url>, limit: Option<ByteRate>) -> Self {
        Self {
            is_previous: false,
            url,
            named: None,
            owner: None,
            callers: BTreeMap::new(),
            meta: None,
            file: FileState::Absent,
            pin: None,
            state: watch::Sender::new(TaskState::default()),
            complete: false,
            is_unchecked: false,
            disputed: None,
            limiter: Limiter::adjustable(limit),
            suppliers: BTreeMap::new(),
            compression_saved: 0,
            last_used_unix_ms: unix_millis(),
            use_noted_unix_ms: 0,
            authorizations: Authorizations::default(),
        }
    }

    /// Records what a new caller's request says about the task.
    pub(super) fn note_caller(
        &mut self,
        request: &GetRequest,
        uid: u32,
        credential: Credential,
        owner: Option<Credential>,
    ) {
        self.url.get_or_insert_with(|| request.url.clone());
        if let Some(content) = &request.content {
            self.named.get_or_insert_with(|| content.digest.clone());
        }
        self.owner = self.owner.or(owner);
        if credential.is_secret() {
            self.authorizations.mark_credentialed();
            // The source has already authorized these callers.
            if owner.is_some() || request.content.is_some() {
                self.authorizations.add_user(uid);
            }
        }
    }

    /// The known authorities whose callers may read the cached bytes.
    pub(super) fn authorities(&self) -> BTreeSet<String> {
        let version = self.meta.as_ref().map(|meta| meta.version);
        let named = self.callers.values().filter_map(|waiting| {
            let content = waiting.request.content.as_ref()?;
            (Some(content.version()) == version).then(|| content.authority.clone())
        });
        self.authorizations
            .authorities()
            .iter()
            .cloned()
            .chain(named)
            .collect()
    }

    /// The users to whom the task is private, or `None` if it is not private.
    pub(super) fn private_owners(&self) -> Option<&BTreeSet<u32>> {
        let is_private = self.meta.as_ref().is_none_or(|meta| !meta.public);
        self.authorizations.users().filter(|_| is_private)
    }

    /// Whether the task is content named by its digest.
    pub(super) fn is_content(&self) -> bool {
        self.callers
            .values()
            .any(|waiting| waiting.request.content.is_some())
    }

    /// The digests that the whole file must match, the most trusted first.
    pub(super) fn expected_digests(&self) -> Vec<Digest> {
        let callers = self
            .callers
            .values()
            .filter_map(|caller| caller.request.digest.clone());
        let said = self.meta.iter().filter_map(|meta| meta.digest.clone());
        let is_new = |said: &Digest| !self.named.iter().any(|named| same_kind(named, said));
        let named = self.named.iter().cloned();
        named.chain(said.filter(is_new)).chain(callers).collect()
    }

    /// Whether this is a URL task and `found` agrees with the source's digest. A mismatch is then a caller's mistake.
    pub(super) fn matches_source_digest(&self, found: &[Digest]) -> bool {
        let told = self.meta.as_ref().and_then(|meta| meta.digest.as_ref());
        let differs = |got: &Digest| told.is_some_and(|told| same_kind(got, told) && got != told);
        !self.is_content() && !found.iter().any(differs)
    }

    /// Closes the file, which only callers need. A node may have more tasks than file descriptors.
    pub(super) fn close_file(&mut self) {
        if !matches!(self.file, FileState::Reserving) {
            self.file = FileState::Absent;
        }
        self.state.send_modify(|state| state.ready = None);
    }

    /// Discards the state of an obsolete version.
    pub(super) fn restart(&mut self) {
        self.meta = None;
        self.authorizations.clear_authorities();
        // An authorization is valid for one version. Withdraw it before callers can see the next.
        for caller in self.callers.values_mut() {
            if *caller.access.borrow() == AccessDecision::Granted {
                caller.access.send_replace(AccessDecision::Pending);
                caller.asked = false;
            }
        }
        self.file = FileState::Absent;
        (self.complete, self.is_unchecked) = (false, false);
        self.disputed = None;
        self.suppliers.clear();
        self.state.send_modify(|state| {
            state.attempt += 1;
            state.ready = None;
            state.digests.clear();
            (state.from_peers, state.from_source, state.peers) = (0, 0, 0);
        });
    }
}

impl Tasks {
    /// Allocates a unique caller id.
    pub(super) const fn next_caller(&mut self) -> u64 {
        self.next_caller += 1;
        self.next_caller
    }

    /// Picks the caller whose request is used to read the source. Refused callers are skipped.
    pub(super) fn reader_of(&self, task: &TaskId) -> Option<(u64, Arc<GetRequest>)> {
        let entry = self.entries.get(task)?;
        // Another authority may serve different bytes under the same digest, so authorities are never mixed.
        let is_theirs = |waiting: &Waiting| match (&waiting.request.content, &entry.meta) {
            (Some(content), Some(meta)) => content.version() == meta.version,
            (Some(_), None) | (None, _) => true,
        };
        let may = |waiting: &&Waiting| {
            waiting.request.source != SourcePolicy::Never && !waiting.refused && is_theirs(waiting)
        };
        // The newest caller's credentials are the freshest.
        let readers = || {
            entry
                .callers
                .iter()
                .rev()
                .filter(|(_, waiting)| may(waiting))
        };
        // Prefer an anonymous caller, because its response can be public.
        let open = readers().find(|(_, waiting)| !waiting.credential.is_some());
        let (caller, waiting) = open.or_else(|| readers().next())?;
        Some((*caller, Arc::clone(&waiting.request)))
    }

    /// Whether a caller's request contains secrets.
    pub(super) fn has_credential(&self, task: &TaskId, caller: u64) -> bool {
        let waiting = self
            .entries
            .get(task)
            .and_then(|entry| entry.callers.get(&caller));
        // Assume that it did if the caller has left.
        waiting.is_none_or(|waiting| waiting.credential.is_secret())
    }

    /// A caller's credential, unless the caller has left.
    pub(super) fn credential(&self, task: &TaskId, caller: u64) -> Option<Credential> {
        let waiting = self.entries.get(task)?.callers.get(&caller)?;
        Some(waiting.credential)
    }

    /// Whether this is the private task of `credential`.
    pub(super) fn is_owned_by(&self, task: &TaskId, credential: Credential) -> bool {
        let entry = self.entries.get(task);
        entry.is_some_and(|entry| entry.owner == Some(credential))
    }

    /// A task's download rate limiter.
    pub(super) fn limiter(&self, task: &TaskId) -> Limiter {
        self.entries
            .get(task)
            .map_or_else(Limiter::unlimited, |entry| entry.limiter.clone())
    }

    /// Sets a task's rate limit to the highest among its callers, so that one caller cannot slow down the others.
    pub(super) fn adjust_limit(&self, task: &TaskId, default: Option<ByteRate>) {
        let Some(entry) = self.entries.get(task) else {
            return;
        };
        let mut limit = None;
        for waiting in entry.callers.values() {
            let own = waiting.request.local_limit.and_then(NonZeroU64::new);
            let Some(own) = own.map(ByteRate::per_sec).or(default) else {
                return entry.limiter.set(None);
            };
            limit = limit.max(Some(own));
        }
        entry.limiter.set(limit.or(default));
    }

    /// Adds to the bytes that compression saved for the task.
    pub(super) fn count_saved(&mut self, task: &TaskId, bytes: u64) {
        if let Some(entry) = self.entries.get_mut(task) {
            entry.compression_saved += bytes;
        }
    }

    /// Records a use of the task. Returns whether it is time to report a use to the store.
    pub(super) fn touch(&mut self, task: &TaskId) -> bool {
        let Some(entry) = self.entries.get_mut(task) else {
            return false;
        };
        let now = unix_millis();
        entry.last_used_unix_ms = now;
        let is_due = now.abs_diff(entry.use_noted_unix_ms) >= USE_NOTED_EVERY_MS;
        if is_due {
            entry.use_noted_unix_ms = now;
        }
        is_due
    }

    /// Records a denial by the source, so that the next read uses another caller's request.
    pub(super) fn note_source_failure(
        &mut self,
        task: &TaskId,
        caller: u64,
        failure: &SourceFailure,
    ) {
        let Some(entry) = self.entries.get_mut(task) else {
            return;
        };
        let Some(waiting) = entry.callers.get_mut(&caller) else {
            return;
        };
        if matches!(failure, SourceFailure::Refused { .. }) {
            waiting.refused = true;
        }
        if is_denial(failure) {
            let credential = waiting.credential;
            entry.authorizations.revoke(credential);
        }
    }

    /// A caller of a task.
    pub(super) fn waiting_mut(&mut self, task: &TaskId, caller: u64) -> Option<&mut Waiting> {
        self.entries.get_mut(task)?.callers.get_mut(&caller)
    }

    /// Whether a caller named content by its digest.
    pub(super) fn is_content(&self, task: &TaskId, caller: u64) -> bool {
        let entry = self.entries.get(task);
        entry
            .and_then(|entry| entry.callers.get(&caller))
            .is_some_and(|waiting| waiting.request.content.is_some())
    }

    /// How many local callers wait.
    pub(super) const fn callers(&self) -> usize {
        self.callers
    }

    /// Adds a caller to an existing task.
    pub(super) fn enter(&mut self, now: Now, task: &TaskId, caller: u64, waiting: Waiting) {
        if let Some(entry) = self.entries.get_mut(task) {
            entry.callers.insert(caller, waiting);
            self.callers += 1;
            self.active
                .entry(*task)
                .or_insert_with(|| Stall::new(now, 0));
        }
    }

    /// Removes a caller from a task.
    pub(super) fn leave(&mut self, task: &TaskId, caller: u64) -> Option<Waiting> {
        let callers = &mut self.entries.get_mut(task)?.callers;
        let waiting = callers.remove(&caller)?;
        if callers.is_empty() {
            // An emptied map keeps its allocation for eleven entries, and most tasks have no callers.
            *callers = BTreeMap::new();
            self.active.remove(task);
        }
        self.callers -= 1;
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{SourceHead, Validators};

    use super::*;

    fn meta(digest: Option<Digest>) -> Meta {
        let head = SourceHead {
            length: Some(5),
            validators: Validators::default(),
            ranges: true,
            digest,
            authority: Some("https://h:443".to_owned()),
            public: true,
            ..SourceHead::default()
        };
        Meta::of(&head, [0; 32]).unwrap()
    }

    #[test]
    fn the_named_digest_overrides_a_peers_digest() {
        let (named, other) = (Digest::Sha256([1; 32]), Digest::Sha256([2; 32]));
        let mut entry = Entry::new(None, None);
        entry.named = Some(named.clone());
        for said in [None, Some(other.clone()), Some(named.clone())] {
            entry.meta = Some(meta(said));
            assert_eq!(entry.expected_digests(), std::slice::from_ref(&named));
        }
        entry.named = None;
        entry.meta = Some(meta(Some(other.clone())));
        assert_eq!(entry.expected_digests(), [other]);
    }
}
