//! Decides which local callers may read a task.
//!
//! **A caller gets a version only if the source would give that version to that caller's own request.**
//!
//! For a task named by a URL, one of these must hold:
//!
//! - The version is public, and the caller sends neither credentials nor headers that the source may vary on.
//! - The task's id includes the caller's [`CredentialHash`]. A caller moves to such a private task when the source gives it
//!   other content than the shared task holds.
//! - The source gave this version to the same credential within `AUTHORIZATION_TTL`, or within
//!   `AUTHORIZATION_TTL_SOURCE_DOWN` if it cannot be asked. A denial revokes the authorization at once.
//!
//! Otherwise the node asks the source on the caller's behalf. If the source is down, a public version is served.
//!
//! None of this counts for a caller whose credential the source has last [refused](SourceRefusals) for that file.
//!
//! For content named by a digest, the proxy has already had the caller authorized by an authority (a registry). That is
//! enough only if the bytes were read from the same authority; `cross_authority.rs` has the rule for other bytes.
//!
//! While a hub is down, a pin may stand in for its authorization. [`kept_access`] says for whom.
//!
//! [`Access`] is a pure state machine: facts and the time go in, and [`Output`]s come out. Only it can grant.

mod authorizations;
mod credentials;
mod cross_authority;
mod delta_bases;
pub mod kept_access;
mod source_answers;
#[cfg(test)]
mod tests;
mod variant_routing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_http::{AUTHORIZATION_TTL, AUTHORIZATION_TTL_SOURCE_DOWN};
use dfnode_tracker::{Meta, TaskId, VersionId};

use self::authorizations::Authorizations;
pub use self::credentials::{CredentialHash, task_of, task_of_url};
pub use self::cross_authority::{SeparationReason, is_in_common_task, must_await_digest};
pub use self::source_answers::{AuthorizationAnswer, is_denial};
use crate::get::{Fetch, GetError, SourcePolicy};

/// A local caller while it waits for one task. Later callers have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerId {
    /// The task.
    pub task: TaskId,
    /// Unique within the node.
    pub number: u64,
}

impl CallerId {
    /// The ids that callers of `task` can have.
    pub const fn all_of(task: TaskId) -> RangeInclusive<Self> {
        Self { task, number: 0 }..=Self {
            task,
            number: u64::MAX,
        }
    }
}

/// Whether a caller may read its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The source has not responded yet.
    Pending,
    /// The caller may read this version, and no other.
    Granted(VersionId),
    /// The caller must leave the task.
    Dismissed(Rejection),
}

/// Why a caller gets nothing from its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The download fails for this caller only.
    Failed(GetError),
    /// The caller belongs to another task.
    Moved(ReroutedTask),
    /// The cached response has no validator and is not for this caller, which downloads directly.
    Direct,
    /// The task has no version for the caller, which may get an earlier one.
    Unavailable(Box<NoVersionReason>),
}

/// Why a task has no version for a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoVersionReason {
    /// The caller's error if there is no earlier version either.
    pub error: GetError,
    /// The task's version, if that is private. A host that has not heard so must not stand in with it.
    pub private: Option<VersionId>,
}

/// The task that a moved caller belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReroutedTask {
    /// The private task of its credential.
    Private,
    /// The task with this host's marker.
    ThisHost,
    /// An earlier version of its task, which the source confirmed so long ago.
    Earlier(VersionId, Duration),
    /// The task that only its own authority supplies.
    OwnAuthority(SeparationReason),
}

/// What the loop must do.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Tell the caller.
    Decided(CallerId, Decision),
    /// Ask the source whether it gives this version to the caller, and pass on its [`AuthorizationAnswer`].
    Ask(CallerId, Meta),
    /// Have the caller's authority prove that it holds this version, and pass on its [`AuthorizationAnswer`].
    Prove(CallerId, Meta),
    /// Have the task's version validated for this caller, however recently that was done.
    Revalidate(CallerId),
    /// Record with the task that this authority holds its bytes.
    KeepAuthority(TaskId, String),
}

/// The requests for a file that the source has refused, and has not answered with content since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SourceRefusals {
    /// One with the caller's credential.
    pub own: bool,
    /// One without credentials. No version of the file is public then.
    pub anonymous: bool,
}

/// A caller, with what the source has said about it.
pub struct CallerAccess {
    /// What it asks for.
    pub request: Arc<Fetch>,
    /// What identifies it to the source.
    pub credential: CredentialHash,
    /// Its local user.
    pub uid: u32,
    decision: Decision,
    refusals: SourceRefusals,
    /// The version that the source has given to this very caller.
    given: Option<VersionId>,
    /// The version about which the source was asked for this caller.
    asked: Option<VersionId>,
    /// Whether reads must not use this caller's request, because the source refused it or varies on its headers.
    is_refused: bool,
    /// Whether a read with this caller's request has failed.
    has_failed: bool,
    /// Whether its quota was used up at its last failure. Reads then prefer other callers.
    pub is_over_quota: bool,
    /// The version from which the samples of this caller's authority differ.
    disproved: Option<VersionId>,
}

impl CallerAccess {
    /// A caller about whom nothing is known yet. `uid` is its local user.
    pub const fn new(request: Arc<Fetch>, credential: CredentialHash, uid: u32) -> Self {
        Self {
            request,
            credential,
            uid,
            decision: Decision::Pending,
            refusals: SourceRefusals {
                own: false,
                anonymous: false,
            },
            given: None,
            asked: None,
            is_refused: false,
            has_failed: false,
            is_over_quota: false,
            disproved: None,
        }
    }

    /// Whether a refusal outranks all earlier answers that would give this caller `version`.
    fn is_barred(&self, version: VersionId) -> bool {
        self.refusals.own && self.given != Some(version)
    }
}

/// Everything that decides who may read what.
#[derive(Default)]
pub struct Access {
    callers: BTreeMap<CallerId, CallerAccess>,
    /// A task without callers is listed only if there is something to remember.
    tasks: BTreeMap<TaskId, Box<Authorizations>>,
    /// Pairs of a shared task and a credential to which the source gives other content than that task holds.
    private_tasks: BTreeSet<(TaskId, CredentialHash)>,
    /// The tasks whose URL redirects to a host-local one.
    redirected_here: BTreeSet<TaskId>,
    outputs: VecDeque<Output>,
}

impl Access {
    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Adds a caller. `owner` is the credential that the id of its task includes, if any.
    pub fn enter(
        &mut self,
        caller: CallerId,
        applicant: CallerAccess,
        owner: Option<CredentialHash>,
    ) {
        let known = self.tasks.entry(caller.task).or_default();
        known.owner = known.owner.or(owner);
        if applicant.credential.is_secret() {
            known.mark_credentialed();
            // The source has already authorized these callers.
            if owner.is_some() || applicant.request.content.is_some() {
                known.add_user(applicant.uid);
            }
        }
        self.callers.insert(caller, applicant);
    }

    /// Hides a task that is copied for no caller from all but root, unless its version is public.
    pub fn hide(&mut self, task: TaskId) {
        self.tasks.entry(task).or_default().mark_credentialed();
    }

    /// Removes a caller.
    pub fn leave(&mut self, caller: CallerId) {
        self.callers.remove(&caller);
    }

    /// Frees what a task without callers does not need. `meta` is its version.
    pub fn trim(&mut self, task: TaskId, meta: Option<&Meta>) {
        let is_idle = self.callers_of(task).next().is_none();
        if is_idle
            && self
                .tasks
                .get_mut(&task)
                .is_some_and(|known| !known.trim(meta))
        {
            self.tasks.remove(&task);
        }
    }

    /// Starts over with what the store knows of a task. Users are not stored, so only root sees a credentialed task
    /// until the source authorizes a caller.
    pub fn restore(&mut self, task: TaskId, is_credentialed: bool, authorities: &BTreeSet<String>) {
        let mut known = Authorizations::default();
        if is_credentialed {
            known.mark_credentialed();
        }
        for authority in authorities {
            known.add_authority(authority);
        }
        self.tasks.insert(task, Box::new(known));
        self.trim(task, None);
    }

    /// Lets a local user whose credentials the source has accepted see a restored task.
    #[doc(hidden)]
    pub fn add_user(&mut self, task: TaskId, uid: u32) {
        if let Some(known) = self.tasks.get_mut(&task) {
            known.add_user(uid);
        }
    }

    /// Lets those who were authorized for a version of a pack have its `file` too, until the same time.
    pub fn inherit(&mut self, pack: (TaskId, VersionId), file: (TaskId, VersionId)) {
        let Some(known) = self.tasks.get(&pack.0) else {
            return;
        };
        let grants = known.grants_of(pack.1);
        let users = known
            .users()
            .into_iter()
            .flatten()
            .copied()
            .collect::<Vec<_>>();
        let known = self.tasks.entry(file.0).or_default();
        known.inherit(file.1, grants, users);
        self.trim(file.0, None);
    }

    /// Withdraws all grants, because the task's version is obsolete.
    pub fn restart(&mut self, task: TaskId) {
        if let Some(known) = self.tasks.get_mut(&task) {
            known.clear_authorities();
        }
        for (caller, applicant) in self.callers.range_mut(CallerId::all_of(task)) {
            if matches!(applicant.decision, Decision::Granted(_)) {
                (applicant.decision, applicant.asked) = (Decision::Pending, None);
                self.outputs
                    .push_back(Output::Decided(*caller, Decision::Pending));
            }
        }
    }

    /// Drops all knowledge of a task that has no callers.
    pub fn forget(&mut self, task: TaskId) {
        self.tasks.remove(&task);
    }

    /// Records that the source gave `version` to a caller's own request.
    pub fn authorize(&mut self, now: Now, caller: CallerId, version: VersionId) {
        if let (Some(known), Some(applicant)) = (
            self.tasks.get_mut(&caller.task),
            self.callers.get_mut(&caller),
        ) {
            applicant.given = Some(version);
            known.grant(now, version, applicant.credential, applicant.uid);
        }
    }

    /// Updates the refusals that stand against the callers of a task. Call it before a review or an answer.
    pub fn set_refusals(&mut self, task: TaskId, of: impl Fn(&Fetch) -> SourceRefusals) {
        for (_, applicant) in self.callers.range_mut(CallerId::all_of(task)) {
            if applicant.decision == Decision::Pending {
                applicant.refusals = of(&applicant.request);
            }
        }
    }

    /// Grants `meta` to the pending callers that are authorized, and asks the source about the others.
    ///
    /// A caller on whose behalf the source `is_read` is not asked about, because that read will authorize it.
    /// `has_matched` says whether this node has compared all of `meta` with the digest that names the task.
    pub fn review(
        &mut self,
        now: Now,
        task: TaskId,
        meta: &Meta,
        has_matched: bool,
        is_read: impl Fn(CallerId) -> bool,
    ) {
        let Some(known) = self.tasks.get_mut(&task) else {
            return;
        };
        for (&caller, applicant) in self.callers.range_mut(CallerId::all_of(task)) {
            // Whatever replaces a lost block has not matched the digest.
            if matches!(applicant.decision, Decision::Granted(_))
                && !has_matched
                && must_await_digest(&applicant.request, meta)
            {
                applicant.decision = Decision::Pending;
                self.outputs
                    .push_back(Output::Decided(caller, Decision::Pending));
            }
            if applicant.decision != Decision::Pending {
                continue;
            }
            // The blocks from which its samples differed may have been replaced.
            if has_matched && applicant.disproved.take().is_some() {
                applicant.asked = None;
            }
            let (request, credential) = (&applicant.request, applicant.credential);
            let is_granted = |age| known.is_granted(now, meta.version, credential, age);
            let is_barred = applicant.is_barred(meta.version);
            let is_public = meta.public && !applicant.refusals.anonymous;
            let is_authorized = match &request.content {
                Some(content) => request.is_proved() || known.is_held_by(meta.version, content),
                None if is_barred => false,
                // Even at a public URL, a request with credentials may get other content.
                None => {
                    (is_public && !credential.is_some())
                        || known.owner == Some(credential)
                        || is_granted(AUTHORIZATION_TTL)
                }
            };
            let output = if is_authorized {
                if !has_matched && must_await_digest(request, meta) {
                    continue;
                }
                // The source may have accepted this credential from another user.
                if credential.is_secret() {
                    known.add_user(applicant.uid);
                }
                Output::Decided(caller, Decision::Granted(meta.version))
            } else if applicant.asked == Some(meta.version) {
                continue;
            } else if request.content.is_some() {
                Output::Prove(caller, meta.clone())
            } else if is_read(caller) {
                continue;
            } else if request.source != SourcePolicy::Never {
                Output::Ask(caller, meta.clone())
            } else if !is_barred && (is_public || is_granted(AUTHORIZATION_TTL_SOURCE_DOWN)) {
                Output::Decided(caller, Decision::Granted(meta.version))
            } else {
                Output::Decided(
                    caller,
                    Decision::Dismissed(Rejection::Failed(GetError::NoSource)),
                )
            };
            match &output {
                Output::Decided(_, decision) => applicant.decision = decision.clone(),
                Output::Ask(..)
                | Output::Prove(..)
                | Output::Revalidate(_)
                | Output::KeepAuthority(..) => applicant.asked = Some(meta.version),
            }
            self.outputs.push_back(output);
        }
    }

    /// Makes a caller leave its task.
    pub fn dismiss(&mut self, caller: CallerId, why: Rejection) {
        self.decide(caller, Decision::Dismissed(why));
    }

    fn decide(&mut self, caller: CallerId, decision: Decision) {
        if let Some(applicant) = self.callers.get_mut(&caller) {
            applicant.decision = decision.clone();
            self.outputs.push_back(Output::Decided(caller, decision));
        }
    }

    /// Picks the caller whose request is used to read the source. `meta` is the task's version, if known.
    pub fn reader_of(
        &self,
        task: TaskId,
        meta: Option<&Meta>,
    ) -> Option<(CallerId, &CallerAccess)> {
        self.reader_for(task, meta, None)
    }

    /// Like [`Self::reader_of`], but a caller that has claimed the `lease` comes first, because it has the response.
    pub fn reader_for(
        &self,
        task: TaskId,
        meta: Option<&Meta>,
        lease: Option<u64>,
    ) -> Option<(CallerId, &CallerAccess)> {
        let has_claimed = |it: &CallerAccess| {
            let claim = it.request.claim().zip(lease);
            claim.is_some_and(|(claim, lease)| claim.response_for(lease).is_some())
        };
        let may = |CallerAccess {
                       request,
                       is_refused,
                       ..
                   }: &CallerAccess| {
            // Another authority may serve different bytes under the same digest, so authorities are never mixed.
            let named = request.content.as_ref().zip(meta);
            request.source != SourcePolicy::Never
                && !is_refused
                && named.is_none_or(|(content, meta)| {
                    content.version() == meta.version || meta.has_no_source()
                })
        };
        // The newest caller's credentials are the freshest.
        let readers = self.callers_of(task).rev().filter(|(_, it)| may(it));
        // Prefer an anonymous caller, because its response can be public.
        readers.min_by_key(|(_, it)| (!has_claimed(it), it.is_over_quota, it.credential.is_some()))
    }

    /// Whether the source has refused a caller that still waits for the task.
    pub fn has_refused_caller(&self, task: TaskId) -> bool {
        self.callers_of(task).any(|(_, applicant)| {
            applicant.is_refused && !matches!(applicant.decision, Decision::Dismissed(_))
        })
    }

    /// Whether the response to a caller's request can be public. A signed URL is a secret too, and a caller that has
    /// left may have had one.
    pub fn may_publish(&self, caller: CallerId) -> bool {
        self.applicant(caller)
            .is_some_and(|applicant| !applicant.credential.is_secret())
    }

    /// A caller, unless it has left.
    pub fn applicant(&self, caller: CallerId) -> Option<&CallerAccess> {
        self.callers.get(&caller)
    }

    /// The callers of a task, the oldest first.
    pub fn callers_of(
        &self,
        task: TaskId,
    ) -> impl DoubleEndedIterator<Item = (CallerId, &CallerAccess)> {
        let callers = self.callers.range(CallerId::all_of(task));
        callers.map(|(caller, applicant)| (*caller, applicant))
    }

    /// The credential that names a private task.
    pub fn owner(&self, task: TaskId) -> Option<CredentialHash> {
        self.tasks.get(&task)?.owner
    }

    /// Whether the source has given a private version of the task to a caller of this node.
    pub fn has_authorized(&self, task: TaskId) -> bool {
        self.tasks
            .get(&task)
            .is_some_and(|known| known.has_grants())
    }

    /// The local users to whom a task with this version is private, or `None` if it is not private.
    pub fn private_users(&self, task: TaskId, meta: Option<&Meta>) -> Option<&BTreeSet<u32>> {
        let is_private = meta.is_none_or(|meta| !meta.public);
        self.tasks.get(&task)?.users().filter(|_| is_private)
    }

    /// The known authorities whose callers may read `version` of a task.
    pub fn authorities(&self, task: TaskId, version: VersionId) -> BTreeSet<String> {
        let named = self.callers_of(task).filter_map(|(_, applicant)| {
            let content = applicant.request.content.as_ref()?;
            (content.version() == version).then_some(&content.authority)
        });
        let proved = self
            .tasks
            .get(&task)
            .into_iter()
            .flat_map(|known| known.authorities());
        proved.chain(named).cloned().collect()
    }
}
