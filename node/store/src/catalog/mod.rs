//! The in-memory catalog of tasks. Running totals spare frequent queries a scan of all tasks.
//!
//! The totals derive from slots, protections and newer tasks. These are modified only inside [`Catalog::recount`], which
//! subtracts a task from the totals before the change and adds it back afterwards.

mod order;
mod protection;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use dfnode_base::ambient;
use dfnode_tracker::TaskId;
use dfnode_tracker::compact::{Compact, CompactMap};
use dfnode_tracker::eviction::{EvictedSpares, EvictionClass};

pub(super) use self::order::EvictionCandidate;
use self::order::LruOrder;
pub use self::protection::ProtectedFrom;
use self::protection::TaskHolds;
use super::entry::{CompactEntry, Entry, TotalUnwrittenBytes};
use crate::blocks::files::path_in;
use crate::lookup::url_filter::UrlFilter;
use crate::recovery::newer_tasks::NewerTask;

/// Uses within one millisecond get consecutive timestamps, until these are so far ahead of the clock.
const MAX_LEAD_MS: u64 = 50_000;
/// A last-use time that is further ahead shows that the clock was set back.
const MAX_AHEAD_MS: u64 = 60_000;
/// Idle files are closed after this many reads, which bounds how many stay open.
const READS_PER_SWEEP: usize = 256;
/// At startup, entries are compacted in groups of this size.
const COMPACTION_PERIOD: usize = 256;

/// All tasks and their reservations.
pub(super) struct Catalog {
    slots: CompactMap<CatalogEntry>,
    pub(super) compact_urls: UrlFilter,
    /// Tasks that this release cannot read and can only remove.
    newer: BTreeMap<TaskId, NewerTask>,
    pins: BTreeMap<TaskId, u32>,
    /// For each base of deltas, how many downloads use it.
    bases: BTreeMap<TaskId, u32>,
    protected: BTreeMap<TaskId, TaskHolds>,
    used_bytes: u64,
    protected_bytes: u64,
    /// The evictable tasks. `large` is the subset that each exceed the quota on their own.
    evictable: LruOrder,
    large: LruOrder,
    evicted: EvictedSpares,
    quota: u64,
    unwritten: Arc<TotalUnwrittenBytes>,
    /// Streams whose length was unknown when they came.
    streams: BTreeSet<TaskId>,
    /// Tasks that were read since files were last closed, and how often.
    read: BTreeSet<TaskId>,
    reads: usize,
    next_generation: u64,
    pub(super) last_use_ms: u64,
    pub(super) opened_ms: u64,
}

struct CatalogEntry {
    entry: Arc<Entry>,
    /// Whether space has been reserved. Until then the task cannot be evicted.
    admitted: bool,
    standing: EvictionClass,
}

impl Compact for CatalogEntry {
    type Compacted = (CompactEntry, EvictionClass);
    /// The cache's folder, and the total that its entries update.
    type Shared = (PathBuf, Arc<TotalUnwrittenBytes>);

    fn expand(
        task: TaskId,
        (compacted, standing): Self::Compacted,
        (folder, unwritten): &Self::Shared,
    ) -> Self {
        let path_of = |generation| path_in(folder, task, generation);
        Self {
            entry: Arc::new(Entry::expand(
                task,
                &compacted,
                path_of,
                Arc::clone(unwritten),
            )),
            admitted: true,
            standing,
        }
    }
}

impl Catalog {
    /// Creates an empty catalog. Tasks larger than `quota` are tracked separately.
    pub(super) fn new(folder: PathBuf, quota: u64) -> Self {
        let unwritten = Arc::default();
        Self {
            slots: CompactMap::new((folder, Arc::clone(&unwritten))),
            compact_urls: UrlFilter::new(),
            newer: BTreeMap::new(),
            pins: BTreeMap::new(),
            bases: BTreeMap::new(),
            protected: BTreeMap::new(),
            used_bytes: 0,
            protected_bytes: 0,
            evictable: LruOrder::default(),
            large: LruOrder::default(),
            evicted: EvictedSpares::default(),
            quota,
            unwritten,
            streams: BTreeSet::new(),
            read: BTreeSet::new(),
            reads: 0,
            next_generation: 0,
            last_use_ms: 0,
            opened_ms: ambient::unix_millis(),
        }
    }

    /// Changes the quota, and with it which tasks are large.
    pub(super) fn set_quota(&mut self, quota: u64) {
        if quota == self.quota {
            return;
        }
        let mut large = LruOrder::default();
        for one in self.evictable.queues().flatten() {
            if let Some((bytes, _)) = self.share_of(one.task).filter(|(bytes, _)| *bytes > quota) {
                large.insert(one, bytes);
            }
        }
        (self.quota, self.large) = (quota, large);
    }

    /// Applies a change to one task and updates the totals.
    fn change<T>(&mut self, task: TaskId, change: impl FnOnce(&mut Self) -> T) -> T {
        // This opens the task, which is cheaper than looking at it twice.
        self.slots.get(&task);
        self.recount(task, change)
    }

    /// Like [`Self::change`], but a compact task stays compact.
    fn recount<T>(&mut self, task: TaskId, change: impl FnOnce(&mut Self) -> T) -> T {
        if let Some((bytes, candidate)) = self.share_of(task) {
            self.used_bytes -= bytes;
            if self.is_protected(task) {
                self.protected_bytes -= bytes;
            }
            if let Some(one) = candidate {
                self.evictable.remove(one, bytes);
                if bytes > self.quota {
                    self.large.remove(one, bytes);
                }
            }
        }
        let changed = change(self);
        if let Some((bytes, candidate)) = self.share_of(task) {
            self.used_bytes += bytes;
            if self.is_protected(task) {
                self.protected_bytes += bytes;
            }
            if let Some(one) = candidate {
                self.evictable.insert(one, bytes);
                if bytes > self.quota {
                    self.large.insert(one, bytes);
                }
            }
        }
        changed
    }

    /// Returns a task's charge and, if it is evictable, its place in the order.
    fn share_of(&self, task: TaskId) -> Option<(u64, Option<EvictionCandidate>)> {
        let candidate = |used_at_ms, is_spare| EvictionCandidate {
            used_at_ms,
            task,
            is_spare,
        };
        let is_free = !self.is_protected(task);
        if let Some(newer) = self.newer.get(&task) {
            return Some((
                newer.bytes,
                is_free.then(|| candidate(newer.used_at_ms, false)),
            ));
        }
        self.slots.peek(&task, |slot| {
            let is_evictable = is_free && slot.admitted && !self.pins.contains_key(&task);
            let is_spare = slot.standing.is_spare() && !self.bases.contains_key(&task);
            let one = candidate(slot.entry.used_at_ms(), is_spare);
            (slot.entry.charge(), is_evictable.then_some(one))
        })
    }

    fn next_use_ms(&mut self) -> u64 {
        let now = ambient::unix_millis();
        let step = u64::from(self.last_use_ms < now + MAX_LEAD_MS);
        self.last_use_ms = now.max(self.last_use_ms + step);
        self.last_use_ms
    }

    /// Inserts a new version that has no reservation yet. `make` receives a unique generation.
    pub(super) fn enter(
        &mut self,
        make: impl FnOnce(u64, Arc<TotalUnwrittenBytes>) -> Entry,
    ) -> Arc<Entry> {
        let entry = Arc::new(make(self.next_generation, Arc::clone(&self.unwritten)));
        entry.set_used_at_ms(self.next_use_ms());
        self.insert(Arc::clone(&entry), false);
        entry
    }

    /// A unique generation, for a file that is named before its task is entered.
    pub(super) const fn take_generation(&mut self) -> u64 {
        self.next_generation += 1;
        self.next_generation - 1
    }

    /// Inserts a task loaded from the index.
    pub(super) fn restore(&mut self, make: impl FnOnce(Arc<TotalUnwrittenBytes>) -> Entry) {
        let entry = make(Arc::clone(&self.unwritten));
        self.last_use_ms = self.last_use_ms.max(entry.used_at_ms());
        entry.set_charge(entry.needed_bytes());
        self.insert(Arc::new(entry), true);
        if self.slots.is_sweep_due(COMPACTION_PERIOD) {
            self.compact();
        }
    }

    /// Compacts the idle entries.
    pub(super) fn compact(&mut self) {
        self.slots.sweep(|task, slot| {
            // Without another reference, nobody can change the entry, and no commit of it is pending.
            let is_unused = Arc::get_mut(&mut slot.entry).is_some();
            let is_idle = is_unused && slot.admitted && !self.pins.contains_key(&task);
            let compacted = is_idle.then(|| slot.entry.compact())??;
            let url = slot.entry.about().url.unwrap_or_default();
            self.compact_urls.insert(&url);
            Some((compacted, slot.standing))
        });
    }

    fn insert(&mut self, entry: Arc<Entry>, admitted: bool) {
        let task = entry.task;
        self.take(task);
        self.next_generation = self.next_generation.max(entry.generation + 1);
        if entry.grows() {
            self.streams.insert(task);
        }
        let slot = CatalogEntry {
            entry,
            admitted,
            standing: EvictionClass::default(),
        };
        self.change(task, |catalog| catalog.slots.insert(task, slot));
    }

    /// Counts a task that this release cannot read.
    pub(super) fn keep_newer(&mut self, task: TaskId, newer: NewerTask) {
        self.next_generation = self.next_generation.max(newer.generation() + 1);
        self.change(task, |catalog| catalog.newer.insert(task, newer));
    }

    /// Removes a task that this release cannot read.
    pub(super) fn take_newer(&mut self, task: TaskId) -> Option<NewerTask> {
        self.change(task, |catalog| catalog.newer.remove(&task))
    }

    /// Removes a task and returns it with its charge.
    pub(super) fn take(&mut self, task: TaskId) -> Option<(Arc<Entry>, u64)> {
        let slot = self.change(task, |catalog| catalog.slots.remove(&task))?;
        self.set_secured(task, false);
        self.streams.remove(&task);
        self.read.remove(&task);
        let charge = slot.entry.charge();
        slot.entry.set_charge(0);
        Some((slot.entry, charge))
    }

    /// Sets the bytes that a task counts against the quota.
    pub(super) fn charge(&mut self, task: TaskId, bytes: u64) {
        self.change(task, |catalog| {
            if let Some(slot) = catalog.slots.get(&task) {
                slot.entry.set_charge(bytes);
            }
        });
    }

    /// Records a reservation of `bytes`. The task is then evictable whenever it is unpinned.
    pub(super) fn admit(&mut self, task: TaskId, bytes: u64) {
        self.change(task, |catalog| {
            if let Some(slot) = catalog.slots.get_mut(&task) {
                slot.admitted = true;
                slot.entry.set_charge(bytes);
            }
        });
    }

    /// Takes back a task's reservation. Evicting it would free nothing, so it is not evictable until the next one.
    pub(super) fn exempt(&mut self, task: TaskId) {
        self.change(task, |catalog| {
            if let Some(slot) = catalog.slots.get_mut(&task) {
                slot.admitted = false;
                slot.entry.set_part(true);
                slot.entry.set_charge(0);
            }
        });
    }

    /// Updates the charges of streams whose length is still unknown.
    pub(super) fn measure_streams(&mut self) {
        for task in std::mem::take(&mut self.streams) {
            let Some(slot) = self.slots.get(&task) else {
                continue;
            };
            if !slot.entry.grows() {
                continue;
            }
            self.streams.insert(task);
            if slot.admitted {
                let bytes = slot.entry.needed_bytes();
                self.charge(task, bytes);
            }
        }
    }

    /// Updates a task's last-use time.
    pub(super) fn touch(&mut self, task: TaskId) -> Option<Arc<Entry>> {
        let now = self.next_use_ms();
        self.set_used_at_ms(task, now);
        self.entry(task).cloned()
    }

    pub(super) fn set_used_at_ms(&mut self, task: TaskId, at_ms: u64) {
        self.change(task, |catalog| {
            if let Some(slot) = catalog.slots.get(&task) {
                slot.entry.set_used_at_ms(at_ms);
            }
        });
    }

    /// Whether a task may be evicted.
    pub(super) fn is_evictable(&self, task: TaskId) -> bool {
        matches!(self.share_of(task), Some((_, Some(_))))
    }

    pub(super) fn entry(&self, task: TaskId) -> Option<&Arc<Entry>> {
        self.slots.get(&task).map(|slot| &slot.entry)
    }

    /// Looks at an entry without opening it. `look` must not change it.
    pub(super) fn peek<T>(&self, task: TaskId, look: impl FnOnce(&Entry) -> T) -> Option<T> {
        self.slots.peek(&task, |slot| look(&slot.entry))
    }

    /// Returns `None` for an unknown task.
    pub(super) fn is_compact(&self, task: TaskId) -> Option<bool> {
        self.slots
            .contains_key(&task)
            .then(|| self.slots.get_open(&task).is_none())
    }

    /// The tasks after `last` in id order, each with whether it is open.
    pub(super) fn after(&self, last: Option<TaskId>) -> impl Iterator<Item = (TaskId, bool)> {
        self.slots.after(last).map(|it| (it.0, it.1.is_some()))
    }

    /// [Peeks](Self::peek) at every task that this release can read.
    pub(super) fn scan<T>(&self, look: impl Fn(&Entry) -> T) -> impl Iterator<Item = T> {
        let all = self.slots.after(None);
        all.filter_map(move |(task, _)| self.peek(task, &look))
    }

    /// The entries that are not compact.
    pub(super) fn open_entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        let open = self.slots.open_keys().into_iter();
        open.filter_map(|task| self.entry(task))
    }

    /// The number of tasks that this release can read.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) const fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// The total charge of the tasks that a hold keeps.
    pub(super) const fn protected_bytes(&self) -> u64 {
        self.protected_bytes
    }

    /// The total charge of evictable tasks.
    pub(super) const fn evictable_bytes(&self) -> u64 {
        self.evictable.bytes
    }

    /// The total charge of evictable tasks that each fit in the quota.
    pub(super) const fn small_evictable_bytes(&self) -> u64 {
        self.evictable.bytes - self.large.bytes
    }

    /// The bytes that are reserved but not yet written.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.unwritten.bytes()
    }

    /// Shifts future last-use times back after a clock correction; otherwise those tasks would not age. Returns the
    /// changed tasks.
    pub(super) fn follow_clock(&mut self) -> Vec<Arc<Entry>> {
        let now = ambient::unix_millis();
        // Only tasks of a newer release can have a later time, and they are all in `evictable`.
        let known = self.last_use_ms.max(self.opened_ms);
        let last = self
            .evictable
            .queues()
            .filter_map(|mut queue| queue.next_back());
        let latest = last.map(|one| one.used_at_ms).fold(known, u64::max);
        let ahead = latest.saturating_sub(now);
        if ahead <= MAX_AHEAD_MS {
            return Vec::new();
        }
        let correct = |at_ms: u64| {
            if at_ms > now {
                at_ms.saturating_sub(ahead)
            } else {
                at_ms
            }
        };
        self.last_use_ms = correct(self.last_use_ms);
        self.opened_ms = correct(self.opened_ms);
        for task in self.newer.keys().copied().collect::<Vec<_>>() {
            self.change(task, |catalog| {
                if let Some(newer) = catalog.newer.get_mut(&task) {
                    newer.used_at_ms = correct(newer.used_at_ms);
                }
            });
        }
        let wrong = self.scan(|entry| (entry.used_at_ms() > now).then_some(entry.task));
        let wrong = wrong.flatten().filter_map(|task| self.entry(task));
        let wrong: Vec<Arc<Entry>> = wrong.map(Arc::clone).collect();
        for entry in &wrong {
            self.set_used_at_ms(entry.task, correct(entry.used_at_ms()));
        }
        wrong
    }

    /// Records a read, which may have opened the task's file. Periodically returns the entries whose files can be
    /// closed.
    pub(super) fn note_read(&mut self, task: TaskId) -> Vec<Arc<Entry>> {
        self.read.insert(task);
        self.reads += 1;
        if self.reads < READS_PER_SWEEP {
            return Vec::new();
        }
        self.reads = 0;
        // A pinned task's file is closed when its last pin is released.
        let idle = std::mem::take(&mut self.read).into_iter();
        let idle = idle.filter(|task| !self.is_pinned(*task));
        let open = idle.filter_map(|task| self.slots.get_open(&task));
        open.map(|slot| Arc::clone(&slot.entry)).collect()
    }
}

#[cfg(test)]
impl Catalog {
    pub(super) fn compact_bytes(&self, task: TaskId) -> Option<usize> {
        self.slots.compact_bytes(&task)
    }

    /// Compares the totals with what a walk through all tasks finds.
    pub(super) fn assert_totals(&self) {
        let open = |(task, _)| Some((task, self.slots.get(&task)?));
        let all: BTreeMap<TaskId, &CatalogEntry> =
            self.slots.after(None).filter_map(open).collect();
        let used = |slot: &CatalogEntry| slot.entry.charge();
        let newer = || self.newer.iter().map(|(task, newer)| (*task, newer));
        let used_bytes: u64 = all.values().copied().map(used).sum();
        let newer_bytes: u64 = newer().map(|(_, newer)| newer.bytes).sum();
        assert_eq!(self.used_bytes, used_bytes + newer_bytes);

        let (mut evictable, mut large) = (LruOrder::default(), LruOrder::default());
        let is_free =
            |(task, slot): &(&TaskId, &&CatalogEntry)| slot.admitted && !self.is_pinned(**task);
        let slots = all.iter().filter(is_free);
        let slots = slots.map(|(task, slot)| (slot.entry.used_at_ms(), *task, used(slot)));
        let newer = newer().map(|(task, newer)| (newer.used_at_ms, task, newer.bytes));
        for (used_at_ms, task, bytes) in slots.chain(newer).filter(|it| !self.is_protected(it.1)) {
            let is_spare = all.get(&task).is_some_and(|slot| slot.standing.is_spare())
                && !self.bases.contains_key(&task);
            let one = EvictionCandidate {
                used_at_ms,
                task,
                is_spare,
            };
            evictable.insert(one, bytes);
            if bytes > self.quota {
                large.insert(one, bytes);
            }
        }
        assert_eq!((&self.evictable, &self.large), (&evictable, &large));

        let unwritten = |entry: &Entry| entry.charge().saturating_sub(entry.written_bytes());
        assert_eq!(self.unwritten_bytes(), self.scan(unwritten).sum::<u64>());
        let grows = |task: &&TaskId| all[*task].entry.grows();
        let streams = all.keys().filter(grows);
        assert!(streams.into_iter().all(|task| self.streams.contains(task)));
    }
}
