//! Decides which local callers may read a task.
//!
//! **A caller gets a version only if the source would give that version to that caller's own request.**
//!
//! For a task named by a URL, one of these must hold:
//!
//! - The version is public, and the caller sends neither credentials nor headers that the source may vary on.
//! - The task's id includes the caller's [`Credential`]. A caller moves to such a private task when the source gives it
//!   other content than the shared task holds.
//! - The source gave this version to the same credential within [`AUTHORIZATION_TTL`], or within
//!   [`AUTHORIZATION_TTL_SOURCE_DOWN`] if it cannot be asked. A denial revokes the authorization at once.
//!
//! Otherwise the node asks the source on the caller's behalf. If the source is down, a public version is served.
//!
//! One request serves as both authorization and validation. A read under a lease authorizes the caller whose request
//! it uses, and a validation lease that arrives just after an authorization request reuses it ([`SharedCheck`]).
//!
//! For content named by a digest, the proxy has already had the caller authorized by an authority (a registry). That is
//! enough only if the bytes were read from the same authority, or if it proves that it holds them ([`content_proof`]).

mod authorizations;
mod content_proof;
mod credentials;

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_source::{Confirmed, HeadAt, SourceEvent, SourceRequest};
use dfnode_tracker::{Extent, Freshness, Meta, SourceFailure, TaskId, VersionId};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, info};

pub(super) use authorizations::Authorizations;
pub(super) use credentials::{Credential, task_of, task_of_url};

use self::authorizations::{AUTHORIZATION_TTL, AUTHORIZATION_TTL_SOURCE_DOWN};
use super::reads::for_source;
use super::{Driver, DriverContext, Report};
use crate::get::{GetError, GetRequest, SourcePolicy};

/// How long a caller without secrets waits to learn whether the source varies on its headers. Most sources do not.
const VARY_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of private tasks that later callers are sent to directly.
const MAX_PRIVATE_TASKS: usize = 4096;
/// How long after its start an authorization request can stand in for a validation.
const SHARED_CHECK_AGE: Duration = Duration::from_secs(1);

/// Whether a caller may read its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AccessDecision {
    /// The source has not responded yet.
    Pending,
    /// The caller is authorized, or the version is public.
    Granted,
    /// The download fails for this caller only.
    Failed(GetError),
    /// The source has other bytes for this caller: it belongs to another task.
    Moved,
    /// The cached response has no validator and belongs to another caller, so this caller downloads directly.
    Through,
}

/// The source's response to an authorization request.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The version that the task holds.
    Same,
    /// Another version: the content differs per caller, or has just changed.
    Other,
    /// Content that varies on this caller's headers.
    Chosen,
    /// A denial or a failed request.
    Failed(SourceFailure),
}

/// An authorization request whose response can also complete a validation lease, which would send the same request.
pub(super) struct SharedCheck {
    version: VersionId,
    started: Now,
    outcome: oneshot::Receiver<Validation>,
}

/// The freshness of a version that the source confirmed, or the reason why the request failed.
type Validation = Result<Freshness, SourceFailure>;

impl SharedCheck {
    /// When the request was made.
    pub(super) const fn started(&self) -> Now {
        self.started
    }

    /// Waits for the response. Returns `None` if the source sent other content, which the lease must examine itself.
    pub(super) async fn outcome(self) -> Option<Validation> {
        self.outcome.await.ok()
    }
}

impl Driver {
    /// Takes the authorization request of `caller`, if it can stand in for a read of `extent`.
    pub(super) fn take_shared_check(
        &mut self,
        now: Now,
        task: TaskId,
        caller: u64,
        extent: &Extent,
    ) -> Option<SharedCheck> {
        let Extent::Validate { meta } = extent else {
            return None;
        };
        // A later caller may need a response that is newer than its own request.
        let newest = self.tasks.entries.get_mut(&task)?.callers.last_entry();
        let waiting = newest.filter(|newest| *newest.key() == caller)?.into_mut();
        let check = waiting.check.take()?;
        (check.version == meta.version && now - check.started < SHARED_CHECK_AGE).then_some(check)
    }

    /// The credential that names a caller's private task, if the source is known to give it different content.
    pub(super) fn owner_of(
        &self,
        request: &GetRequest,
        credential: Credential,
    ) -> Option<Credential> {
        if request.content.is_some() {
            return None;
        }
        let shared = task_of(request, None);
        let owners = [credential, credential.without_choice()];
        let mut owners = owners.into_iter().map(Credential::as_owner);
        owners.find(|owner| self.private_tasks.contains(&(shared, *owner)))
    }

    /// Records that the source gave `version` to a local caller.
    pub(super) fn authorize(&mut self, now: Now, task: TaskId, caller: u64, version: VersionId) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let Some(waiting) = entry.callers.get(&caller) else {
            return;
        };
        entry
            .authorizations
            .grant(now, version, (waiting.credential, waiting.uid));
        self.decide_access(now, task);
    }

    /// Grants access to the pending callers that are authorized, and asks the source about the others.
    pub(super) fn decide_access(&mut self, now: Now, task: TaskId) {
        let Some(entry) = self.tasks.entries.get(&task) else {
            return;
        };
        let Some(meta) = entry.meta.clone() else {
            return;
        };
        let mut questions = Vec::new();
        for (caller, waiting) in &entry.callers {
            if *waiting.access.borrow() != AccessDecision::Pending {
                continue;
            }
            let is_authorized = match &waiting.request.content {
                Some(content) => entry.authorizations.is_held_by(meta.version, content),
                // Even at a public URL, a request with credentials may get other content.
                None => {
                    (meta.public && !waiting.credential.is_some())
                        || entry.owner == Some(waiting.credential)
                        || entry.authorizations.is_granted(
                            now,
                            meta.version,
                            waiting.credential,
                            AUTHORIZATION_TTL,
                        )
                }
            };
            if is_authorized {
                waiting.access.send_replace(AccessDecision::Granted);
            } else if !waiting.asked {
                questions.push(*caller);
            }
        }
        for caller in questions {
            self.ask_source(now, task, caller, meta.clone());
        }
    }

    /// Asks the authority that authorized a caller to prove that it holds the cached bytes.
    fn ask_for_proof(&mut self, now: Now, task: TaskId, caller: u64, meta: Meta) {
        let Some(waiting) = self.tasks.waiting_mut(&task, caller) else {
            return;
        };
        waiting.asked = true;
        // A sample may fall anywhere in the file, so a range request fetches all of it.
        if waiting.request.range.is_some() {
            self.register(now, task, caller, None);
        }
        let Some(waiting) = self.tasks.waiting_mut(&task, caller) else {
            return;
        };
        let request = for_source(&waiting.request, Extent::Probe, Vec::new());
        let context = self.context.clone();
        self.context.spawn(async move {
            let version = meta.version;
            let answer = content_proof::ask(&context, task, &meta, request).await;
            context
                .report(Report::Access {
                    task,
                    caller,
                    version,
                    answer,
                })
                .await;
        });
    }

    /// Handles the result of a content proof.
    fn handle_proof(&mut self, now: Now, task: TaskId, caller: u64, answer: Answer) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let Some(waiting) = entry.callers.get(&caller) else {
            return;
        };
        match answer {
            Answer::Same => {
                let Some(content) = waiting.request.content.clone() else {
                    return;
                };
                info!(task = %task.short(), authority = content.authority, "another authority has the same content");
                entry.authorizations.add_authority(&content.authority);
                self.context.store.update_about(task, |about| {
                    about.authorities.insert(content.authority);
                });
                self.decide_access(now, task);
            }
            Answer::Other | Answer::Chosen => {
                info!(task = %task.short(), "the source has other bytes under the digest, or none");
                waiting
                    .access
                    .send_replace(AccessDecision::Failed(GetError::Unproved));
            }
            Answer::Failed(failure) => {
                waiting
                    .access
                    .send_replace(AccessDecision::Failed(failure.into()));
            }
        }
    }

    fn ask_source(&mut self, now: Now, task: TaskId, caller: u64, meta: Meta) {
        if self.tasks.is_content(&task, caller) {
            return self.ask_for_proof(now, task, caller, meta);
        }
        // A running read on this caller's behalf will authorize it without another request.
        let is_reading = self.reads.reads_for(task, caller);
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let Some(waiting) = entry.callers.get_mut(&caller) else {
            return;
        };
        if is_reading {
            return;
        }
        waiting.asked = true;
        if waiting.request.source == SourcePolicy::Never {
            let credential = waiting.credential;
            let known = entry.authorizations.is_granted(
                now,
                meta.version,
                credential,
                AUTHORIZATION_TTL_SOURCE_DOWN,
            );
            let access = if known || meta.public {
                AccessDecision::Granted
            } else {
                AccessDecision::Failed(GetError::NoSource)
            };
            if let Some(waiting) = entry.callers.get(&caller) {
                waiting.access.send_replace(access);
            }
            return;
        }
        let request = for_source(
            &waiting.request,
            Extent::Validate { meta: meta.clone() },
            Vec::new(),
        );
        let context = self.context.clone();
        let (share, outcome) = oneshot::channel();
        let time_limit = if waiting.credential.is_secret() {
            // Only a request without the short timeout waits as long as a validation must.
            waiting.check = Some(SharedCheck {
                version: meta.version,
                started: now,
                outcome,
            });
            Duration::MAX
        } else {
            VARY_CHECK_TIMEOUT
        };
        self.context.spawn(async move {
            let mut response = context.source.read(request);
            let event = timeout(time_limit, response.next())
                .await
                .unwrap_or_else(|_| {
                    let what = "no answer in time".to_owned();
                    Some(SourceEvent::End(Err(SourceFailure::Transient { what })))
                });
            drop(response);
            if let Some(validation) = event.as_ref().and_then(validation_of) {
                // The caller may have left.
                let _ = share.send(validation);
            }
            let answer = answer_of(event);
            context
                .report(Report::Access {
                    task,
                    caller,
                    version: meta.version,
                    answer,
                })
                .await;
        });
    }

    /// Handles the response to an authorization request.
    pub(super) fn handle_access(
        &mut self,
        now: Now,
        task: TaskId,
        caller: u64,
        version: VersionId,
        answer: Answer,
    ) {
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        let Some(waiting) = entry.callers.get_mut(&caller) else {
            return;
        };
        if entry
            .meta
            .as_ref()
            .is_none_or(|meta| meta.version != version)
        {
            waiting.asked = false;
            return self.decide_access(now, task);
        }
        if waiting.request.content.is_some() {
            return self.handle_proof(now, task, caller, answer);
        }
        let (credential, uid) = (waiting.credential, waiting.uid);
        // These callers may read the cached version unless the source varies on their headers. The tracker decides
        // whether it is fresh enough.
        let is_public = entry.meta.as_ref().is_some_and(|meta| meta.public);
        let is_theirs = is_public && !credential.is_secret()
            || entry.owner == Some(credential.without_choice());
        let may_enter = match &answer {
            Answer::Same => true,
            Answer::Other => is_theirs,
            Answer::Chosen => false,
            Answer::Failed(_) => is_public && !credential.is_secret(),
        };
        if may_enter {
            entry.authorizations.grant(now, version, (credential, uid));
            self.decide_access(now, task);
            return;
        }
        match answer {
            Answer::Other if credential.is_secret() => {
                self.move_to_private_task(task, caller, credential.without_choice());
            }
            Answer::Same | Answer::Other | Answer::Chosen => {
                self.move_to_private_task(task, caller, credential);
            }
            Answer::Failed(failure) => {
                if is_denial(&failure) {
                    waiting.refused = true;
                    entry.authorizations.revoke(credential);
                }
                // Public content is no secret, so it is served while the source is down.
                let known = is_public && !is_denial(&failure)
                    || entry.authorizations.is_granted(
                        now,
                        version,
                        credential,
                        AUTHORIZATION_TTL_SOURCE_DOWN,
                    );
                debug!(task = %task.short(), %failure, known, "the source did not confirm a caller");
                if let Some(waiting) = entry.callers.get(&caller) {
                    waiting.access.send_replace(if known {
                        AccessDecision::Granted
                    } else {
                        AccessDecision::Failed(failure.into())
                    });
                }
            }
        }
    }

    /// Moves a caller to the private task of its secrets, ignoring its other headers.
    pub(super) fn move_by_secrets(&mut self, task: TaskId, caller: u64) {
        if let Some(waiting) = self.tasks.waiting_mut(&task, caller) {
            let owner = waiting.credential.without_choice();
            self.move_to_private_task(task, caller, owner);
        }
    }

    /// Moves a caller for which the source has other content to the private task of `owner`, which is all or part of
    /// the caller's credential.
    pub(super) fn move_to_private_task(&mut self, task: TaskId, caller: u64, owner: Credential) {
        let Some(entry) = self.tasks.entries.get(&task) else {
            return;
        };
        let Some(waiting) = entry.callers.get(&caller) else {
            return;
        };
        let is_single = entry.meta.as_ref().is_some_and(|meta| meta.single);
        let passes_through = is_single && !owner.is_some();
        let owner = owner.as_owner();
        let own = task_of(&waiting.request, Some(owner));
        if own == task || passes_through {
            waiting.access.send_replace(if is_single {
                AccessDecision::Through
            } else {
                AccessDecision::Failed(GetError::Changed)
            });
            return;
        }
        info!(task = %task.short(), own = %own.short(), "the source answers callers differently");
        if self.private_tasks.len() >= MAX_PRIVATE_TASKS {
            self.private_tasks.pop_first();
        }
        self.private_tasks
            .insert((task_of(&waiting.request, None), owner));
        waiting.access.send_replace(AccessDecision::Moved);
    }
}

/// Sends a validation request to learn whether the source would give that version to this caller.
pub(super) async fn ask(context: &DriverContext, request: SourceRequest) -> Answer {
    answer_of(context.source.read(request).next().await)
}

/// Interprets the first event of a response for a validation lease.
fn validation_of(event: &SourceEvent) -> Option<Validation> {
    match event {
        SourceEvent::Unchanged(confirmed) => {
            (!confirmed.is_chosen).then_some(Ok(confirmed.freshness))
        }
        SourceEvent::End(Err(failure)) => Some(Err(failure.clone())),
        SourceEvent::Head(_) | SourceEvent::Bytes(_) | SourceEvent::End(Ok(_)) => None,
    }
}

/// Interprets the first event of a response for the caller's authorization.
fn answer_of(event: Option<SourceEvent>) -> Answer {
    match event {
        Some(
            SourceEvent::Head(HeadAt { is_chosen, .. })
            | SourceEvent::Unchanged(Confirmed { is_chosen, .. }),
        ) if is_chosen => Answer::Chosen,
        Some(SourceEvent::Unchanged(_) | SourceEvent::End(Ok(_))) => Answer::Same,
        Some(SourceEvent::Head(_) | SourceEvent::End(Err(SourceFailure::Changed))) => Answer::Other,
        Some(SourceEvent::End(Err(failure))) => Answer::Failed(failure),
        Some(SourceEvent::Bytes(_)) | None => Answer::Failed(SourceFailure::Transient {
            what: "the answer broke off".to_owned(),
        }),
    }
}

/// Whether the source denied the request, as opposed to failing to serve it.
pub(super) const fn is_denial(failure: &SourceFailure) -> bool {
    matches!(
        failure,
        SourceFailure::Refused { .. } | SourceFailure::NotFound
    )
}
