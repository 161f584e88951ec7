//! The policy for reserving space and evicting tasks.
//!
//! A file in use may exceed the default quota, a tenth of the disk, because every host would otherwise read a large
//! file from the source, provided that a tenth of the disk stays free after the callers' copies of all files in use. It
//! is evicted a minute after its last use, or sooner if less than that tenth is free. A file is in use for as long as
//! the proxy reads it.
//!
//! What callers write comes before the cache, also within the quota. Idle files leave if an output of `get` needs their
//! room, or if less than 1 GiB is free while the proxy serves a client. That margin is smaller on a small disk. With
//! the default quota, a file is cached only if its caller's copy fits too, and a small output gets a second copy only
//! if 64 such pairs would fit.
//!
//! Held files do not count against the default quota (`node/store/src/space/retention_budget.rs`). `--cache-size` is a hard limit
//! instead, with two exceptions. Held files stay if it shrinks. And if shares exceed their budget, because their files
//! were deleted, then pins and running downloads may exceed it by that much.
//!
//! The store evicts only files that are neither held nor in use. It checks `--keep-free` every 5 s, and ten times a
//! second on a full disk of the chart. A caller that wants parts needs space only for those.

use dfnode_base::ambient;
use dfnode_base::disk::largest_file;
use dfnode_tracker::TaskId;

use crate::StoreConfig;
use crate::catalog::{Catalog, EvictionCandidate};
use crate::entry::Entry;
use crate::error::ReserveError;

/// How long a task beyond the quota is kept after its last use, so that it can be served to peers that started later.
const GRACE_PERIOD_MS: u64 = 60_000;

impl Catalog {
    /// Picks a task to evict whose grace period is over: one that exceeds the quota on its own or, if the other
    /// evictable tasks exceed `room`, the next in order. A disk that `is_crowded` allows no grace period.
    pub(crate) fn victim_beyond(&self, room: u64, is_crowded: bool) -> Option<TaskId> {
        let oldest = ambient::unix_millis().saturating_sub(GRACE_PERIOD_MS);
        // The grace period restarts with the node, because interrupted downloads will resume.
        let is_stale =
            |one: &EvictionCandidate| is_crowded || one.used_at_ms.max(self.opened_ms) <= oldest;
        // An oversized task is evicted first, so that it does not push out the others.
        let large = self.least_used_large().filter(is_stale);
        let least = || {
            let is_too_much = self.small_evictable_bytes() > room;
            self.victim_if(|one| is_too_much && is_stale(one))
        };
        large.or_else(least).map(|one| one.task)
    }

    /// Whether a task of `bytes` would fit, given `free` disk space. For a fully reserved task, the disk only has to
    /// hold the unwritten bytes.
    pub(crate) fn would_fit(
        &self,
        config: &StoreConfig,
        task: Option<TaskId>,
        bytes: u64,
        free: u64,
    ) -> bool {
        let here = task.and_then(|task| self.entry(task));
        let Some(entry) = here.filter(|entry| !entry.is_part()) else {
            return self.shortage(config, bytes, free).is_none();
        };
        let own = if self.is_evictable(entry.task) {
            entry.charge()
        } else {
            0
        };
        let others = self.evictable_bytes() - own;
        free.saturating_add(others)
            >= self
                .unwritten_bytes()
                .saturating_add(config.free_floor_bytes)
    }

    /// Whether `need` more bytes fit without evicting anything, now or later.
    pub(crate) fn has_spare_room(&self, config: &StoreConfig, need: u64, free: u64) -> bool {
        need <= config.cache_bytes.saturating_sub(self.used_bytes())
            && free >= self.wanted_free(config, need)
    }

    /// Returns an error if `need` more bytes would not fit even after evicting everything possible.
    fn shortage(&self, config: &StoreConfig, need: u64, free: u64) -> Option<ReserveError> {
        let limit = largest_file();
        if need > limit {
            return Some(ReserveError::TooLarge {
                need_bytes: need,
                limit_bytes: limit,
            });
        }
        let evictable = self.evictable_bytes();
        // Check before evicting, because other programs may have filled the disk beyond what eviction can free.
        let is_there = free.saturating_add(evictable) >= self.wanted_free(config, need);
        if self.is_beyond(config, need) && !(is_there && config.spare_bytes.is_some()) {
            return Some(ReserveError::NoRoom {
                need_bytes: need,
                held_bytes: self.used_bytes() - evictable,
                cache_bytes: config.cache_bytes,
            });
        }
        (!is_there).then_some(ReserveError::DiskFull {
            need_bytes: need,
            free_bytes: free,
            floor_bytes: config.free_floor_bytes,
        })
    }

    /// Whether `need` more bytes would exceed the quota even after evicting everything possible.
    fn is_beyond(&self, config: &StoreConfig, need: u64) -> bool {
        let held = self.used_bytes() - self.evictable_bytes();
        need > config.cache_bytes.saturating_sub(held)
    }

    /// The free space required to reserve `need` more bytes.
    fn wanted_free(&self, config: &StoreConfig, need: u64) -> u64 {
        let wanted = self.unwritten_bytes().saturating_add(need);
        let above_floor = wanted.saturating_add(config.free_floor_bytes);
        match self.free_to_exceed_quota(config, need) {
            Some(free) if self.is_beyond(config, need) => free,
            // A kept file has no quota, and no caller copies it.
            Some(_) if config.cache_bytes < u64::MAX => {
                let with_copies = self.with_copies(need);
                above_floor.max(with_copies.saturating_add(config.margin_bytes()))
            }
            Some(_) | None => above_floor,
        }
    }

    /// The free space required to exceed the quota, or `None` if that is not allowed.
    fn free_to_exceed_quota(&self, config: &StoreConfig, need: u64) -> Option<u64> {
        let spare = config.spare_bytes?.max(config.free_floor_bytes);
        Some(self.with_copies(need).saturating_add(spare))
    }

    /// The bytes that will be written if `need` more are reserved. They include a copy of every file in use, written or
    /// not, because callers may write theirs to the same disk, and may lag behind the cache.
    fn with_copies(&self, need: u64) -> u64 {
        let wanted = self.unwritten_bytes().saturating_add(need);
        let in_use =
            (self.used_bytes() - self.evictable_bytes()).saturating_sub(self.protected_bytes());
        let copies = in_use.saturating_add(need).max(wanted);
        wanted.saturating_add(copies)
    }

    pub(crate) fn try_reserve(
        &mut self,
        config: &StoreConfig,
        entry: &Entry,
        need: u64,
        free: u64,
    ) -> SpaceDecision {
        if let Some(error) = self.shortage(config, need, free) {
            return SpaceDecision::None(error);
        }
        let quota = config.cache_bytes;
        let wanted_free = self.wanted_free(config, need);
        // If no eviction can bring the task within the quota, only free space limits it.
        let fits = need <= quota.saturating_sub(self.used_bytes()) || self.is_beyond(config, need);
        let mut victim = self.victim().map(|one| one.task);
        let mut stays = false;
        if self
            .free_to_exceed_quota(config, need)
            .is_some_and(|free_to_exceed_quota| free >= free_to_exceed_quota)
        {
            // With ample free space, tasks in their grace period are kept.
            let held = self.used_bytes() - self.evictable_bytes();
            victim = self.victim_beyond(quota.saturating_sub(held.saturating_add(need)), false);
            stays = victim.is_none();
        }
        if free >= wanted_free && (fits || stays) {
            let is_here = self
                .entry(entry.task)
                .is_some_and(|here| here.generation == entry.generation);
            if !is_here {
                return SpaceDecision::None(ReserveError::Gone);
            }
            self.admit(entry.task, entry.charge() + need);
            return SpaceDecision::Enough;
        }
        victim.map_or(
            SpaceDecision::None(ReserveError::DiskFull {
                need_bytes: need,
                free_bytes: free,
                floor_bytes: config.free_floor_bytes,
            }),
            SpaceDecision::Evict,
        )
    }
}

/// The decision on a request for space.
pub(crate) enum SpaceDecision {
    Enough,
    Evict(TaskId),
    None(ReserveError),
}
