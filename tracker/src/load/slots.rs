//! The host's transfer slots, shared fairly among its tasks.

mod background_share;
mod direction;
mod recent_traffic;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use dfnode_gossip::Now;

pub(crate) use self::direction::DirectionPools;
use self::recent_traffic::Rate;
use crate::file::ids::TaskId;
use crate::load::priority::PriorityClass;

/// A task without transfers gets one even if all slots are taken, until the total reaches this multiple of the slot
/// count. The slots for distant neighbours end one multiple lower, so that such a task still finds room.
pub(crate) const OVERCOMMIT: usize = 4;
/// Added slots stay for this long after the last task has asked for them.
const ADDED_FOR: Duration = Duration::from_millis(500);

/// The slots of one direction and class. Each task is limited to an equal share; otherwise a large task would immediately reuse
/// each slot that it frees and starve small tasks.
#[derive(Debug)]
pub(crate) struct SlotPool {
    /// The configured number of slots.
    base: usize,
    /// The slots that are added for distant neighbours, and until when.
    added: usize,
    added_until: Now,
    taken: usize,
    by_task: BTreeMap<TaskId, usize>,
    rate: Rate,
}

impl SlotPool {
    pub(crate) const fn new(base: usize) -> Self {
        Self {
            base,
            added: 0,
            added_until: Now::from_micros(0),
            taken: 0,
            by_task: BTreeMap::new(),
            rate: Rate::new(),
        }
    }

    /// Counts a block that has passed.
    pub(crate) const fn note_moved(&mut self, now: Now, bytes: u64) {
        self.rate.add(now, bytes);
    }

    /// The recent rate of all tasks together, in bytes per second.
    pub(crate) fn rate(&self, now: Now) -> u64 {
        self.rate.at(now)
    }

    pub(crate) const fn taken(&self) -> usize {
        self.taken
    }

    /// The most slots that one task can use.
    pub(crate) const fn max(&self) -> usize {
        self.base.saturating_add(self.added)
    }

    /// The most slots that can be added.
    pub(crate) const fn max_added(&self) -> usize {
        self.base.saturating_mul(OVERCOMMIT - 2)
    }

    /// Adds as many slots as any task has lately asked for. All tasks share them, so none is crowded out.
    fn widen(&mut self, now: Now, slots: usize) {
        let slots = slots.min(self.max_added());
        if slots >= self.added || now >= self.added_until {
            (self.added, self.added_until) = (slots, now + ADDED_FOR);
        }
    }

    /// The number of slots that `task` uses.
    pub(crate) fn of(&self, task: &TaskId) -> usize {
        self.by_task.get(task).copied().unwrap_or_default()
    }

    /// How many more transfers `task` may start, limited by its equal share and by the free slots.
    pub(crate) fn free(&self, task: &TaskId) -> usize {
        let own = self.of(task);
        if own == 0 && self.taken >= self.max() {
            return usize::from(self.taken < self.base * OVERCOMMIT);
        }
        let tasks = self.by_task.len() + usize::from(own == 0);
        let share = self.max().div_ceil(tasks);
        share
            .saturating_sub(own)
            .min(self.max().saturating_sub(self.taken))
    }

    pub(crate) fn take(&mut self, task: TaskId) {
        self.taken += 1;
        *self.by_task.entry(task).or_default() += 1;
    }

    /// Releases all slots of `task`.
    pub(crate) fn forget(&mut self, task: &TaskId) {
        self.taken -= self.by_task.remove(task).unwrap_or_default();
    }

    pub(crate) fn release(&mut self, task: &TaskId, count: usize) {
        let Some(own) = self.by_task.get_mut(task) else {
            return;
        };
        let count = count.min(*own);
        *own -= count;
        self.taken -= count;
        if *own == 0 {
            self.by_task.remove(task);
        }
    }
}

/// The upload and download slots.
#[derive(Debug)]
pub(crate) struct Slots {
    pub(crate) uploads: DirectionPools,
    pub(crate) downloads: DirectionPools,
    /// The host's upload limit in bytes per second.
    pub(crate) upload_limit: Option<NonZeroU64>,
    /// For each class, until when the host is passing on blocks that only it has (`session/super_seeding.rs`).
    pub(crate) seeds_until: [Now; 2],
}

impl Slots {
    /// The pool that has the highest rate.
    pub(crate) fn busiest(&self, now: Now) -> &SlotPool {
        let others = [
            self.uploads.pool(PriorityClass::Background),
            self.downloads.pool(PriorityClass::Foreground),
            self.downloads.pool(PriorityClass::Background),
        ];
        let first = self.uploads.pool(PriorityClass::Foreground);
        others.into_iter().fold(first, |one, other| {
            std::cmp::max_by_key(one, other, |pool| pool.rate(now))
        })
    }

    /// How many tasks besides `task` have lately shared a direction of the link.
    pub(crate) fn busy_besides(&self, now: Now, task: &TaskId) -> u32 {
        let uploading = self.uploads.busy.besides(now, task);
        uploading.max(self.downloads.busy.besides(now, task))
    }

    /// Asks for so many slots beyond the configured ones, in every pool.
    pub(crate) fn widen(&mut self, now: Now, slots: usize) {
        self.uploads.widen(now, slots);
        self.downloads.widen(now, slots);
    }

    /// Releases all slots of `task`.
    pub(crate) fn forget(&mut self, task: &TaskId) {
        self.uploads.forget(task);
        self.downloads.forget(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: u8) -> TaskId {
        TaskId::from_bytes([number; 32])
    }

    #[test]
    fn tasks_share_slots_equally() {
        let mut pool = SlotPool::new(12);
        assert_eq!(pool.free(&task(1)), 12);
        for _ in 0..12 {
            pool.take(task(1));
        }
        assert_eq!(pool.free(&task(1)), 0);
        // A new task gets a slot immediately.
        assert_eq!(pool.free(&task(2)), 1);
        pool.take(task(2));
        assert_eq!(pool.taken(), 13);
        // It also gets the slots that the first task releases, until their shares are equal.
        pool.release(&task(1), 2);
        assert_eq!((pool.free(&task(1)), pool.free(&task(2))), (0, 1));
        pool.take(task(2));
        pool.release(&task(1), 4);
        assert_eq!((pool.free(&task(1)), pool.free(&task(2))), (0, 4));
        pool.release(&task(2), 2);
        assert_eq!(pool.free(&task(1)), 6);
    }

    #[test]
    fn a_crowd_of_tasks_is_bounded() {
        let mut pool = SlotPool::new(12);
        let mut started = 0;
        for number in 0..100 {
            while pool.free(&task(number)) > 0 {
                pool.take(task(number));
                started += 1;
            }
        }
        assert_eq!(started, 48);
        assert_eq!(pool.taken(), 48);
    }

    #[test]
    fn added_slots_are_shared_bounded_and_temporary() {
        let at = |millis: u64| Now::from_micros(millis * 1000);
        let mut pool = SlotPool::new(12);
        pool.widen(at(0), 8);
        pool.take(task(1));
        assert_eq!((pool.free(&task(1)), pool.free(&task(2))), (19, 10));
        pool.widen(at(400), 0);
        assert_eq!(
            pool.max(),
            20,
            "a task with near neighbours takes none away"
        );
        pool.widen(at(500), 0);
        assert_eq!(pool.max(), 12);
        pool.widen(at(600), usize::MAX);
        assert_eq!(pool.max(), 36);
    }

    #[test]
    fn the_rate_is_of_recent_blocks() {
        let at = |millis: u64| Now::from_micros(millis * 1000);
        let mut pool = SlotPool::new(2);
        pool.note_moved(at(1000), 600);
        pool.note_moved(at(1100), 400);
        pool.note_moved(at(1200), 10);
        assert_eq!([1200, 1400, 1600].map(|t| pool.rate(at(t))), [5000, 50, 0]);
    }

    #[test]
    fn only_taken_slots_can_be_released() {
        let mut pool = SlotPool::new(2);
        pool.take(task(1));
        pool.release(&task(1), 5);
        pool.release(&task(2), 1);
        assert_eq!(pool.taken(), 0);
        assert_eq!(pool.free(&task(1)), 2);
    }
}
