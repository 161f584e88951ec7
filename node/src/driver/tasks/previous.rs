//! Records when a version was confirmed, and keeps a complete version until its successor is here.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_api::access::is_denial;
use dfnode_base::ambient::unix_millis;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{LocalTracker, TaskFailure, TaskId, VersionId};
use tracing::{info, warn};

use super::Tasks;
use super::entry::Entry;
use crate::driver::context::Machines;

impl Tasks {
    /// Records in the store when the source last confirmed the task's version.
    pub(in crate::driver) fn note_confirmed(&self, now: Now, tracker: &LocalTracker, task: TaskId) {
        if let Some(entry) = self.entries.get(&task).filter(|entry| !entry.is_content()) {
            let version = entry.meta.as_ref().map(|meta| meta.version);
            self.context
                .store
                .note_confirmed(task, version, confirmed_unix_ms(now, tracker, task));
        }
    }

    /// The task under which this node keeps the previous version of `task`. No other node asks for it.
    pub(in crate::driver) fn previous_of(&self, task: TaskId) -> TaskId {
        previous_id(self.context.me, task)
    }

    /// Prepares the previous version of `task` for callers, and returns its task.
    pub(in crate::driver) fn open_previous(&mut self, task: TaskId) -> Option<TaskId> {
        let previous = self.previous_of(task);
        self.entries.get_mut(&previous)?.is_previous = true;
        Some(previous)
    }

    /// Whether callers were moved to this task because it is the previous version of theirs.
    pub(in crate::driver) fn is_previous(&self, task: TaskId) -> bool {
        self.entries
            .get(&task)
            .is_some_and(|entry| entry.is_previous)
    }

    /// The source has a newer version, or a response that cannot be validated has expired.
    ///
    /// A complete version that is public or held is set aside, because its successor may never arrive. A private one
    /// is only the base of deltas.
    pub(in crate::driver) fn handle_restarted(
        &mut self,
        now: Now,
        machines: &mut Machines,
        task: TaskId,
    ) {
        let entry = self.entries.get(&task).filter(|entry| !entry.is_content());
        let is_public = entry.map(Entry::is_public);
        if is_public == Some(true) || self.context.store.is_held(task) {
            self.set_aside(now, machines, task);
        } else if is_public.is_some() {
            self.supersede(now, machines, task, task);
        }
        info!(url = %self.url(task), task = %task.short(), "the cached version is out of date; starting over");
        if let Some(entry) = self.entries.get_mut(&task) {
            entry.restart();
            machines.access.restart(task);
        }
    }

    /// Makes the version of `task` its previous one, if it is complete.
    pub(super) fn set_aside(&mut self, now: Now, machines: &mut Machines, task: TaskId) {
        if self.previous_outranks(task) {
            return;
        }
        let previous = self.previous_of(task);
        self.context.store.hold_previous(task, previous);
        if let Some(stored) = self.context.store.set_aside(task, previous) {
            self.drop_superseded(now, machines, task);
            self.forget(now, machines, previous);
            self.restore(now, machines, stored);
        }
    }

    /// Whether the previous version is held and public, and the current one is private. Such a version may be only what
    /// the source shows to one login, and so replaces nothing.
    fn previous_outranks(&self, task: TaskId) -> bool {
        let previous = self.previous_of(task);
        self.meta(task).is_some_and(|it| !it.public)
            && self.meta(previous).is_some_and(|it| it.public)
            && self.context.store.is_held(previous)
    }

    /// Keeps the tracker from adopting a version that is older than the previous one.
    pub(super) fn recall_previous(&self, now: Now, tracker: &mut LocalTracker, task: TaskId) {
        let previous = self.previous_of(task);
        if let Some((meta, about)) = self.meta(previous).zip(self.context.store.about(previous)) {
            restore_confirmation(now, tracker, task, meta.version, about.validated_at_ms);
        }
    }

    /// Ends the previous version of a task that is complete. Peers may still ask for deltas against it.
    pub(super) fn retire_previous(&mut self, now: Now, machines: &mut Machines, task: TaskId) {
        let previous = self.previous_of(task);
        let mut requests = self
            .entries
            .get(&task)
            .into_iter()
            .flat_map(|it| it.requests.values());
        // A job with a login has chosen the private version.
        let is_for_job = requests.any(|request| request.is_background());
        if !self.has_callers(previous) && (is_for_job || !self.previous_outranks(task)) {
            self.supersede(now, machines, task, previous);
            self.drop_previous(now, machines, task);
        }
    }

    /// Removes the previous version of `task`, unless callers are reading it. Returns the bytes freed.
    pub(super) fn drop_previous(
        &mut self,
        now: Now,
        machines: &mut Machines,
        task: TaskId,
    ) -> Option<u64> {
        let previous = self.previous_of(task);
        let entry = self.entries.get(&previous)?;
        entry.requests.is_empty().then(|| {
            let freed = self.context.store.remove(previous);
            self.forget(now, machines, previous);
            freed
        })
    }

    /// Removes the complete public copies of a file that the source denies to a caller without credentials. Held
    /// copies stay, and become private.
    pub(super) fn withdraw_if_denied(
        &mut self,
        now: Now,
        machines: &mut Machines,
        task: TaskId,
        failure: &TaskFailure,
    ) {
        let Some(entry) = self.entries.get(&task) else {
            return;
        };
        let has_anonymous = machines
            .access
            .callers_of(task)
            .any(|(_, caller)| !caller.credential.is_secret());
        if !matches!(failure, TaskFailure::Source(failure) if is_denial(failure))
            || entry.is_content()
            || !has_anonymous
        {
            return;
        }
        if self.context.store.is_held(task) {
            // A refusal of headers that one user has chosen says nothing about the others.
            let is_for_all = machines.access.callers_of(task).any(|(_, caller)| {
                let request = &caller.request;
                !caller.credential.is_secret() && request.headers.is_empty()
            });
            if is_for_all {
                self.make_private(now, machines, task);
                self.make_private(now, machines, self.previous_of(task));
                self.drop_superseded(now, machines, task);
            }
            return;
        }
        if entry.is_complete() && entry.is_public() {
            warn!(url = %self.url(task), task = %task.short(), "the source refuses a cached file; removing it");
            self.context.store.remove(task);
            self.forget(now, machines, task);
            self.drop_superseded(now, machines, task);
        }
        self.drop_previous(now, machines, task);
    }

    /// Makes a public version private, and withdraws all grants for it.
    fn make_private(&mut self, now: Now, machines: &mut Machines, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task).filter(|it| it.is_public()) else {
            return;
        };
        let Some(stored) = self.context.store.make_private(task) else {
            return;
        };
        entry.meta = Some(stored.meta.clone());
        entry.close_file();
        warn!(url = %self.url(task), task = %task.short(), "the source refuses a pinned file; keeping it only for clients that the source authorizes; to make it public again, unpin it, remove it and pin it again");
        self.stopped.push_back(task);
        let Machines { tracker, access } = machines;
        access.restart(task);
        access.restore(task, true, &BTreeSet::new());
        let version = stored.meta.version;
        tracker.forget(now, &task);
        tracker.restore(now, task, stored.meta, stored.have, stored.batches);
        restore_confirmation(now, tracker, task, version, stored.about.validated_at_ms);
        // The coordinator would go on telling other hosts that the version is public.
        tracker.register_held(now, &task);
    }
}

/// The task under which the node `me` keeps the previous version of `task`.
pub(crate) fn previous_id(me: PeerId, task: TaskId) -> TaskId {
    local_id("dfnode 1 previous version", me, task)
}

/// Derives an id that no other node has.
pub(super) fn local_id(purpose: &str, me: PeerId, task: TaskId) -> TaskId {
    let both = [*task.as_bytes(), *me.as_bytes()];
    TaskId::from_bytes(blake3::derive_key(purpose, both.as_flattened()))
}

/// When the source last confirmed the task's version, for the store; 0 if that is unknown.
pub(super) fn confirmed_unix_ms(now: Now, tracker: &LocalTracker, task: TaskId) -> u64 {
    let age = tracker.confirmation_age(now, &task);
    let age = age.and_then(|age| u64::try_from(age.as_millis()).ok());
    age.map_or(0, |age| unix_millis().saturating_sub(age))
}

/// Tells the tracker what the store knows of a version's last confirmation.
pub(super) fn restore_confirmation(
    now: Now,
    tracker: &mut LocalTracker,
    task: TaskId,
    version: VersionId,
    unix_ms: u64,
) {
    let age = Duration::from_millis(unix_millis().saturating_sub(unix_ms));
    tracker.restore_confirmation(now, task, version, age);
}
