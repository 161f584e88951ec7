//! Bounds a node's tables, and decides which one makes way for a download.
//!
//! A file needs a table only while somebody waits for it. Without one, its holders are found through the index of
//! [inventories](crate::inventory).
//!
//! A table expires after 15 silent minutes, so registrations and rank 2's copy are renewed every five. At `MAX_TABLES`
//! or `MAX_TABLE_BYTES`, a registrant that wants blocks evicts idle tables, and so does the copy of a file that is not
//! small. The node examines the `EVICTION_CANDIDATES` least recently used, then as many others. Idle is a backup's
//! copy, or a table without a lease where nobody wants blocks or has spoken for `ABANDONED_AFTER`. If none is idle, the
//! registrant gets `Busy` and asks the next rank, to which the full node redirects the holders.
//!
//! A holder needs no table. A full coordinator welcomes it, and enters it in the index of cached files; an older
//! release answers `Busy`, which the holder takes for the same. If no holder is known when a table is evicted, the
//! three registrants with the most blocks are indexed.
//!
//! A node that has been full searches before a new table leases the rest of a partial file with indexed holders. One
//! whose index has overflowed also searches for a registrant that cannot read the source.

use std::cmp::Reverse;

use dfnode_gossip::{Now, PeerId};

use super::CoordinatorTables;
use super::failover::ASKED_HOLDERS;
use super::table::Table;
use crate::file::ids::TaskId;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{Outcome, Register};

/// Maximum number of tasks that one node coordinates.
const MAX_TABLES: usize = 4096;
/// Memory limit for the block sets of all tables. A few bytes from a peer can expand to the bitmap of a terabyte file.
/// While running downloads alone exceed it, no table is created and registrants' blocks are not recorded.
pub(crate) const MAX_TABLE_BYTES: usize = 256 << 20;
/// How many of the oldest tables, and how many others, a full node examines. This bounds the cost of a registration.
const EVICTION_CANDIDATES: usize = 64;

impl CoordinatorTables {
    fn is_full_for(&self, task: &TaskId) -> bool {
        self.bytes() >= MAX_TABLE_BYTES
            || self.tables.len() >= MAX_TABLES && !self.tables.contains(task)
    }

    /// Finds an idle table that may make way for `task`, if possible among the least recently used.
    pub(crate) fn evictable(&self, now: Now, task: &TaskId) -> Option<TaskId> {
        let oldest = self.tables.by_use().take(EVICTION_CANDIDATES);
        // Long downloads may own all of the oldest. Ids are hashes, so the following ones are a random sample.
        let mut all = oldest.chain(self.tables.following(task).take(EVICTION_CANDIDATES));
        all.find(|table| table.task != *task && table.is_idle(now))
            .map(|table| table.task)
    }

    /// Whether a download of `task` would get a table.
    pub(crate) fn has_room_for(&self, now: Now, task: &TaskId) -> bool {
        self.tables.contains(task) || !self.is_full_for(task) || self.evictable(now, task).is_some()
    }

    /// Returns whether `task` has a table or one fits, after evicting idle ones if that is allowed.
    pub(super) fn make_room(&mut self, now: Now, task: &TaskId, may_evict: bool) -> bool {
        if !self.tables.contains(task) {
            self.forget_unused(now);
        }
        self.times_full += u64::from(self.is_full_for(task));
        while may_evict
            && self.is_full_for(task)
            && let Some(idle) = self.evictable(now, task)
        {
            let holders = self.tables.get(&idle).map(Table::best_holders);
            self.displaced
                .extend(holders.map(|holders| (idle, holders)));
            self.tables.remove(&idle);
        }
        self.tables.contains(task) || !self.is_full_for(task)
    }

    /// Answers a registration for which no table fits. A holder is welcomed, because after `Busy` older releases
    /// neither list the file nor answer for it.
    pub(super) fn answer_without_table(&mut self, from: PeerId, register: &Register) -> Outcome {
        if register.wants {
            return Outcome::Busy;
        }
        if register.holds != Holds::Nothing {
            self.displaced.push((register.task, vec![from]));
        }
        Outcome::Welcome {
            peers: Vec::new(),
            meta: None,
            lease: None,
            announce: false,
            readers: 0,
        }
    }

    /// Returns the next task whose table was evicted or did not fit, with some nodes that have blocks of it.
    pub(crate) fn poll_displaced(&mut self) -> Option<(TaskId, Vec<PeerId>)> {
        self.displaced.pop()
    }

    pub(crate) const fn times_full(&self) -> u64 {
        self.times_full
    }
}

impl Table {
    /// The few registrants with the most blocks.
    fn best_holders(&self) -> Vec<PeerId> {
        let all = self.registrants.iter();
        let mut holders: Vec<_> = all.filter(|(_, known)| !known.holds().is_empty()).collect();
        holders.sort_by_key(|(_, known)| Reverse(known.holds().len()));
        let best = holders.into_iter().take(ASKED_HOLDERS);
        best.map(|(peer, _)| *peer).collect()
    }
}
