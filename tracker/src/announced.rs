//! Selects the files that a node announces to all members by gossip.
//!
//! An announcement costs every member a few packets, and gossip keeps a limited number per node. A node therefore
//! announces the files that others are most likely to want: large and recent ones. Any other file is found through its
//! coordinator.
//!
//! A file is announced only if it has `BYTES_PER_MEMBER` per member, by at most `MAX_ANNOUNCERS` holders, and each
//! announces its `MAX_ANNOUNCED` largest and most recent.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_gossip::Now;

use crate::ids::TaskId;

/// Maximum number of files that a node announces. Gossip keeps four times as many events per origin, including
/// withdrawn ones.
pub(crate) const MAX_ANNOUNCED: usize = 512;
/// Minimum file size per cluster member for an announcement. At this size the download costs its participants ten times
/// what the announcement costs everyone else.
const BYTES_PER_MEMBER: u64 = 4 << 20;
/// A file completed this much later has the same priority as one twice its size.
const SECONDS_PER_DOUBLING: u64 = 3600;

/// The files that this node announces.
#[derive(Debug, Default)]
pub(crate) struct Announced {
    priority: BTreeMap<TaskId, u64>,
    by_priority: BTreeSet<(u64, TaskId)>,
}

/// Whether a file is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The file's priority is too low.
    Refused,
    /// The file is announced.
    Admitted,
    /// The file is announced and evicts the given one.
    Replaces(TaskId),
}

impl Announced {
    /// Decides whether to announce a file of size `bytes`, completed at `completed_at`, to `members` members.
    pub(crate) fn admit(
        &mut self,
        completed_at: Now,
        task: TaskId,
        bytes: u64,
        members: usize,
    ) -> Admission {
        // Count at least one member, because others may join later.
        if bytes < (members.max(1) as u64).saturating_mul(BYTES_PER_MEMBER) {
            return Admission::Refused;
        }
        let doublings = u64::from(bytes.max(1).ilog2());
        let priority = doublings * SECONDS_PER_DOUBLING + completed_at.as_micros() / 1_000_000;
        let is_full = self.priority.len() >= MAX_ANNOUNCED && !self.priority.contains_key(&task);
        let mut admission = Admission::Admitted;
        if is_full && let Some((lowest, other)) = self.by_priority.first().copied() {
            // A replacement costs two announcements, so require a clear margin.
            if priority < lowest + SECONDS_PER_DOUBLING {
                return Admission::Refused;
            }
            self.remove(&other);
            admission = Admission::Replaces(other);
        }
        self.remove(&task);
        self.priority.insert(task, priority);
        self.by_priority.insert((priority, task));
        admission
    }

    /// Removes the file. Returns whether it was announced.
    pub(crate) fn remove(&mut self, task: &TaskId) -> bool {
        let priority = self.priority.remove(task);
        priority.is_some_and(|priority| self.by_priority.remove(&(priority, *task)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const START: Now = Now::from_micros(0);
    const LARGE: u64 = 1 << 30;

    fn task(number: u64) -> TaskId {
        TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
    }

    fn full() -> Announced {
        let mut announced = Announced::default();
        for number in 0..MAX_ANNOUNCED as u64 {
            let admission = announced.admit(START, task(number), LARGE, 10);
            assert_eq!(admission, Admission::Admitted);
        }
        announced
    }

    #[test]
    fn small_files_are_unannounced_in_large_clusters() {
        let mut announced = Announced::default();
        let mut admit = |members| announced.admit(START, task(0), 50_000_000, members);
        assert_eq!(admit(200), Admission::Refused);
        assert_eq!(admit(10), Admission::Admitted);
    }

    #[test]
    fn larger_and_newer_files_evict_others() {
        let mut announced = full();
        let new = task(u64::MAX);
        assert_eq!(announced.admit(START, new, LARGE, 10), Admission::Refused);
        let larger = announced.admit(START, new, 2 * LARGE, 10);
        assert!(matches!(larger, Admission::Replaces(_)));
        let later = START + Duration::from_secs(SECONDS_PER_DOUBLING);
        let recent = announced.admit(later, task(u64::MAX - 1), LARGE, 10);
        assert!(matches!(recent, Admission::Replaces(other) if other != new));
        assert_eq!(announced.priority.len(), MAX_ANNOUNCED);
        assert_eq!(announced.by_priority.len(), MAX_ANNOUNCED);
    }

    #[test]
    fn a_removed_file_frees_its_slot() {
        let mut announced = full();
        assert!(announced.remove(&task(3)));
        assert!(!announced.remove(&task(3)));
        let new = announced.admit(START, task(u64::MAX), LARGE, 10);
        assert_eq!(new, Admission::Admitted);
    }
}
