//! What keeps a task from eviction: pins while it is in use, and shields and holds, under which it stays closed and packed.

use dfnode_tracker::TaskId;

use super::Catalog;

/// What a shield prevents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Against {
    /// Only eviction.
    #[default]
    Eviction,
    /// Also a request to remove the task, which then counts as [promised](crate::Store::is_promised).
    Removal,
}

/// The shields and holds of a task that has some.
#[derive(Default)]
pub(super) struct Protection {
    shields: u32,
    /// How many of the shields stand in for a hold that is yet to be taken.
    promises: u32,
    holds: u32,
    /// Whether the task's own file is whole, synced and in the spare index.
    is_secured: bool,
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

    /// Whether a task has a shield or a hold.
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
            protection.is_secured = is_secured && protection.holds > 0;
        }
    }

    pub(crate) fn shield(&mut self, task: TaskId, against: Against) {
        self.protect(task, |it| {
            it.shields += 1;
            it.promises += u32::from(against == Against::Removal);
        });
    }

    pub(crate) fn unshield(&mut self, task: TaskId, against: Against) {
        self.protect(task, |it| {
            it.shields -= 1;
            it.promises -= u32::from(against == Against::Removal);
        });
    }

    pub(crate) fn add_hold(&mut self, task: TaskId) {
        self.protect(task, |it| it.holds += 1);
    }

    pub(crate) fn remove_hold(&mut self, task: TaskId) {
        self.protect(task, |it| it.holds -= 1);
        if !self.is_held(task) {
            self.set_secured(task, false);
            if let Some(previous) = self.previous.remove(&task) {
                self.remove_hold(previous);
            }
        }
    }

    /// Holds `previous` for as long as `task` is held.
    pub(crate) fn hold_previous(&mut self, task: TaskId, previous: TaskId) {
        if self.is_held(task) && !self.has_held_previous(task) {
            self.previous.insert(task, previous);
            self.add_hold(previous);
        }
    }

    /// Calls `hold_previous` for each protected task whose previous version is in the store.
    pub(crate) fn hold_all_previous(&mut self, previous_of: impl Fn(TaskId) -> TaskId) {
        let pairs = self.protected.keys().map(|it| (*it, previous_of(*it)));
        let here: Vec<_> = pairs.filter(|it| self.slots.contains_key(&it.1)).collect();
        for (task, previous) in here {
            self.hold_previous(task, previous);
            // The previous version has survived a restart, so it is on the disk.
            self.set_secured(previous, true);
        }
    }

    /// Whether the task's version replaces one that was held.
    pub(crate) fn has_held_previous(&self, task: TaskId) -> bool {
        self.previous.contains_key(&task)
    }

    pub(crate) fn secured_previous(&self, task: TaskId) -> Option<TaskId> {
        self.previous
            .get(&task)
            .copied()
            .filter(|it| self.is_secured(*it))
    }

    fn protect(&mut self, task: TaskId, change: impl FnOnce(&mut Protection)) {
        if !self.is_protected(task) {
            self.recount(task, |it| it.protected.insert(task, Protection::default()));
        }
        let protection = self.protected.entry(task).or_default();
        change(protection);
        if (protection.shields, protection.holds) == (0, 0) {
            self.recount(task, |it| it.protected.remove(&task));
        }
    }
}
