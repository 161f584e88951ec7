//! Lets a node that is behind start fewer new files, so that it finishes those that it has.
//!
//! A file is *starting* from its first registration until its first block. That is when it costs the most messages, so the
//! limit also bounds the unanswered requests. Further files wait in line, and send nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dfnode_gossip::Now;

use crate::file::ids::TaskId;
use crate::load::priority::PriorityClass;
use crate::load::timeout_multiplier::TimeoutMultiplier;

/// A node that is behind starts this many files at once, divided by its stretch. A calm one has no limit.
const STARTS: usize = 256;
const MIN_STARTS: usize = 16;
/// A file that takes this long, stretched, probably waits for its source, and no longer holds up the line.
const START_TIME: Duration = Duration::from_secs(1);
/// How often the line looks for such files.
const SWEEP_PERIOD: Duration = Duration::from_millis(250);

/// The callers bound both collections.
#[derive(Debug, Default)]
pub(crate) struct AdmissionQueue {
    starting: BTreeMap<TaskId, Now>,
    /// Files that callers wait for come before background ones.
    line: VecDeque<(PriorityClass, TaskId)>,
    next_sweep: Now,
}

impl AdmissionQueue {
    pub(crate) fn len(&self) -> usize {
        self.starting.len()
    }

    fn has_room(&self, multiplier: TimeoutMultiplier) -> bool {
        multiplier.is_calm() || self.len() < (STARTS / multiplier.factor() as usize).max(MIN_STARTS)
    }

    /// Starts a file, or puts it in line and returns `false`.
    pub(crate) fn enter(
        &mut self,
        now: Now,
        multiplier: TimeoutMultiplier,
        class: PriorityClass,
        task: TaskId,
    ) -> bool {
        let starts = self.line.is_empty() && self.has_room(multiplier);
        if starts {
            self.starting.insert(task, now);
        } else {
            let place = self.line.partition_point(|(other, _)| {
                *other == PriorityClass::Foreground || class == PriorityClass::Background
            });
            self.line.insert(place, (class, task));
        }
        starts
    }

    /// Frees the place of a file that has got a block or has no callers any more.
    pub(crate) fn end(&mut self, task: &TaskId) {
        self.starting.remove(task);
    }

    pub(crate) fn leave_line(&mut self, task: &TaskId) {
        self.line.retain(|(_, waiting)| waiting != task);
    }

    /// The next file in line that may start.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        multiplier: impl FnOnce() -> TimeoutMultiplier,
    ) -> Option<TaskId> {
        let (_, task) = *self.line.front()?;
        let multiplier = multiplier();
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_PERIOD;
            let time = multiplier.period(START_TIME);
            self.starting.retain(|_, since| now - *since < time);
        }
        if !self.has_room(multiplier) {
            return None;
        }
        self.starting.insert(task, now);
        self.line.pop_front().map(|_| task)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        self.line.front().map(|_| self.next_sweep)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn the_line_moves_with_blocks_time_and_calm() {
        let (now, behind) = (
            Now::from_micros(0),
            TimeoutMultiplier::at(Duration::from_secs(1)),
        );
        let id = |number| TaskId::from_bytes([number; 32]);
        let mut queue = AdmissionQueue::default();
        let started = (0..100)
            .filter(|number| queue.enter(now, behind, PriorityClass::Background, id(*number)));
        assert_eq!(started.count(), MIN_STARTS);
        queue.end(&id(0));
        queue.leave_line(&id(16));
        queue.enter(now, behind, PriorityClass::Foreground, id(200));
        assert_eq!(queue.poll(now, || behind), Some(id(200)));
        let later = now + Duration::from_secs(4);
        let moved = [
            (now, behind),
            (later, behind),
            (later, TimeoutMultiplier::CALM),
        ]
        .map(|(now, multiplier)| iter::from_fn(|| queue.poll(now, || multiplier)).count());
        assert_eq!(moved, [0, MIN_STARTS, 67]);
    }
}
