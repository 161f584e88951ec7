//! Evicts tasks for the quota, for the free space and for their age.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::ByteSize;
use dfnode_tracker::TaskId;
use tracing::{debug, info};

use crate::StoreEvent;
use crate::error::ReserveError;
use crate::inner::Inner;

/// A task counts as in use for this long after its last caller, because other hosts pull the same image a little later.
const IDLE_AFTER_MS: u64 = 15_000;

impl Inner {
    /// Evicts tasks beyond the quota. Growing streams and files that were in use can push the store over it.
    pub(crate) fn enforce_quota(&self) {
        let corrected = self.catalog().follow_clock();
        for entry in corrected {
            self.committer.touch(&entry, 0);
        }
        loop {
            let free = self.free_bytes();
            let victim = {
                let mut catalog = self.catalog();
                catalog.measure_streams();
                let config = self.config();
                let leaving = self.leaving_bytes.load(Ordering::Relaxed);
                let quota = config.cache_bytes.saturating_add(leaving);
                match config.spare_bytes {
                    Some(spare) => catalog.victim_beyond(quota, free < spare),
                    None if catalog.used_bytes() > quota => catalog.victim().map(|one| one.task),
                    None => None,
                }
            };
            let Some(task) = victim else { return };
            self.evict(task);
        }
    }

    /// Evicts idle tasks so that callers can write `bytes`, unless that would not be enough. Tasks beyond the quota leave
    /// as soon as the disk has too little to spare. Concurrent calls wait for that too. Blocking.
    pub(crate) fn make_way(&self, bytes: u64) {
        let wanted = bytes.saturating_add(self.catalog().unwritten_bytes());
        if self.free_bytes() >= wanted.max(self.config().spare_bytes.unwrap_or(0)) {
            return;
        }
        let _one_at_a_time = self
            .admission
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.enforce_quota();
        let free = self.free_bytes();
        let evictable = self.catalog().evictable_bytes();
        if free.saturating_add(evictable) >= wanted {
            self.evict_for_floors(free, bytes, bytes);
        }
    }

    /// Evicts tasks until the floor is free and stays so when all reservations are written.
    /// Idle tasks go until `idle_floor` is free too.
    pub(crate) fn enforce_floor(&self, idle_floor: u64) {
        let _one_at_a_time = self
            .admission
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let leaving = self.leaving_bytes.load(Ordering::Relaxed);
        let free = self.free_bytes().saturating_add(leaving);
        let floor = self.config().free_floor_bytes;
        let idle_floor = idle_floor.max(floor);
        let left = free.saturating_sub(self.catalog().unwritten_bytes());
        self.is_tight
            .store(idle_floor > floor && left < idle_floor, Ordering::Relaxed);
        self.evict_for_floors(free, floor, idle_floor);
    }

    /// `free` is measured once, because some file systems show the space of a removed file only seconds later.
    fn evict_for_floors(&self, free: u64, floor: u64, idle_floor: u64) {
        let idle_before_ms = unix_millis().saturating_sub(IDLE_AFTER_MS);
        let mut freed = 0;
        loop {
            let victim = {
                let catalog = self.catalog();
                catalog.victim_if(|it| {
                    let floor = if it.used_at_ms < idle_before_ms {
                        idle_floor
                    } else {
                        floor
                    };
                    free.saturating_add(freed) < floor.saturating_add(catalog.unwritten_bytes())
                })
            };
            let Some(victim) = victim else { break };
            let entry = self.entry(victim.task);
            let written = entry.map(|entry| entry.written_bytes());
            if let Some(charge) = self.evict(victim.task) {
                freed += written.unwrap_or(charge);
            }
        }
        if freed > 0 {
            let (freed, floor) = (ByteSize(freed), ByteSize(idle_floor));
            info!(%freed, %floor, "the disk is filling up; evicted cached files to keep its floor free");
        }
    }

    /// Evicts unpinned tasks that were last used before `unix_ms`.
    pub(crate) fn evict_unused_since(&self, unix_ms: u64) {
        let stale = self.catalog().unused_since(unix_ms);
        for task in stale {
            self.evict(task);
        }
    }

    /// Evicts the task whose turn it is. Returns whether it did.
    pub(crate) fn evict_one(&self) -> bool {
        let victim = self.catalog().victim();
        victim.and_then(|one| self.evict(one.task)).is_some()
    }

    /// Evicts a task unless it has been pinned meanwhile. Returns the bytes that it was charged.
    pub(crate) fn evict(&self, task: TaskId) -> Option<u64> {
        if self.catalog().is_protected(task) {
            return None;
        }
        if let Some(freed_bytes) = self.remove_newer(task) {
            self.evicted_tasks.fetch_add(1, Ordering::Relaxed);
            debug!(%task, freed_bytes, "evicted what a newer release stored");
            return Some(freed_bytes);
        }
        let taken = {
            let mut catalog = self.catalog();
            if !catalog.is_evictable(task) {
                return None;
            }
            catalog.note_eviction(task);
            catalog.take(task)
        };
        let (entry, freed_bytes) = taken?;
        self.delete(&entry, ReserveError::Gone);
        self.evicted_tasks.fetch_add(1, Ordering::Relaxed);
        debug!(%task, freed_bytes, "evicted");
        self.emit(StoreEvent::Evicted { task });
        Some(freed_bytes)
    }
}
