//! A node's tables, indexed by deadline and by last use.
//!
//! A table is modified only through [`Tables::change`] or [`Tables::change_all`], which update the indexes and the
//! total size. Queries therefore need not scan all tables.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_gossip::Now;

use super::table::Table;
use crate::compact::free_unused;
use crate::file::ids::TaskId;

#[derive(Debug)]
struct Entry {
    /// Boxed, because a third of a B-tree's slots are empty.
    table: Box<Table>,
    indexed: IndexKeys,
}

/// The values under which a table is currently indexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IndexKeys {
    due: Option<Now>,
    used: Now,
    bytes: usize,
}

impl IndexKeys {
    fn of(table: &Table) -> Self {
        Self {
            due: table.poll_timeout(),
            used: table.last_used,
            bytes: table.bytes(),
        }
    }
}

/// The tables by task.
#[derive(Debug, Default)]
pub(super) struct Tables {
    by_task: BTreeMap<TaskId, Entry>,
    by_deadline: BTreeSet<(Now, TaskId)>,
    by_use: BTreeSet<(Now, TaskId)>,
    bytes: usize,
}

impl Tables {
    pub(super) fn len(&self) -> usize {
        self.by_task.len()
    }

    pub(super) fn contains(&self, task: &TaskId) -> bool {
        self.by_task.contains_key(task)
    }

    pub(super) fn get(&self, task: &TaskId) -> Option<&Table> {
        self.by_task.get(task).map(|entry| &*entry.table)
    }

    /// All tables, least recently used first.
    pub(super) fn by_use(&self) -> impl Iterator<Item = &Table> {
        self.by_use.iter().filter_map(|(_, task)| self.get(task))
    }

    /// All tables in the order of their ids, beginning at `task` and wrapping around.
    pub(super) fn following(&self, task: &TaskId) -> impl Iterator<Item = &Table> {
        let all = self
            .by_task
            .range(*task..)
            .chain(self.by_task.range(..*task));
        all.map(|(_, entry)| &*entry.table)
    }

    /// Modifies a table if it exists.
    pub(super) fn change<T>(
        &mut self,
        task: &TaskId,
        act: impl FnOnce(&mut Table) -> T,
    ) -> Option<T> {
        let entry = self.by_task.get_mut(task)?;
        let result = act(&mut entry.table);
        free_unused(&mut entry.table.leases.out);
        if entry.table.waiting.is_empty() {
            entry.table.waiting = BTreeSet::new();
        }
        let (old, new) = (entry.indexed, IndexKeys::of(&entry.table));
        if old != new {
            entry.indexed = new;
            self.unindex(task, old);
            self.note(*task, new);
        }
        Some(result)
    }

    /// Modifies a table, creating it if necessary.
    pub(super) fn change_or_create(
        &mut self,
        now: Now,
        task: TaskId,
        act: impl FnOnce(&mut Table),
    ) {
        if !self.contains(&task) {
            let table = Box::new(Table::new(task, now));
            let indexed = IndexKeys::of(&table);
            self.note(task, indexed);
            self.by_task.insert(task, Entry { table, indexed });
        }
        self.change(&task, act);
    }

    /// Applies `act` to every table.
    pub(super) fn change_all(&mut self, mut act: impl FnMut(&mut Table)) {
        for task in self.by_task.keys().copied().collect::<Vec<_>>() {
            self.change(&task, &mut act);
        }
    }

    pub(super) fn remove(&mut self, task: &TaskId) {
        if let Some(entry) = self.by_task.remove(task) {
            self.unindex(task, entry.indexed);
        }
    }

    /// Tables whose deadline has passed.
    pub(super) fn due(&self, now: Now) -> Vec<TaskId> {
        self.by_deadline
            .iter()
            .take_while(|(at, _)| *at <= now)
            .map(|(_, task)| *task)
            .collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Now> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    /// The time of last use and the task of the least recently used table.
    pub(super) fn least_recent(&self) -> Option<(Now, TaskId)> {
        self.by_use.first().copied()
    }

    /// The memory used by the block sets of all tables, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    fn note(&mut self, task: TaskId, indexed: IndexKeys) {
        self.by_deadline.extend(indexed.due.map(|at| (at, task)));
        self.by_use.insert((indexed.used, task));
        self.bytes += indexed.bytes;
    }

    fn unindex(&mut self, task: &TaskId, indexed: IndexKeys) {
        if let Some(at) = indexed.due {
            self.by_deadline.remove(&(at, *task));
        }
        self.by_use.remove(&(indexed.used, *task));
        self.bytes -= indexed.bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const START: Now = Now::from_micros(0);

    fn task(number: u8) -> TaskId {
        TaskId::from_bytes([number; 32])
    }

    #[test]
    fn indexes_and_totals_follow_each_change() {
        let mut tables = Tables::default();
        for number in 0..4 {
            tables.change_or_create(START, task(number), |_| {});
        }
        assert_eq!((tables.next_deadline(), tables.bytes()), (None, 0));
        let later = |seconds| START + Duration::from_secs(seconds);
        tables.change(&task(0), |table| table.last_used = later(9));
        tables.change(&task(1), |table| {
            table.copy_at = Some(later(2));
            table.leases.unread.insert_run(3..70_000);
        });
        tables.change(&task(2), |table| table.copy_at = Some(later(1)));
        assert_eq!(tables.least_recent(), Some((START, task(1))));
        assert_eq!(tables.due(later(2)), [task(2), task(1)]);
        let bytes = tables.get(&task(1)).map(Table::bytes);
        assert!(bytes.is_some_and(|bytes| bytes > 0 && bytes == tables.bytes()));
        for number in 0..4 {
            tables.remove(&task(number));
        }
        assert_eq!((tables.next_deadline(), tables.bytes()), (None, 0));
        assert_eq!((tables.least_recent(), tables.len()), (None, 0));
    }
}
