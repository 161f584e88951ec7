//! Removes tasks, and enters those that the store has without a download.

use dfnode_api::names::TaskUrl;
use dfnode_gossip::Now;
use dfnode_source::pack::is_pack;
use dfnode_store::StoredTask;
use dfnode_store::outside::{HashedFile, OfferError};
use dfnode_tracker::{TaskId, VersionId};
use tracing::{debug, info};

use super::Tasks;
use super::entry::{Completion, Entry};
use crate::driver::context::StateMachines;

impl Tasks {
    /// Whether this node has the task or an earlier version of it.
    pub(in crate::driver) fn has_any_version(&self, task: TaskId) -> bool {
        self.context.store.ids_of(task).any(|id| self.contains(id))
    }

    pub(in crate::driver) fn has_callers(&self, task: TaskId) -> bool {
        self.entries
            .get(&task)
            .is_some_and(|entry| !entry.requests.is_empty())
    }

    /// Removes a task and its earlier versions, except what is held or being read. Returns the bytes freed.
    pub(in crate::driver) fn remove(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) -> u64 {
        if self.context.store.is_held(task) {
            return 0;
        }
        self.remove_even_if_held(now, machines, task)
    }

    fn remove_even_if_held(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) -> u64 {
        let mut freed = self.drop_earlier(now, machines, task);
        freed += self.drop_superseded(now, machines, task);
        if !self.has_callers(task) {
            // Even without an entry, the store may have a file that only a newer release can read.
            let was_pack = self.context.store.is_pack(task);
            freed += self.context.store.remove(task);
            if self.contains(task) {
                // A pack's files may stay alone, and a single file may stay in its pack.
                if was_pack || self.context.store.may_be_in_pack(task) {
                    debug!(task = %task.short(), "removed a pack, or a file beside one");
                } else {
                    info!(url = %self.url(task), task = %task.short(), "removed a file from the cache");
                }
                self.forget(now, machines, task);
            }
        }
        freed
    }

    /// Removes unfinished content that this host has fetched only for guests, the last of which has left it for good.
    pub(in crate::driver) fn remove_remnant(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        let Some(stored) = self.context.store.summary(task) else {
            return;
        };
        let was_for_supplier = stored.about.digest.as_ref().is_some_and(|digest| {
            let mut authorities = stored.about.authorities.iter();
            authorities.any(|it| VersionId::of_content(digest, it) == stored.meta.version)
        });
        if !was_for_supplier && !self.is_complete(task) {
            self.remove(now, machines, task);
        }
    }

    /// Drops an evicted task. Callers may have come between the eviction and its event.
    pub(in crate::driver) fn handle_evicted(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) {
        let url = self.known_url(task).map(tracing::field::display);
        info!(url, task = %task.short(), "evicted a file from the cache");
        self.superseded.remove(&task);
        self.forget(now, machines, task);
        if let Some(entry) = self.entries.get_mut(&task) {
            entry
                .in_use
                .get_or_insert_with(|| self.context.store.pin(task));
        }
    }

    /// Drops the state of a task that has left the store.
    pub(super) fn forget(&mut self, now: Now, machines: &mut StateMachines, task: TaskId) {
        self.stopped.push_back(task);
        machines.tracker.forget(now, &task);
        if let Some(entry) = self.entries.get_mut(&task) {
            entry.restart();
            machines.access.restart(task);
            if entry.requests.is_empty() {
                self.entries.remove(&task);
                machines.access.forget(task);
            }
        }
    }

    /// Turns a file of this host into a task. It replaces an incomplete task with the same id, whose authority has not
    /// shown that it has the rest of the content.
    pub(in crate::driver) fn offer(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        file: HashedFile,
    ) -> Result<(), OfferError> {
        let (task, context) = (file.task(), self.context.clone());
        // The event of an eviction may be on its way, and would make the tracker forget the new task.
        let is_evicted = self.contains(task) && context.store.about(task).is_none();
        // A share is offered only if its earlier file has failed.
        let is_needed =
            (context.store.has_outside(task) || context.store.is_held(task)) && !file.is_share();
        if self.has_callers(task) || is_evicted || is_needed {
            return Err(OfferError::InUse);
        }
        self.remove_even_if_held(now, machines, task);
        let sign = |bytes: &[u8]| context.identity.sign(bytes);
        let stored = context.store.add_reference(file, context.me, sign)?;
        self.restore(now, machines, stored);
        machines.tracker.register_held(now, &task);
        Ok(())
    }

    /// Restores a task that was in the store when the node started.
    pub(in crate::driver) fn restore(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        stored: StoredTask,
    ) {
        let StoredTask {
            task,
            meta,
            mut about,
            mut have,
            batches,
            complete,
            used_at_ms,
        } = stored;
        // Without its table, no ban and no removal would find the files of a pack.
        if about.url.as_deref().is_some_and(is_pack)
            && !self.context.store.is_pack(task)
            && !self.context.store.is_held(task)
        {
            self.context.store.remove(task);
            return;
        }
        // The node may have stopped between storing a block and signing it. It could neither verify nor offer that
        // block, and the coordinator would lease it to nobody while this node claims to hold it.
        let mut unsigned = have.clone();
        for batch in batches.iter().filter(|one| one.version == meta.version) {
            unsigned.remove_run(batch.run());
        }
        for block in unsigned.iter() {
            self.context.store.discard(task, block);
        }
        have.subtract(&unsigned);
        let url = TaskUrl::restore(task, &about, &meta);
        let mut entry = Entry::new(url, self.context.limits.task.rate());
        entry.meta = Some(meta.clone());
        // The completion mark reaches the disk before the blocks, and a crash may have come in between.
        if complete && meta.layout.blocks() == Some(have.len()) {
            entry.completion = Completion::Complete;
        }
        entry.last_used_unix_ms = used_at_ms;
        self.hub_files.note(task, &entry);
        if about.digest.is_none() {
            // Only content that is named by its digest needs them.
            about.authorities.clear();
        }
        machines
            .access
            .restore(task, about.credentialed, &about.authorities);
        *self.entry(task) = entry;
        let version = meta.version;
        machines.tracker.restore(now, task, meta, have, batches);
        let age = self.age_at(now, about.validated_at_ms);
        machines
            .tracker
            .restore_confirmation(now, task, version, age);
    }
}
