//! Records when a version was confirmed, and keeps an earlier one while it is held or its successor is not whole.
//!
//! The previous version, if complete and public, stays until its successor is complete. It is the first to be evicted,
//! unless it is the base of deltas. A caller gets it, unconfirmed, if the successor cannot be had and the source has
//! named none since the caller came. A refusal of a caller without credentials removes both from that node, or makes
//! them private if they are held.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_api::access::is_denial;
use dfnode_api::get::GetError;
use dfnode_base::ambient::Clock;
use dfnode_gossip::{Now, PeerId};
use dfnode_store::{TaskSummary, version_id};
use dfnode_tracker::{LocalTracker, TaskFailure, TaskId, VersionId};
use tracing::{info, warn};

use super::Tasks;
use super::entry::Entry;
use crate::driver::context::StateMachines;

impl Tasks {
    /// Records in the store when the source last confirmed the task's version.
    pub(in crate::driver) fn note_confirmed(&self, now: Now, tracker: &LocalTracker, task: TaskId) {
        if let Some(entry) = self.entries.get(&task).filter(|entry| !entry.is_content()) {
            let version = entry.meta.as_ref().map(|meta| meta.version);
            self.context
                .store
                .note_confirmed(task, version, self.confirmed_at(now, tracker, task));
        }
    }

    /// When the source last confirmed the task's version, by the store's clock; 0 if that is unknown.
    pub(super) fn confirmed_at(&self, now: Now, tracker: &LocalTracker, task: TaskId) -> u64 {
        let age = tracker.confirmation_age(now, &task);
        let age = age.map(|age| age.saturating_add(Clock::now().saturating_since(now)));
        age.map_or(0, |age| self.context.store.clock().before(age))
    }

    /// The age that a `time` of the store's clock had at `now`. That clock runs on while the driver works.
    pub(super) fn age_at(&self, now: Now, time: u64) -> Duration {
        let age = self.context.store.clock().age_of(time);
        age.saturating_sub(Clock::now().saturating_since(now))
    }

    /// The source has a newer version, or a response that cannot be validated has expired.
    ///
    /// A complete version that is public or held is set aside, because its successor may never arrive. A private one
    /// is only the base of deltas.
    pub(in crate::driver) fn handle_restarted(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        let entry = self.entries.get(&task).filter(|entry| !entry.is_content());
        let is_public = entry.map(Entry::is_public);
        if is_public == Some(true) || self.context.store.is_kept(task) {
            self.set_aside(now, machines, task);
        } else if is_public.is_some() {
            self.supersede(now, machines, task, task);
        }
        info!(url = %self.url(task), task = %task.short(), "the cached version has expired or the file has changed; starting over");
        if let Some(entry) = self.entries.get_mut(&task) {
            entry.restart();
            machines.access.restart(task);
        }
    }

    /// Moves the version of `task` to its own id, if it is whole. It replaces the earlier ones that have no hold.
    pub(super) fn set_aside(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) {
        let context = self.context.clone();
        let Some(current) = context.store.summary(task).filter(TaskSummary::is_whole) else {
            return;
        };
        self.drop_earlier(now, machines, task);
        let id = version_id(task, current.meta.version);
        if context.store.has_all(id) {
            let (version, time) = (current.meta.version, current.about.validated_at_ms);
            return context.store.note_confirmed(id, Some(version), time);
        }
        let sign = |bytes: &[u8]| context.identity.sign(bytes);
        if let Some(stored) = context.store.set_aside_signed(task, id, context.me, sign) {
            self.drop_superseded(now, machines, task);
            // A download of this version from peers has just lost its file.
            self.fail_task(now, machines, id, GetError::Changed);
            self.forget(now, machines, id);
            self.restore(now, machines, stored);
        }
    }

    /// Offers peers a whole version under its own id, because the task stands for another one in the cluster.
    pub(in crate::driver) fn offer_version(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        version: VersionId,
    ) -> bool {
        let (store, id) = (self.context.store.clone(), version_id(task, version));
        if store.find_version(task, version) == Some(task) && !self.has_callers(task) {
            self.set_aside(now, machines, task);
            if !store.has_any(task) {
                self.forget(now, machines, task);
            }
        }
        machines.tracker.register_held(now, &id);
        store.has_all(id)
    }

    /// The last confirmed of the whole versions that lie aside.
    pub(super) fn newest_earlier(&self, task: TaskId) -> Option<TaskSummary> {
        let store = &self.context.store;
        if store.versions_aside(task).is_empty() {
            return None;
        }
        store
            .whole_versions(task)
            .into_iter()
            .find(|it| it.task != task)
    }

    /// Keeps the tracker from adopting a version that is older than one that lies aside.
    pub(super) fn recall_earlier(&self, now: Now, tracker: &mut LocalTracker, task: TaskId) {
        if let Some(earlier) = self.newest_earlier(task) {
            let age = self.age_at(now, earlier.about.validated_at_ms);
            tracker.restore_confirmation(now, task, earlier.meta.version, age);
        }
    }

    /// The earlier versions of `task` that neither a caller nor a hold needs.
    fn unneeded(&self, task: TaskId) -> Vec<TaskId> {
        let store = &self.context.store;
        let mut ids = store.versions_aside(task);
        ids.retain(|&id| {
            !self.has_callers(id) && (!store.is_kept(id) || store.is_duplicate(task, id))
        });
        ids
    }

    /// Ends the unneeded versions of a task, if that is complete. Peers may still ask for deltas against one.
    pub(in crate::driver) fn retire_earlier(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        if !self.is_complete(task) {
            return;
        }
        for id in self.unneeded(task) {
            self.supersede(now, machines, task, id);
            self.context.store.remove(id);
            self.forget(now, machines, id);
        }
    }

    /// Removes the unneeded versions of `task`. Returns the bytes freed.
    pub(super) fn drop_earlier(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) -> u64 {
        let mut freed = 0;
        for id in self.unneeded(task) {
            freed += self.context.store.remove(id);
            self.forget(now, machines, id);
        }
        freed
    }

    /// Removes the complete public copies of a file that the source denies to a caller without credentials. Held
    /// copies stay, and become private.
    pub(super) fn withdraw_if_denied(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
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
            // The refusal is that of one file, whose neighbours must stay.
            || self.context.store.is_pack(task)
        {
            return;
        }
        let store = self.context.store.clone();
        if store.ids_of(task).any(|id| store.is_held(id)) {
            // A refusal of headers that one user has chosen says nothing about the others.
            let is_for_all = machines.access.callers_of(task).any(|(_, caller)| {
                let request = &caller.request;
                !caller.credential.is_secret() && request.headers.is_empty()
            });
            if is_for_all {
                for id in store.ids_of(task) {
                    self.make_private(now, machines, id);
                }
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
        self.drop_earlier(now, machines, task);
    }

    /// Makes the version of `file` public that the source has [last given](crate::answers) without credentials.
    pub(in crate::driver) fn publish(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        file: TaskId,
    ) {
        let Some(version) = self.context.answers.public_version(file) else {
            return;
        };
        for task in [file, version_id(file, version)] {
            let Some(entry) = self.entries.get_mut(&task) else {
                continue;
            };
            machines.tracker.note_public(now, task, version);
            if let Some(meta) = entry
                .meta
                .as_mut()
                .filter(|it| it.version == version && !it.public)
            {
                meta.public = true;
                self.context.store.make_public(task, version);
            }
        }
    }

    /// Makes a public version private, and withdraws all grants for it.
    fn make_private(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) {
        let Some(entry) = self.entries.get_mut(&task).filter(|it| it.is_public()) else {
            return;
        };
        let Some(stored) = self.context.store.make_private(task) else {
            return;
        };
        entry.meta = Some(stored.meta.clone());
        entry.close_file();
        warn!(url = %self.url(task), task = %task.short(), "the source refuses a pinned file; keeping it only for clients that the source authorizes, until it gives the file without credentials again");
        self.stopped.push_back(task);
        let StateMachines { tracker, access } = machines;
        access.restart(task);
        access.restore(task, true, &BTreeSet::new());
        let version = stored.meta.version;
        tracker.forget(now, &task);
        tracker.restore(now, task, stored.meta, stored.have, stored.batches);
        let age = self.age_at(now, stored.about.validated_at_ms);
        tracker.restore_confirmation(now, task, version, age);
        // The coordinator would go on telling other hosts that the version is public.
        tracker.register_held(now, &task);
    }
}

/// The task under which the node `me` keeps the previous version of `task` in releases up to 0.3.0.
pub(crate) fn previous_id(me: PeerId, task: TaskId) -> TaskId {
    local_id("dfnode 1 previous version", me, task)
}

/// Derives an id that no other node has.
pub(super) fn local_id(purpose: &str, me: PeerId, task: TaskId) -> TaskId {
    let both = [*task.as_bytes(), *me.as_bytes()];
    TaskId::from_bytes(blake3::derive_key(purpose, both.as_flattened()))
}
