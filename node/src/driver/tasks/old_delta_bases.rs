//! Keeps a version that no caller may get any more for a few minutes, as the base of deltas.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_store::Store;
use dfnode_store::outside::DescriptorReaderGuard;
use dfnode_tracker::TaskId;

use super::Tasks;
use super::delta_bases::has_deltas;
use super::earlier_versions::local_id;
use crate::driver::context::StateMachines;

/// A superseded version stays for this long after its successor has arrived, or a peer has asked for a delta.
const KEEP_TIME: Duration = Duration::from_mins(5);
/// The limit on superseded versions.
/// A new version whose base has been dropped travels whole.
const MAX_SUPERSEDED: usize = 1024;

/// A version that only the store knows, so no caller or peer can reach it. Dropping this removes it.
pub(super) struct Superseded {
    store: Store,
    id: TaskId,
    last_used: Now,
    /// If the version lies in an output that its successor replaces, this keeps the store from copying it.
    _reader: DescriptorReaderGuard,
}

impl Drop for Superseded {
    fn drop(&mut self) {
        self.store.remove(self.id);
    }
}

impl Tasks {
    /// The id under which the store keeps the superseded version of `task`.
    pub(super) fn superseded_of(&self, task: TaskId) -> TaskId {
        local_id("dfnode 1 superseded version", self.context.me, task)
    }

    /// Takes the version that the store has as `stored` for the superseded one of `task`, if that is worth it.
    pub(super) fn supersede(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
        stored: TaskId,
    ) {
        let is_worth = self.entries.get(&stored).is_some_and(|entry| {
            entry.is_complete() && entry.meta.as_ref().is_some_and(has_deltas)
        });
        if !is_worth || !self.context.settings.borrow().compresses() {
            return;
        }
        self.drop_superseded(now, machines, task);
        let (store, id) = (self.context.store.clone(), self.superseded_of(task));
        if self.superseded.len() < MAX_SUPERSEDED && store.set_aside(stored, id).is_some() {
            store.touch(id);
            let superseded = Superseded {
                _reader: store.reader(id),
                store,
                id,
                last_used: now,
            };
            self.superseded.insert(task, superseded);
        }
    }

    /// Removes the superseded version of `task`. Returns the bytes freed.
    pub(super) fn drop_superseded(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        task: TaskId,
    ) -> u64 {
        let id = self.superseded_of(task);
        let freed = self.context.store.remove(id);
        self.superseded.remove(&task);
        if self.contains(id) {
            // A crash has left it behind, and the node has restored it like any task.
            self.forget(now, machines, id);
        }
        freed
    }

    /// Records that a peer has asked for a delta against a version of `task`.
    pub(in crate::driver) fn note_base_use(&mut self, now: Now, task: TaskId) {
        if let Some(superseded) = self.superseded.get_mut(&task) {
            superseded.last_used = now;
        }
        self.note_upload(task);
    }

    /// Removes the superseded versions that nobody needs.
    pub(in crate::driver) fn expire_superseded(&mut self, now: Now) {
        self.superseded.retain(|task, superseded| {
            if self.entries.peek(task, |entry| entry.base.is_some()) == Some(true) {
                superseded.last_used = now;
            }
            now - superseded.last_used < KEEP_TIME
        });
    }
}
