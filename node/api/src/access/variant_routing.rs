//! Moves callers for which the source has other content, and sends later ones straight to the right task.

use dfnode_tracker::{Meta, TaskId};
use tracing::info;

use super::{Access, CallerId, CredentialHash, Rejection, ReroutedTask, task_of};
use crate::get::{GetError, GetRequest};

/// Maximum number of private tasks that later callers are sent to directly.
const MAX_PRIVATE_TASKS: usize = 4096;
/// Maximum number of tasks that are known to redirect to a host-local URL.
const MAX_REDIRECTED_HERE: usize = 4096;

impl Access {
    /// The credential that names a caller's private task, if the source is known to give it different content.
    pub fn owner_of(
        &self,
        request: &GetRequest,
        credential: CredentialHash,
    ) -> Option<CredentialHash> {
        if request.content.is_some() || self.private_tasks.is_empty() {
            return None;
        }
        let shared = task_of(request, None);
        let owners = [credential, credential.without_choice()];
        let mut owners = owners.into_iter().map(CredentialHash::as_owner);
        owners.find(|owner| self.private_tasks.contains(&(shared, *owner)))
    }

    /// Whether the source is known to redirect the URL of `task` to a host-local one.
    pub fn is_redirected_here(&self, task: TaskId) -> bool {
        self.redirected_here.contains(&task)
    }

    /// Handles a read whose response varies on the headers of the caller that it is for.
    ///
    /// Returns whether the read may go on, because the task is private to exactly these headers. Otherwise the caller
    /// moves to such a task.
    pub fn handle_varies(&mut self, caller: CallerId, meta: Option<&Meta>) -> bool {
        let owner = self.owner(caller.task);
        let Some(applicant) = self.callers.get_mut(&caller) else {
            return false;
        };
        let credential = applicant.credential;
        if owner == Some(credential) {
            return true;
        }
        applicant.is_refused = true;
        self.move_to_private_task(caller, credential, meta);
        false
    }

    /// Moves a caller to a task of this host, because the source redirects it to a host-local URL.
    pub fn move_to_this_host(&mut self, caller: CallerId) {
        let Some(applicant) = self.callers.get_mut(&caller) else {
            return;
        };
        applicant.is_refused = true;
        if self.redirected_here.len() >= MAX_REDIRECTED_HERE {
            self.redirected_here.pop_first();
        }
        self.redirected_here
            .insert(task_of(&applicant.request, None));
        self.dismiss(caller, Rejection::Moved(ReroutedTask::ThisHost));
    }

    /// Moves a caller to the private task of its secrets, ignoring its other headers.
    pub fn move_by_secrets(&mut self, caller: CallerId, meta: Option<&Meta>) {
        if let Some(applicant) = self.callers.get(&caller) {
            self.move_to_private_task(caller, applicant.credential.without_choice(), meta);
        }
    }

    /// Moves a caller to the private task of `owner`, which is all or part of the caller's credential.
    pub(super) fn move_to_private_task(
        &mut self,
        caller: CallerId,
        owner: CredentialHash,
        meta: Option<&Meta>,
    ) {
        let Some(applicant) = self.callers.get(&caller) else {
            return;
        };
        let is_single = meta.is_some_and(|meta| meta.single);
        let own = task_of(&applicant.request, Some(owner.as_owner()));
        let why = if is_single && (own == caller.task || !owner.is_some()) {
            Rejection::Direct
        } else if own == caller.task {
            Rejection::Failed(GetError::Changed)
        } else {
            let url = dfnode_source::Redacted(&applicant.request.url);
            info!(%url, task = %own.short(), "the source answers callers differently; keeping their copies apart");
            if self.private_tasks.len() >= MAX_PRIVATE_TASKS {
                self.private_tasks.pop_first();
            }
            self.private_tasks
                .insert((task_of(&applicant.request, None), owner.as_owner()));
            Rejection::Moved(ReroutedTask::Private)
        };
        self.dismiss(caller, why);
    }
}
