//! The rule for *guests*: callers of content by digest whose task was read from another authority than their own.
//!
//! **A guest gets no byte until the whole content has matched its digest, and its own authority has proved that it holds
//! the same.** The digest shows that the bytes are right, and the proof that the guest may read them. While the
//! authority is down, its earlier proof to another member counts.
//!
//! Nothing that another authority does can fail a guest. It leaves the digest's *common task* for the task of its own
//! authority instead.
//!
//! The guest's node hashes the file itself, and again after a restart, so it relies on no member and on nothing that an
//! older release stored. A version is read only from its own authority. An authority includes the query, the path
//! before `/v2/` and unknown headers, because these may tell a mirror which registry is meant.
//!
//! An abandoned download stays in its host's cache, so that it can be resumed. A waiting guest of the proxy gets a few
//! bytes from its own source now and then, so that it does not time out.

use std::collections::BTreeSet;

use dfnode_tracker::{Meta, TaskId, VersionId};
use tracing::info;

use super::{
    Access, AuthorizationAnswer, CallerId, Decision, Output, Rejection, ReroutedTask, is_denial,
};
use crate::get::{GetError, GetRequest};

/// Why a caller leaves the common task of a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeparationReason {
    /// Its authority sent no samples.
    Unproved,
    /// The download did not match the digest, was abandoned, or failed otherwise.
    Failed,
    /// The download will not end soon.
    Slow,
}

impl SeparationReason {
    /// Every reason.
    pub const ALL: [Self; 3] = [Self::Unproved, Self::Failed, Self::Slow];

    /// The word for it in the log and the metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unproved => "unproved",
            Self::Failed => "failed",
            Self::Slow => "slow",
        }
    }
}

/// Whether `task` is the one that all authorities share for the content of `request`.
pub fn is_in_common_task(request: &GetRequest, task: TaskId) -> bool {
    let content = request.content.as_ref();
    content.is_some_and(|content| TaskId::of_digest(&content.digest) == task)
}

/// Whether the caller may get `meta` only after this node has compared all of it with the digest.
pub fn must_await_digest(request: &GetRequest, meta: &Meta) -> bool {
    request.content.as_ref().is_some_and(|content| {
        // A version without a source exists only because the member that signed its blocks has hashed all of them.
        let was_hashed = meta.has_no_source() && meta.digest.as_ref() == Some(&content.digest);
        content.version() != meta.version && !was_hashed
    })
}

impl Access {
    /// Moves a caller to the task of its own authority, unless it is leaving anyway.
    pub fn separate(&mut self, caller: CallerId, why: SeparationReason) {
        let stays = |decision: &Decision| !matches!(decision, Decision::Dismissed(_));
        if self.applicant(caller).is_some_and(|it| stays(&it.decision)) {
            self.dismiss(caller, Rejection::Moved(ReroutedTask::OwnAuthority(why)));
        }
    }

    /// The authorities, each by its version, from which this node has failed to read for a caller of `task`.
    pub fn failed_authorities(&self, task: TaskId) -> BTreeSet<VersionId> {
        let failed = self.callers_of(task).filter(|(_, it)| it.has_failed);
        failed
            .filter_map(|(_, it)| Some(it.request.content.as_ref()?.version()))
            .collect()
    }

    /// Handles the outcome of a content proof. `is_right` says whether the task's bytes are known to have the digest.
    pub(super) fn handle_proof(
        &mut self,
        caller: CallerId,
        answer: AuthorizationAnswer,
        is_right: bool,
    ) {
        let task = caller.task;
        let Some(applicant) = self.callers.get_mut(&caller) else {
            return;
        };
        let Some(content) = &applicant.request.content else {
            return;
        };
        let (error, is_final) = match answer {
            AuthorizationAnswer::Same => {
                let authority = content.authority.clone();
                info!(authority, task = %task.short(), "another source has proved that it has the same content");
                // The task may start over before the digest has matched, and then needs another proof.
                applicant.asked = None;
                let known = self.tasks.entry(task).or_default();
                known.add_authority(&authority);
                return self
                    .outputs
                    .push_back(Output::KeepAuthority(task, authority));
            }
            AuthorizationAnswer::Other if !is_right => {
                // Only the digest tells which of the two authorities is wrong.
                applicant.disproved = applicant.asked;
                return;
            }
            AuthorizationAnswer::Other
            | AuthorizationAnswer::Newer
            | AuthorizationAnswer::Varies => (GetError::Unproved, is_right),
            AuthorizationAnswer::Failed(failure) => {
                let is_final = is_right && is_denial(&failure);
                (failure.into(), is_final)
            }
        };
        if is_final || !is_in_common_task(&applicant.request, task) {
            self.dismiss(caller, Rejection::Failed(error));
        } else {
            self.separate(caller, SeparationReason::Unproved);
        }
    }
}
