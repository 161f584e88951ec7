//! Decides whether a further job fits. This file is pure.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_node::store::SpaceLimits;
use dfnode_tracker::TaskId;
use indicatif::BinaryBytes;

use super::release_rule::LocalHold;
use crate::entries::job::{AllJobs, File};
use crate::jobs::status::progress::NO_ROOM;
use crate::jobs::versions::room_id;

/// Whose room a job takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QuotaOwner {
    Pins,
    Shares,
}

impl QuotaOwner {
    pub(super) const fn of(is_share: bool) -> Self {
        if is_share { Self::Shares } else { Self::Pins }
    }
}

/// A host's cache with its holds.
#[derive(Clone, Copy)]
pub(super) struct CacheWithHolds<'a> {
    pub(super) space: SpaceLimits,
    /// The tasks that lie in files outside the cache.
    pub(super) references: &'a [TaskId],
    pub(super) holds: &'a BTreeMap<u32, LocalHold>,
}

/// What a host keeps, and may keep.
pub(super) struct Room {
    space: SpaceLimits,
    pins: Usage,
    shares: Usage,
}

/// The use of one budget.
#[derive(Default)]
struct Usage {
    used: u64,
    /// The tasks that need no further room.
    counted: BTreeSet<TaskId>,
}

impl CacheWithHolds<'_> {
    /// What the holds take, which may be more than the limits. Those that are `leaving` do not count.
    pub(super) fn room(&self, all: &AllJobs, leaving: &[u32]) -> Room {
        Room {
            space: self.space,
            pins: self.usage(QuotaOwner::Pins, all, leaving),
            shares: self.usage(QuotaOwner::Shares, all, leaving),
        }
    }

    fn usage(&self, budget: QuotaOwner, all: &AllJobs, leaving: &[u32]) -> Usage {
        let mut room = Usage::default();
        // A pin takes a copy of such a file.
        if budget == QuotaOwner::Shares {
            room.counted.extend(self.references);
        }
        let holds = || {
            self.holds
                .iter()
                .filter(|(_, it)| QuotaOwner::of(it.share.is_some()) == budget)
        };
        // Jobs of the same files have one list.
        let mut lists = BTreeSet::new();
        for (id, kept) in
            holds().filter(|(id, it)| !leaving.contains(id) && lists.insert(it.tasks.as_ptr()))
        {
            let bytes = match all.get(id).filter(|job| job.is_listed) {
                Some(job) => room.needed(&job.files, job.bytes),
                None if kept.tasks.iter().all(|it| room.counted.contains(it)) => 0,
                None => kept.bytes,
            };
            room.used = room.used.saturating_add(bytes);
            room.counted.extend(kept.tasks.iter());
        }
        room
    }

    /// Whether one hold has all these files, so that keeping them once more costs nothing.
    pub(super) fn has_holds_on(&self, budget: QuotaOwner, files: &[File]) -> bool {
        let mut holds = self
            .holds
            .values()
            .filter(|it| QuotaOwner::of(it.share.is_some()) == budget);
        holds.any(|kept| {
            files
                .iter()
                .all(|it| kept.tasks.binary_search(&room_id(it)).is_ok())
        })
    }
}

impl Usage {
    /// What a job of `bytes` adds, of which these `files` are known.
    fn needed(&self, files: &[File], bytes: u64) -> u64 {
        let counted = files
            .iter()
            .filter(|it| self.counted.contains(&room_id(it)));
        counted.fold(bytes, |bytes, file| bytes.saturating_sub(file.length))
    }
}

impl Room {
    pub(super) const fn used(&self) -> u64 {
        self.pins.used.saturating_add(self.shares.used)
    }

    /// What counts against an operator's job. Shares can exceed their budget, but that takes no room from a pin.
    fn used_before_pin(&self) -> u64 {
        self.pins
            .used
            .saturating_add(self.shares.used.min(self.space.share_bytes()))
    }

    /// Fails with the end of a sentence about the host if the pin or share does not fit.
    pub(super) fn check(
        &self,
        budget: QuotaOwner,
        files: &[File],
        bytes: u64,
    ) -> Result<(), String> {
        match budget {
            QuotaOwner::Pins => check(
                self.space,
                self.pins.needed(files, bytes),
                self.used_before_pin(),
                0,
            ),
            QuotaOwner::Shares => {
                let needed = self.shares.needed(files, bytes);
                check(
                    self.space,
                    needed,
                    self.used(),
                    self.shares.used.saturating_add(needed),
                )
            }
        }
    }

    /// The same for a preheat. Its files are idle afterwards, so the default quota limits them too.
    pub(super) fn check_preheat(&self, files: &[File], bytes: u64) -> Result<(), String> {
        let needed = self
            .pins
            .needed(files, bytes)
            .min(self.shares.needed(files, bytes));
        let used = self.used_before_pin();
        let mut space = SpaceLimits::fixed(self.space.cache_bytes);
        if !self.space.is_fixed {
            space.cache_bytes = space.cache_bytes.saturating_add(used);
        }
        check(space, needed, used, 0)
    }

    pub(super) fn take(&mut self, budget: QuotaOwner, files: &[File], bytes: u64) {
        let usage = match budget {
            QuotaOwner::Pins => &mut self.pins,
            QuotaOwner::Shares => &mut self.shares,
        };
        usage.used = usage.used.saturating_add(usage.needed(files, bytes));
        usage.counted.extend(files.iter().map(room_id));
    }
}

fn check(space: SpaceLimits, needed: u64, used: u64, shares: u64) -> Result<(), String> {
    if needed == 0 {
        return Ok(());
    }
    let outcome = space.check(used.saturating_add(needed), shares);
    outcome.map_err(|remedy| format!("{NO_ROOM} for {}: {remedy}", BinaryBytes(needed)))
}
