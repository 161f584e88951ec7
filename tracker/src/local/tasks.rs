//! All tasks of a node, and which of them is due next.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_gossip::Now;

use crate::compact::CompactMap;
use crate::context::Context;
use crate::file::ids::TaskId;
use crate::task::Task;

/// Maximum number of tasks handled per timeout. Thousands may be due at once, which would block the event loop.
const MAX_DUE: usize = 1024;
/// A task at rest is compacted after one to two times this many other tasks were opened. That ends the task's session,
/// so the delay protects the files that other hosts are still downloading.
const COMPACTION_PERIOD: usize = 1024;

/// Tasks indexed by id and by deadline, so that a timeout visits only those that are due.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// A compact task is at rest, and has no neighbours and no deadline.
    by_id: CompactMap<Task>,
    due_at: BTreeMap<TaskId, Now>,
    queue: BTreeSet<(Now, TaskId)>,
    /// Tasks with no callers and no blocks.
    idle: BTreeSet<TaskId>,
    /// Tasks affected by membership and link changes.
    active: BTreeSet<TaskId>,
    /// Tasks that may have changed since [`Tasks::refresh`].
    touched: Vec<TaskId>,
    /// How often a new task arrived while the number of tasks was at its limit.
    pub(super) times_full: u64,
}

impl Tasks {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn contains(&self, id: &TaskId) -> bool {
        self.by_id.contains_key(id)
    }

    /// A task that can be forgotten without a loss.
    pub(super) fn idle(&self) -> Option<TaskId> {
        self.idle.first().copied()
    }

    pub(super) fn get(&self, id: &TaskId) -> Option<&Task> {
        self.by_id.get(id)
    }

    /// A task, unless it is compacted.
    pub(super) fn get_open(&self, id: &TaskId) -> Option<&Task> {
        self.by_id.get_open(id)
    }

    pub(super) fn is_at_rest(&self, id: &TaskId) -> bool {
        let open = self.get_open(id);
        open.map_or_else(|| self.contains(id), Task::is_at_rest)
    }

    /// Looks at every task without opening it.
    pub(super) fn scan<T>(&self, look: fn(TaskId, &Task) -> T) -> impl Iterator<Item = T> {
        let all = self.by_id.after(None);
        all.filter_map(move |(id, _)| self.by_id.peek(&id, |task| look(id, task)))
    }

    pub(super) fn get_mut(&mut self, id: &TaskId) -> Option<&mut Task> {
        let task = self.by_id.get_mut(id)?;
        if self.touched.last() != Some(id) {
            self.touched.push(*id);
        }
        Some(task)
    }

    /// The tasks affected by membership and link changes, usually a small fraction of all.
    pub(super) fn active(&self) -> Vec<TaskId> {
        self.active.iter().copied().collect()
    }

    /// Up to `count` tasks after `last` in id order, and whether each is at rest.
    pub(super) fn after(
        &self,
        last: Option<TaskId>,
        count: usize,
    ) -> impl Iterator<Item = (TaskId, bool)> {
        let rest = self.by_id.after(last).take(count);
        rest.map(|(id, open)| (id, open.is_none_or(Task::is_at_rest)))
    }

    /// The tasks that are not compact.
    pub(super) fn open(&self) -> Vec<TaskId> {
        self.by_id.open_keys()
    }

    /// Returns the task, creating it if necessary.
    pub(super) fn get_or_create(&mut self, now: Now, id: TaskId) -> &mut Task {
        self.touched.push(id);
        self.by_id.get_or_insert_with(id, || Task::new(id, now))
    }

    pub(super) fn remove(&mut self, id: &TaskId) -> Option<Task> {
        self.touched.push(*id);
        self.by_id.remove(id)
    }

    pub(super) fn is_compaction_due(&mut self) -> bool {
        self.by_id.is_sweep_due(COMPACTION_PERIOD)
    }

    /// Compacts the tasks that have been at rest since the last call.
    pub(super) fn compact(&mut self, cx: &mut Context<'_>) {
        self.by_id.sweep(|id, task| {
            let compacted = task.compact(cx)?;
            self.touched.push(id);
            Some(compacted)
        });
    }

    #[cfg(test)]
    pub(super) fn compact_bytes(&self, id: &TaskId) -> Option<usize> {
        self.by_id.compact_bytes(id)
    }

    /// Up to [`MAX_DUE`] tasks whose deadline has passed.
    pub(super) fn due(&self, now: Now) -> Vec<TaskId> {
        self.queue
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(MAX_DUE)
            .map(|(_, id)| *id)
            .collect()
    }

    /// Updates the indexes for the tasks in `touched`.
    pub(super) fn refresh(&mut self) {
        for id in std::mem::take(&mut self.touched) {
            let is_open = self.by_id.get_open(&id).is_some();
            let task = is_open.then(|| self.by_id.get_mut(&id)).flatten();
            let task = task.map(|task| {
                task.free_unused();
                &*task
            });
            if task.is_some_and(Task::is_idle) {
                self.idle.insert(id);
            } else {
                self.idle.remove(&id);
            }
            if task.is_some_and(Task::is_active) {
                self.active.insert(id);
            } else {
                self.active.remove(&id);
            }
            let new = task.and_then(Task::poll_timeout);
            let old = match new {
                Some(at) => self.due_at.insert(id, at),
                None => self.due_at.remove(&id),
            };
            if old != new {
                self.queue.extend(new.map(|at| (at, id)));
                if let Some(at) = old {
                    self.queue.remove(&(at, id));
                }
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Now> {
        self.queue.first().map(|(at, _)| *at)
    }
}
