//! The order in which tasks are evicted, by the rule of [`dfnode_tracker::eviction`].

use std::collections::BTreeSet;

use dfnode_base::ambient;
use dfnode_tracker::TaskId;
use dfnode_tracker::eviction::{EvictionClass, age};

use super::Catalog;
use crate::entry::Entry;

/// A candidate for eviction.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EvictionCandidate {
    pub(crate) used_at_ms: u64,
    pub(crate) task: TaskId,
    pub(super) is_spare: bool,
}

/// Tasks ordered by last use, and their total charge.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LruOrder {
    /// The second has the spare copies.
    orders: [BTreeSet<(u64, TaskId)>; 2],
    pub(super) bytes: u64,
}

impl LruOrder {
    pub(super) fn insert(&mut self, one: EvictionCandidate, bytes: u64) {
        self.orders[usize::from(one.is_spare)].insert((one.used_at_ms, one.task));
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, one: EvictionCandidate, bytes: u64) {
        self.orders[usize::from(one.is_spare)].remove(&(one.used_at_ms, one.task));
        self.bytes -= bytes;
    }

    /// The tasks that are not spare, and those that are, each with the least recently used first.
    pub(super) fn queues(
        &self,
    ) -> impl Iterator<Item = impl DoubleEndedIterator<Item = EvictionCandidate>> {
        self.orders
            .iter()
            .zip([false, true])
            .map(|(order, is_spare)| {
                order
                    .iter()
                    .map(move |&(used_at_ms, task)| EvictionCandidate {
                        used_at_ms,
                        task,
                        is_spare,
                    })
            })
    }
}

impl Catalog {
    /// The next task to evict for space.
    pub(crate) fn victim(&self) -> Option<EvictionCandidate> {
        self.victim_if(|_| true)
    }

    /// Like [`Self::victim`], among the tasks that have been idle for long enough.
    pub(crate) fn victim_if(
        &self,
        is_idle: impl Fn(&EvictionCandidate) -> bool,
    ) -> Option<EvictionCandidate> {
        let idle = self.heads().filter(is_idle);
        let now = self.now_ms();
        idle.max_by_key(|one| age(now.saturating_sub(one.used_at_ms), one.is_spare))
    }

    /// The least recently used task that can be evicted for space.
    pub(crate) fn least_used(&self) -> Option<EvictionCandidate> {
        self.heads().min_by_key(|one| one.used_at_ms)
    }

    /// The first task of each queue. One that lies only in a caller's output would free nothing.
    fn heads(&self) -> impl Iterator<Item = EvictionCandidate> {
        self.evictable.queues().filter_map(move |mut queue| {
            let is_outside = |entry: &Entry| entry.charge() == 0 && entry.has_outside();
            queue.find(|one| self.peek(one.task, is_outside) != Some(true))
        })
    }

    /// The least recently used evictable task that exceeds the quota on its own.
    pub(crate) fn least_used_large(&self) -> Option<EvictionCandidate> {
        let heads = self.large.queues().filter_map(|mut queue| queue.next());
        heads.min_by_key(|one| one.used_at_ms)
    }

    /// Evictable tasks last used before `unix_ms`.
    pub(crate) fn unused_since(&self, unix_ms: u64) -> Vec<TaskId> {
        let queues = self.evictable.queues();
        let unused = queues.flat_map(|queue| queue.take_while(move |one| one.used_at_ms < unix_ms));
        unused.map(|one| one.task).collect()
    }

    /// Counts a local caller. Call this before the task is touched.
    pub(crate) fn note_caller(&mut self, task: TaskId) {
        if let Some(slot) = self.slots.get(&task).filter(|it| it.standing.is_spare()) {
            let idle_ms = self.now_ms().saturating_sub(slot.entry.used_at_ms());
            let standing = slot.standing.used_after(idle_ms);
            self.set_standing(task, standing);
        }
    }

    pub(crate) fn note_copied(&mut self, task: TaskId) {
        if let Some(slot) = self.slots.get(&task) {
            let standing = slot.standing.copied(task, &mut self.evicted);
            self.set_standing(task, standing);
        }
    }

    /// Remembers the uses of a task that is about to be evicted.
    pub(crate) fn note_eviction(&mut self, task: TaskId) {
        if let Some(slot) = self.slots.get(&task) {
            self.evicted
                .note(task, slot.standing, slot.entry.charge(), self.used_bytes);
        }
    }

    pub(crate) fn standing(&self, task: TaskId) -> EvictionClass {
        let slot = self.slots.get(&task);
        slot.map_or_default(|it| it.standing)
    }

    pub(crate) fn set_standing(&mut self, task: TaskId, standing: EvictionClass) {
        self.change(task, |catalog| {
            if let Some(slot) = catalog.slots.get_mut(&task) {
                slot.standing = standing;
            }
        });
    }

    /// Lets a task age like a regular file until the matching `release_base`.
    pub(crate) fn use_as_base(&mut self, task: TaskId) {
        self.change(task, |catalog| *catalog.bases.entry(task).or_insert(0) += 1);
    }

    pub(crate) fn release_base(&mut self, task: TaskId) {
        self.change(task, |catalog| {
            if let Some(count @ 2..) = catalog.bases.remove(&task) {
                catalog.bases.insert(task, count - 1);
            }
        });
    }

    /// Last-use times can be ahead of the clock.
    fn now_ms(&self) -> u64 {
        ambient::unix_millis().max(self.last_use_ms)
    }
}
