//! Decides whether a further job fits. Pins have one half of the cache and shares the other. This file is pure.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_tracker::TaskId;
use indicatif::BinaryBytes;

use super::rule::Kept;
use crate::entries::job::{AllJobs, File};

/// Whose room a job takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Budget {
    Pins,
    Shares,
}

impl Budget {
    pub(super) const fn of(is_share: bool) -> Self {
        if is_share { Self::Shares } else { Self::Pins }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Pins => "pins",
            Self::Shares => "shares",
        }
    }
}

/// A host's cache with its holds.
#[derive(Clone, Copy)]
pub(super) struct Cache<'a> {
    pub(super) bytes: u64,
    /// The tasks that lie in files outside the cache.
    pub(super) references: &'a [TaskId],
    pub(super) holds: &'a BTreeMap<u32, Kept>,
}

/// The use of one budget.
pub(super) struct Room {
    budget: Budget,
    pub(super) limit: u64,
    pub(super) used: u64,
    /// The tasks that need no further room.
    counted: BTreeSet<TaskId>,
}

impl Cache<'_> {
    /// What the holds take of a budget, which may be more than it has. Those that are `leaving` do not count.
    pub(super) fn room(&self, budget: Budget, all: &AllJobs, leaving: &[u32]) -> Room {
        let mut room = Room {
            budget,
            limit: self.bytes / 2,
            used: 0,
            counted: BTreeSet::new(),
        };
        // A pin takes a copy of such a file.
        if budget == Budget::Shares {
            room.counted.extend(self.references);
        }
        let holds = || {
            self.holds
                .iter()
                .filter(|(_, it)| Budget::of(it.share.is_some()) == budget)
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
    pub(super) fn has_holds_on(&self, budget: Budget, files: &[File]) -> bool {
        let mut holds = self
            .holds
            .values()
            .filter(|it| Budget::of(it.share.is_some()) == budget);
        holds.any(|kept| {
            files
                .iter()
                .all(|it| kept.tasks.binary_search(&it.task).is_ok())
        })
    }
}

impl Room {
    /// What a job of `bytes` adds, of which these `files` are known.
    pub(super) fn needed(&self, files: &[File], bytes: u64) -> u64 {
        let counted = files.iter().filter(|it| self.counted.contains(&it.task));
        counted.fold(bytes, |bytes, file| bytes.saturating_sub(file.length))
    }

    /// Fails with the end of a sentence about the host if the job does not fit.
    pub(super) fn check(&self, files: &[File], bytes: u64) -> Result<(), String> {
        let why = format!("{} may take half of its cache", self.budget.name());
        check(
            self.needed(files, bytes),
            self.limit.saturating_sub(self.used),
            &why,
        )
    }

    pub(super) fn take(&mut self, files: &[File], bytes: u64) {
        self.used = self.used.saturating_add(self.needed(files, bytes));
        self.counted.extend(files.iter().map(|it| it.task));
    }
}

pub(super) fn check(needed: u64, left: u64, why: &str) -> Result<(), String> {
    if needed <= left {
        return Ok(());
    }
    let (needed, left) = (BinaryBytes(needed), BinaryBytes(left));
    Err(format!(
        "has no room for {needed}: {why}, and {left} are left"
    ))
}
