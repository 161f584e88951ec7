//! What has lately passed in one direction: how much, and of which tasks.

use std::time::Duration;

use dfnode_gossip::Now;

use crate::file::ids::TaskId;

/// The rate is measured in this many windows per second.
const WINDOWS_PER_SECOND: u64 = 5;
/// A task counts as busy for this long after it has taken a slot or read a block.
const BUSY_FOR: Duration = Duration::from_millis(500);
/// No more busy tasks are counted.
const MAX_BUSY_TASKS: usize = 5;

#[derive(Debug)]
pub(super) struct Rate {
    /// The number of the window in which a block last passed.
    window: u64,
    /// The bytes that passed in the window before it, and in that window.
    moved: [u64; 2],
}

const fn window_at(now: Now) -> u64 {
    now.as_micros() / (1_000_000 / WINDOWS_PER_SECOND)
}

impl Rate {
    pub(super) const fn new() -> Self {
        Self {
            window: 0,
            moved: [0; 2],
        }
    }

    pub(super) const fn add(&mut self, now: Now, bytes: u64) {
        self.moved = self.moved_at(now);
        self.moved[1] += bytes;
        self.window = window_at(now);
    }

    /// In bytes per second.
    pub(super) fn at(&self, now: Now) -> u64 {
        let [before, current] = self.moved_at(now);
        before.max(current) * WINDOWS_PER_SECOND
    }

    const fn moved_at(&self, now: Now) -> [u64; 2] {
        match window_at(now).saturating_sub(self.window) {
            0 => self.moved,
            1 => [self.moved[1], 0],
            _ => [0; 2],
        }
    }
}

/// The tasks that were busy last, and when. The latest comes first.
#[derive(Debug, Default)]
pub(crate) struct BusyTasks(Vec<(TaskId, Now)>);

impl BusyTasks {
    pub(crate) fn note(&mut self, now: Now, task: TaskId) {
        self.0.retain(|(other, _)| *other != task);
        self.0.truncate(MAX_BUSY_TASKS - 1);
        self.0.insert(0, (task, now));
    }

    pub(super) fn besides(&self, now: Now, task: &TaskId) -> u32 {
        let each = self.0.iter();
        each.map(|(other, at)| u32::from(other != task && now < *at + BUSY_FOR))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_tasks_count_once_and_briefly() {
        let at = |millis: u64| Now::from_micros(millis * 1000);
        let task = |number| TaskId::from_bytes([number; 32]);
        let mut busy = BusyTasks::default();
        for (millis, number) in [(0, 1), (0, 2), (0, 3), (100, 3), (100, 1)] {
            busy.note(at(millis), task(number));
        }
        let counts = [100, 500, 600].map(|t| busy.besides(at(t), &task(1)));
        assert_eq!(counts, [2, 1, 0]);
    }
}
