//! What the source's response about one caller means for that caller.

use dfnode_gossip::Now;
use dfnode_http::{AUTHORIZATION_TTL_SOURCE_DOWN, FallbackTimeout};
use dfnode_source::is_web;
use dfnode_tracker::{Meta, SourceFailure, VersionId};
use tracing::debug;

use super::{Access, CallerId, Decision, Output, Rejection, must_await_digest};

/// The source's response to an authorization request or a content proof.
#[derive(Debug, Clone)]
pub enum AuthorizationAnswer {
    /// The version that the task holds.
    Same,
    /// Another version: the content differs per caller, or has just changed.
    Other,
    /// Another version, from a source that gives all callers the same content. If the task does not move to that
    /// version soon, the answer `Other` follows.
    Newer,
    /// Content that varies on this caller's headers.
    Varies,
    /// A denial or a failed request.
    Failed(SourceFailure),
}

impl Access {
    /// Handles the answer about version `asked`. `meta` is the task's version by now, and `has_matched` is as for
    /// the [review](Self::review) that must follow.
    pub fn handle_answer(
        &mut self,
        now: Now,
        caller: CallerId,
        (asked, answer): (VersionId, AuthorizationAnswer),
        meta: Option<&Meta>,
        has_matched: bool,
    ) {
        let Some(applicant) = self.callers.get_mut(&caller) else {
            return;
        };
        let Some(meta) = meta.filter(|meta| meta.version == asked) else {
            applicant.asked.take_if(|version| *version == asked);
            return;
        };
        if applicant.request.content.is_some() {
            let is_right = has_matched || !must_await_digest(&applicant.request, meta);
            return self.handle_proof(caller, answer, is_right);
        }
        let credential = applicant.credential;
        // These callers may read the cached version unless the source varies on their headers. The tracker decides
        // whether it is fresh enough.
        let is_barred = applicant.is_barred(asked);
        let is_open = meta.public && !credential.is_secret() && !is_barred;
        let owner = credential.without_choice().as_owner();
        let is_theirs = is_open || !is_barred && self.owner(caller.task) == Some(owner);
        match answer {
            AuthorizationAnswer::Same => self.authorize(now, caller, asked),
            AuthorizationAnswer::Newer => self.outputs.push_back(Output::Revalidate(caller)),
            AuthorizationAnswer::Varies if self.owner(caller.task) == Some(credential) => {
                self.authorize(now, caller, asked);
            }
            AuthorizationAnswer::Other if is_theirs => self.authorize(now, caller, asked),
            AuthorizationAnswer::Failed(failure) if is_open && !is_denial(&failure) => {
                self.authorize(now, caller, asked);
            }
            AuthorizationAnswer::Other if credential.is_secret() => {
                self.move_by_secrets(caller, Some(meta));
            }
            AuthorizationAnswer::Other | AuthorizationAnswer::Varies => {
                self.move_to_private_task(caller, credential, Some(meta));
            }
            AuthorizationAnswer::Failed(failure) => {
                self.handle_unconfirmed(now, caller, meta, failure);
            }
        }
    }

    /// Whether the caller's login will still be authorized for `version` when a silent source has been found to be down.
    pub fn outlasts_silence(&self, now: Now, caller: CallerId, version: VersionId) -> bool {
        let (Some(known), Some(applicant)) =
            (self.tasks.get(&caller.task), self.callers.get(&caller))
        else {
            return false;
        };
        let age = AUTHORIZATION_TTL_SOURCE_DOWN.saturating_sub(FallbackTimeout::PATIENT.silence);
        applicant.credential.is_secret()
            && known.is_granted(now, version, applicant.credential, age)
    }

    fn revoke_if_denied(&mut self, caller: CallerId, failure: &SourceFailure) {
        if is_denial(failure)
            && let Some(applicant) = self.callers.get_mut(&caller)
            && let Some(known) = self.tasks.get_mut(&caller.task)
        {
            applicant.given = None;
            known.revoke(applicant.credential);
        }
    }

    fn handle_unconfirmed(
        &mut self,
        now: Now,
        caller: CallerId,
        meta: &Meta,
        failure: SourceFailure,
    ) {
        self.revoke_if_denied(caller, &failure);
        let (Some(known), Some(applicant)) = (
            self.tasks.get_mut(&caller.task),
            self.callers.get_mut(&caller),
        ) else {
            return;
        };
        applicant.is_refused |= is_denial(&failure);
        // One file's failure ends the check of a pack, and the source may have refused another.
        let may_serve_stale = !is_denial(&failure)
            && !applicant.is_barred(meta.version)
            && applicant.request.pack().is_none();
        // Public content is no secret, so it is served while the source is down.
        let is_public = meta.public && !applicant.refusals.anonymous;
        let age = AUTHORIZATION_TTL_SOURCE_DOWN;
        let is_known = may_serve_stale
            && (is_public || known.is_granted(now, meta.version, applicant.credential, age));
        debug!(task = %caller.task.short(), %failure, is_known, "the source did not confirm a caller");
        if is_known {
            self.decide(caller, Decision::Granted(meta.version));
        } else {
            self.dismiss(caller, Rejection::Failed(failure.into()));
        }
    }

    /// Handles the failure of a read on a caller's behalf. After a refusal, reads use other callers' requests.
    pub fn handle_read_failure(&mut self, caller: CallerId, failure: &SourceFailure) {
        self.revoke_if_denied(caller, failure);
        let applicant = self.callers.get_mut(&caller);
        let Some(applicant) = applicant.filter(|_| self.tasks.contains_key(&caller.task)) else {
            return;
        };
        let is_refused = matches!(failure, SourceFailure::Refused { .. });
        applicant.has_failed = true;
        applicant.is_over_quota = failure.is_over_quota();
        applicant.is_refused |= is_refused;
        if is_refused && !is_web(&applicant.request.url) {
            // This caller can renew its credential, or open its file again, and go on.
            self.dismiss(caller, Rejection::Failed(failure.clone().into()));
        }
    }
}

/// Whether the source denied the request, as opposed to failing to serve it.
pub const fn is_denial(failure: &SourceFailure) -> bool {
    matches!(
        failure,
        SourceFailure::Refused { .. } | SourceFailure::NotFound
    )
}
