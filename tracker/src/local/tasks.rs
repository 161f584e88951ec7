//! All tasks of a node, and which of them is due next.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use dfnode_gossip::Now;

use crate::ids::TaskId;
use crate::task::Task;

/// Maximum number of tasks handled per timeout. Thousands may be due at once, which would block the event loop.
const MAX_DUE: usize = 1024;

/// Tasks indexed by id and by deadline, so that a timeout visits only those that are due.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// Boxed, because each insertion moves adjacent entries.
    by_id: BTreeMap<TaskId, Box<Task>>,
    due_at: BTreeMap<TaskId, Now>,
    queue: BTreeSet<(Now, TaskId)>,
    /// Tasks with no callers and no blocks.
    idle: BTreeSet<TaskId>,
    /// Tasks affected by membership and link changes.
    active: BTreeSet<TaskId>,
    /// Tasks that may have changed since [`Tasks::refresh`].
    touched: Vec<TaskId>,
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
        self.by_id.get(id).map(Box::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TaskId, &Task)> {
        self.by_id.iter().map(|(id, task)| (id, task.as_ref()))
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

    /// Up to `count` tasks after `last`, in id order.
    pub(super) fn after(
        &self,
        last: Option<TaskId>,
        count: usize,
    ) -> impl Iterator<Item = (&TaskId, &Task)> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.by_id.range((start, Bound::Unbounded));
        rest.take(count).map(|(id, task)| (id, task.as_ref()))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.touched = self.by_id.keys().copied().collect();
        self.by_id.values_mut().map(Box::as_mut)
    }

    /// Returns the task, creating it if necessary.
    pub(super) fn get_or_create(&mut self, now: Now, id: TaskId) -> &mut Task {
        self.touched.push(id);
        let begin = || Box::new(Task::new(id, now));
        self.by_id.entry(id).or_insert_with(begin)
    }

    pub(super) fn remove(&mut self, id: &TaskId) -> Option<Box<Task>> {
        self.touched.push(*id);
        self.by_id.remove(id)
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
            let task = self.by_id.get_mut(&id).map(Box::as_mut);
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
