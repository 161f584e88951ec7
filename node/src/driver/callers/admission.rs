//! Applies the tracker's rule for versions to each caller, and keeps a complete version until its successor is here.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_gossip::Now;
use dfnode_tracker::{Need, Ruling, SourceFailure, TaskFailure, TaskId, VersionId};
use tracing::{info, warn};

use crate::driver::Driver;
use crate::driver::access::{AccessDecision, is_denial};
use crate::driver::tasks::{Destination, Waiting};
use crate::get::{GetError, NO_VALIDATOR, SourcePolicy};

/// The version that a caller may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::driver) struct Admission {
    pub(in crate::driver) version: VersionId,
    /// Whether the source named it recently enough for this caller.
    pub(in crate::driver) is_confirmed: bool,
}

impl Driver {
    /// Admits the callers that the rule lets have the task's version.
    pub(in crate::driver) fn admit_callers(&mut self, now: Now, task: TaskId) {
        let Some(entry) = self.tasks.entries.get(&task) else {
            return;
        };
        let mut has_admitted = false;
        for waiting in entry.callers.values() {
            let before = *waiting.admission.borrow();
            let (ruling, version) = self.ruling(task, waiting);
            if before.is_some_and(|before| Some(before.version) == version) {
                continue;
            }
            let meta = entry.meta.as_ref();
            let meta = meta.filter(|meta| Some(meta.version) == version);
            match (ruling, meta) {
                (Ruling::Unconfirmed, Some(meta)) if !meta.public && !may_be_stale(waiting) => {
                    let what = "it cannot be reached, and allows no use of its earlier response";
                    let what = what.to_owned();
                    let failed = AccessDecision::Failed(GetError::SourceFailed { what });
                    waiting.access.send_replace(failed);
                }
                (Ruling::Confirmed | Ruling::Unconfirmed, Some(meta)) => {
                    let is_confirmed = ruling == Ruling::Confirmed && !entry.is_previous;
                    let admission = Admission {
                        version: meta.version,
                        is_confirmed,
                    };
                    waiting.admission.send_replace(Some(admission));
                    has_admitted = true;
                }
                (Ruling::Unshared, _) => self.serve_alone(task, waiting),
                _ => {}
            }
        }
        if has_admitted && !entry.is_content() {
            let confirmed = self.confirmed_unix_ms(now, task);
            let version = entry.meta.as_ref().map(|meta| meta.version);
            self.context.store.note_confirmed(task, version, confirmed);
        }
    }

    fn ruling(&self, task: TaskId, waiting: &Waiting) -> (Ruling, Option<VersionId>) {
        let max_age = waiting.request.max_age.unwrap_or(self.context.max_age);
        let of = |max_age| self.tracker.ruling(&task, Need::new(waiting.came, max_age));
        let joins_others = waiting
            .request
            .seen
            .is_some_and(|(seen, _)| seen == NO_VALIDATOR);
        match of(max_age) {
            (Ruling::Unshared, _) if joins_others => of(self.context.max_age),
            ruling => ruling,
        }
    }

    fn serve_alone(&self, task: TaskId, waiting: &Waiting) {
        let is_new = waiting.access.send_if_modified(|access| {
            let waits = matches!(access, AccessDecision::Pending | AccessDecision::Granted);
            if waits {
                *access = AccessDecision::Through;
            }
            waits
        });
        if is_new {
            self.context.stats.unshared.add(1);
            let host = waiting.request.url.host_str().unwrap_or_default();
            info!(task = %task.short(), host, "the response that other callers are receiving has no strong validator and is too old for this caller; reading the source for it alone");
        }
    }

    /// Completes the task for the admitted callers, while the tracker waits for the source on behalf of later ones.
    pub(in crate::driver) fn complete_for_admitted(&mut self, now: Now, task: TaskId) {
        let is_due = self.tasks.entries.get(&task).is_some_and(|entry| {
            let mut callers = entry.callers.values();
            entry.disputed.is_none() && callers.any(|waiting| waiting.admission.borrow().is_some())
        });
        if is_due {
            self.handle_complete(now, task);
        }
    }

    /// When the source last confirmed the task's version, for the store; 0 if that is unknown.
    pub(in crate::driver) fn confirmed_unix_ms(&self, now: Now, task: TaskId) -> u64 {
        let age = self.tracker.confirmation_age(now, &task);
        let age = age.and_then(|age| u64::try_from(age.as_millis()).ok());
        age.map_or(0, |age| unix_millis().saturating_sub(age))
    }

    /// Tells the tracker what the store knows of a version's last confirmation.
    pub(in crate::driver) fn restore_confirmation(
        &mut self,
        now: Now,
        task: TaskId,
        version: VersionId,
        unix_ms: u64,
    ) {
        let age = Duration::from_millis(unix_millis().saturating_sub(unix_ms));
        self.tracker.restore_confirmation(now, task, version, age);
    }

    /// The task under which this node keeps the previous version of `task`. No other node asks for it.
    pub(in crate::driver) fn previous_of(&self, task: TaskId) -> TaskId {
        let both = [*task.as_bytes(), *self.context.me.as_bytes()];
        TaskId::from_bytes(blake3::derive_key(
            "dfnode 1 previous version",
            both.as_flattened(),
        ))
    }

    /// Sets the task's version aside if it is complete and public, because its successor may never arrive.
    pub(in crate::driver) fn keep_as_previous(&mut self, now: Now, task: TaskId) {
        let is_worth = self.tasks.entries.get(&task).is_some_and(|entry| {
            !entry.is_content() && entry.meta.as_ref().is_some_and(|meta| meta.public)
        });
        let previous = self.previous_of(task);
        if is_worth && let Some(stored) = self.context.store.set_aside(task, previous) {
            self.forget(now, previous);
            self.restore(now, stored);
        }
    }

    /// Keeps the tracker from adopting a version that is older than the previous one.
    pub(in crate::driver) fn recall_previous(&mut self, now: Now, task: TaskId) {
        let previous = self.previous_of(task);
        let version = self.previous_version(previous);
        if let Some((version, about)) = version.zip(self.context.store.about(previous)) {
            self.restore_confirmation(now, task, version, about.validated_at_ms);
        }
    }

    fn previous_version(&self, previous: TaskId) -> Option<VersionId> {
        Some(self.tasks.entries.get(&previous)?.meta.as_ref()?.version)
    }

    /// Removes the previous version of `task`, unless callers are reading it. Returns the bytes freed.
    pub(in crate::driver) fn drop_previous(&mut self, now: Now, task: TaskId) -> Option<u64> {
        let previous = self.previous_of(task);
        let entry = self.tasks.entries.get(&previous)?;
        entry.callers.is_empty().then(|| {
            let freed = self.context.store.remove(previous);
            self.forget(now, previous);
            freed
        })
    }

    /// Moves callers of a failed task to its previous version, if the source has named no other since they came.
    pub(in crate::driver) fn fall_back_to_previous(
        &mut self,
        now: Now,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        let is_down = matches!(
            failure,
            TaskFailure::NoSource
                | TaskFailure::Source(SourceFailure::Transient { .. } | SourceFailure::Busy { .. })
        );
        if !is_down || self.previous_version(self.previous_of(task)).is_none() {
            return;
        }
        let age = self.tracker.confirmation_age(now, &task);
        let Some(entry) = self.tasks.entries.get_mut(&task) else {
            return;
        };
        for waiting in entry.callers.values_mut() {
            if age.is_none_or(|age| age > now - waiting.came) {
                warn!(task = %task.short(), "the newest version cannot be had; serving the previous one");
                waiting.destination = Destination::Previous;
                waiting.access.send_replace(AccessDecision::Moved);
            }
        }
    }

    /// Removes the complete public copies of a file that the source denies to a caller without credentials.
    pub(in crate::driver) fn withdraw_if_denied(
        &mut self,
        now: Now,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        let Some(entry) = self.tasks.entries.get(&task) else {
            return;
        };
        let is_anonymous = |waiting: &Waiting| !waiting.credential.is_secret();
        if !matches!(failure, TaskFailure::Source(failure) if is_denial(failure))
            || entry.is_content()
            || !entry.callers.values().any(is_anonymous)
        {
            return;
        }
        if entry.complete && entry.meta.as_ref().is_some_and(|meta| meta.public) {
            info!(task = %task.short(), "the source refuses a cached file; removing it");
            self.context.store.remove(task);
            self.forget(now, task);
        }
        self.drop_previous(now, task);
    }

    /// Moves a caller to a task of this host, because the source redirects it to a host-local URL.
    pub(in crate::driver) fn move_to_this_host(&mut self, task: TaskId, caller: u64) {
        let Some(waiting) = self.tasks.waiting_mut(&task, caller) else {
            return;
        };
        waiting.refused = true;
        waiting.destination = Destination::ThisHost;
        waiting.access.send_replace(AccessDecision::Moved);
        let request = Arc::clone(&waiting.request);
        let host = request.url.host_str().unwrap_or_default();
        info!(task = %task.short(), host, "the source redirects to a host-local URL; the file is not shared with other hosts");
        self.context.stats.unshared.add(1);
        self.note_host_local(&request);
    }
}

/// Whether a caller may get an unconfirmed version that is not public, as long as its authorization lasts.
fn may_be_stale(waiting: &Waiting) -> bool {
    let request = &waiting.request;
    let takes_cached =
        request.source == SourcePolicy::Never && request.max_age != Some(Duration::ZERO);
    waiting.credential.is_secret() || takes_cached
}
