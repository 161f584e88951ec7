//! The slots of one direction. The foreground has a pool of its own, so it never waits for a background transfer.

use dfnode_gossip::Now;

use super::SlotPool;
use super::background_share::Share;
use super::recent_traffic::{BusyTasks, Rate};
use crate::file::ids::TaskId;
use crate::load::priority::PriorityClass;

/// The host's uploads or its downloads.
#[derive(Debug)]
pub(crate) struct DirectionPools {
    foreground: SlotPool,
    background: SlotPool,
    share: Share,
    total: Rate,
    pub(crate) busy: BusyTasks,
}

impl DirectionPools {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            foreground: SlotPool::new(slots),
            background: SlotPool::new(slots),
            share: Share::default(),
            total: Rate::new(),
            busy: BusyTasks::default(),
        }
    }

    pub(crate) const fn pool(&self, class: PriorityClass) -> &SlotPool {
        match class {
            PriorityClass::Foreground => &self.foreground,
            PriorityClass::Background => &self.background,
        }
    }

    const fn pool_mut(&mut self, class: PriorityClass) -> &mut SlotPool {
        match class {
            PriorityClass::Foreground => &mut self.foreground,
            PriorityClass::Background => &mut self.background,
        }
    }

    pub(crate) const fn taken(&self) -> usize {
        self.foreground.taken() + self.background.taken()
    }

    /// The recent bytes per second of both classes, with those from sources.
    pub(crate) fn total_rate(&self, now: Now) -> u64 {
        self.total.at(now)
    }

    /// Whether transfers of `class` are held to the background's share.
    pub(crate) fn yields(&self, now: Now, class: PriorityClass) -> bool {
        class == PriorityClass::Background
            && (self.foreground.taken() > 0 || self.share.has_recent_foreground(now))
    }

    /// The bytes per second of the background while it yields.
    pub(crate) fn background_rate(&self) -> u64 {
        self.share.rate()
    }

    /// How many more transfers `task` may start. While the background yields, it makes one at a time.
    pub(crate) fn free(&self, now: Now, task: &TaskId, class: PriorityClass) -> usize {
        if self.yields(now, class) {
            usize::from(self.background.taken() == 0 && self.share.is_paid(now))
        } else {
            self.pool(class).free(task)
        }
    }

    pub(crate) fn take(&mut self, now: Now, task: TaskId, class: PriorityClass) {
        self.pool_mut(class).take(task);
        self.busy.note(now, task);
        self.note_active(now, class);
    }

    pub(crate) fn release(&mut self, task: &TaskId, class: PriorityClass, count: usize) {
        self.pool_mut(class).release(task, count);
    }

    /// Moves transfers that are under way to another class.
    pub(crate) fn reclassify(
        &mut self,
        task: TaskId,
        (from, to): (PriorityClass, PriorityClass),
        count: usize,
    ) {
        self.release(&task, from, count);
        for _ in 0..count {
            self.pool_mut(to).take(task);
        }
    }

    pub(super) fn widen(&mut self, now: Now, slots: usize) {
        self.foreground.widen(now, slots);
        self.background.widen(now, slots);
    }

    pub(super) fn forget(&mut self, task: &TaskId) {
        self.foreground.forget(task);
        self.background.forget(task);
    }

    /// Notes that a download of `class` uses the link, or is about to.
    pub(crate) fn note_active(&mut self, now: Now, class: PriorityClass) {
        if class == PriorityClass::Foreground {
            self.share.note_foreground(now);
        }
    }

    /// Counts a block that has passed to or from a peer.
    pub(crate) fn note_moved(&mut self, now: Now, class: PriorityClass, bytes: u64) {
        self.pool_mut(class).note_moved(now, bytes);
        self.note_read(now, class, bytes);
        if self.yields(now, class) {
            self.share.charge(now, bytes);
        }
    }

    /// Counts a block from a source. The driver paces those.
    pub(crate) fn note_read(&mut self, now: Now, class: PriorityClass, bytes: u64) {
        self.total.add(now, bytes);
        self.share.measure(now, bytes);
        self.note_active(now, class);
    }
}

#[cfg(test)]
mod tests {
    use super::PriorityClass::{Background, Foreground};
    use super::*;

    const PULL: TaskId = TaskId::from_bytes([1; 32]);
    const PREHEAT: TaskId = TaskId::from_bytes([2; 32]);

    const fn at(millis: u64) -> Now {
        Now::from_micros(millis * 1000)
    }

    #[test]
    fn the_foreground_finds_all_slots_free() {
        let mut slots = DirectionPools::new(12);
        assert_eq!(slots.free(at(0), &PREHEAT, Background), 12);
        for _ in 0..12 {
            slots.take(at(0), PREHEAT, Background);
        }
        assert_eq!(slots.free(at(0), &PULL, Foreground), 12);
        slots.take(at(0), PULL, Foreground);
        slots.release(&PREHEAT, Background, 11);
        assert_eq!(slots.free(at(0), &PREHEAT, Background), 0);
        slots.release(&PREHEAT, Background, 1);
        slots.release(&PULL, Foreground, 1);
        let free = [400, 500].map(|millis| slots.free(at(millis), &PREHEAT, Background));
        assert_eq!(free, [1, 12]);
    }

    #[test]
    fn the_background_keeps_a_fortieth_of_the_link() {
        for block in [32 << 10, 256 << 10, 4 << 20] {
            let (mut slots, mut moved) = (DirectionPools::new(12), 0);
            // A minute in which the link carries a block each millisecond.
            for now in (0..60_000).map(at) {
                let is_due = slots.free(now, &PREHEAT, Background) > 0;
                slots.note_moved(now, Foreground, block);
                if is_due && now > at(1000) {
                    slots.note_moved(now, Background, block);
                    moved += 1;
                }
            }
            assert!((1400..1700).contains(&moved), "{moved} of {block} bytes");
        }
    }
}
