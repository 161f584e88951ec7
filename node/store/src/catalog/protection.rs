//! What keeps a task from eviction: pins while it is in use, and holds, under which it stays closed and compact.

use dfnode_tracker::TaskId;

use super::Catalog;

/// What an unsaved hold prevents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProtectedFrom {
    /// Only eviction.
    #[default]
    Eviction,
    /// Also a request to remove the task, which then counts as [promised](crate::Store::is_promised).
    Removal,
}

/// The holds of a task that has some.
#[derive(Default)]
pub(super) struct TaskHolds {
    unsaved: u32,
    /// How many of the unsaved holds prevent a removal.
    promises: u32,
    holds: u32,
    /// Whether the task's own file is whole, synced and in the spare index.
    is_secured: bool,
    /// Whether a read has failed, so that the task needs an audit before it is secured again.
    is_unreadable: bool,
}

impl Catalog {
    /// Protects a task from eviction until the matching `unpin`.
    pub(crate) fn pin(&mut self, task: TaskId) {
        self.change(task, |catalog| *catalog.pins.entry(task).or_insert(0) += 1);
    }

    /// Releases a pin. Returns whether it was the last.
    pub(crate) fn unpin(&mut self, task: TaskId) -> bool {
        self.change(task, |catalog| {
            let count = catalog.pins.get(&task).copied().unwrap_or_default();
            if count > 1 {
                catalog.pins.insert(task, count - 1);
            } else {
                catalog.pins.remove(&task);
            }
            count <= 1
        })
    }

    pub(crate) fn is_pinned(&self, task: TaskId) -> bool {
        self.pins.contains_key(&task)
    }

    /// Whether a task has a hold, saved or not.
    pub(crate) fn is_protected(&self, task: TaskId) -> bool {
        self.protected.contains_key(&task)
    }

    pub(crate) fn is_held(&self, task: TaskId) -> bool {
        self.protected.get(&task).is_some_and(|it| it.holds > 0)
    }

    pub(crate) fn is_promised(&self, task: TaskId) -> bool {
        self.protected.get(&task).is_some_and(|it| it.promises > 0)
    }

    pub(crate) fn is_secured(&self, task: TaskId) -> bool {
        self.protected.get(&task).is_some_and(|it| it.is_secured)
    }

    pub(crate) fn set_secured(&mut self, task: TaskId, is_secured: bool) {
        if let Some(protection) = self.protected.get_mut(&task) {
            protection.is_secured = is_secured && protection.holds > 0 && !protection.is_unreadable;
        }
    }

    pub(crate) fn is_unreadable(&self, task: TaskId) -> bool {
        self.protected.get(&task).is_some_and(|it| it.is_unreadable)
    }

    pub(crate) fn set_unreadable(&mut self, task: TaskId, is_unreadable: bool) {
        if let Some(protection) = self.protected.get_mut(&task) {
            protection.is_unreadable = is_unreadable;
            protection.is_secured &= !is_unreadable;
        }
    }

    pub(crate) fn add_unsaved(&mut self, task: TaskId, against: ProtectedFrom) {
        self.protect(task, |it| {
            it.unsaved += 1;
            it.promises += u32::from(against == ProtectedFrom::Removal);
        });
    }

    pub(crate) fn remove_unsaved(&mut self, task: TaskId, against: ProtectedFrom) {
        self.protect(task, |it| {
            it.unsaved -= 1;
            it.promises -= u32::from(against == ProtectedFrom::Removal);
        });
    }

    pub(crate) fn add_hold(&mut self, task: TaskId) {
        self.protect(task, |it| it.holds += 1);
    }

    pub(crate) fn remove_hold(&mut self, task: TaskId) {
        self.protect(task, |it| it.holds -= 1);
        if !self.is_held(task) {
            self.set_secured(task, false);
        }
    }

    fn protect(&mut self, task: TaskId, change: impl FnOnce(&mut TaskHolds)) {
        if !self.is_protected(task) {
            self.recount(task, |it| it.protected.insert(task, TaskHolds::default()));
        }
        let protection = self.protected.entry(task).or_default();
        change(protection);
        if (protection.unsaved, protection.holds) == (0, 0) {
            self.recount(task, |it| it.protected.remove(&task));
        }
    }
}
