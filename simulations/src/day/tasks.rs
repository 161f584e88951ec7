//! Generates the day's tasks: their sizes, start times and demand.

use std::time::Duration;

use dfnode_tracker::{BlockIndex, Layout, Part, TaskId};

use super::{Cluster, Event};
use crate::flash_crowd::micros;

/// The smallest and the largest file.
const FILE_BYTES: (u64, u64) = (4_000, 32_000_000);
/// The fewest and the most nodes that want a task at a time.
const CROWD: (u64, u64) = (2, 36);
/// Range of the period over which a round's requests arrive.
const SPREAD_US: (u64, u64) = (1_000, 20_000_000);
/// Fraction of tasks that get a second round of requests.
const AGAIN: f64 = 0.25;
/// Minimum delay before the second round.
const AGAIN_AFTER: Duration = Duration::from_mins(30);
/// Maximum random delay added to that minimum.
const AGAIN_WITHIN: Duration = Duration::from_mins(330);

/// A task of the day.
#[derive(Debug)]
pub(super) struct PlannedTask {
    pub(super) id: TaskId,
    pub(super) bytes: u64,
    pub(super) layout: Layout,
    /// Requests per round.
    pub(super) crowd: u64,
    /// Rounds so far.
    pub(super) rounds: u32,
    /// Body bytes that left the source.
    pub(super) read_bytes: u64,
}

impl PlannedTask {
    fn new(seed: u64, number: u64, bytes: u64, crowd: u64) -> Self {
        let name = format!("day {seed}, task {number}");
        Self {
            id: TaskId::from_bytes(*blake3::hash(name.as_bytes()).as_bytes()),
            bytes,
            layout: Layout::of_length(bytes).expect("a file that can be cut"),
            crowd,
            rounds: 0,
            read_bytes: 0,
        }
    }

    pub(super) fn block_bytes(&self, block: BlockIndex) -> u64 {
        let range = self.layout.range_of(block);
        range.end - range.start
    }

    /// The blocks that a part touches; all of them for the whole.
    pub(super) fn blocks_of(&self, part: Option<Part>) -> std::ops::Range<u32> {
        let blocks = self.layout.blocks().unwrap_or(0);
        let Some((first, last)) = part else {
            return 0..blocks;
        };
        let at = |byte: u64| self.layout.block_at(byte).map_or(blocks, |block| block.0);
        at(first)..last.map_or(blocks, |last| at(last) + 1).min(blocks)
    }
}

/// Counters for the report.
#[derive(Debug, Default)]
pub(super) struct DayTotals {
    pub(super) events: u64,
    pub(super) wishes: u64,
    pub(super) got: u64,
    pub(super) failed: u64,
    pub(super) cancelled: u64,
    pub(super) died: u64,
    pub(super) slowest_us: u64,
    pub(super) crashes: u64,
    pub(super) farewells: u64,
    pub(super) returns: u64,
    pub(super) newcomers: u64,
    pub(super) evictions: u64,
    /// The bytes of all gossip packets and push/pulls.
    pub(super) gossip_bytes: u64,
    pub(super) published: u64,
    pub(super) longest_burst: usize,
    pub(super) most_waiting: usize,
    pub(super) most_slots: usize,
    pub(super) violations: Vec<String>,
}

impl Cluster {
    /// Schedules `count` tasks to start within `length` after `begin`.
    pub(super) fn plan_tasks(&mut self, begin: Duration, length: Duration, count: u64) {
        let (begin, length) = (micros(begin), micros(length));
        for _ in 0..count {
            let bytes = self.rng.between(FILE_BYTES.0, FILE_BYTES.1);
            let most = CROWD.1.min(self.day.nodes as u64);
            let crowd = self.rng.between(CROWD.0, most);
            let task = self.add_task(bytes, crowd);
            let first = begin + self.rng.below(length);
            self.at(first, Event::Round { task });
            let again = self.rng.share() < AGAIN;
            let pause = micros(AGAIN_AFTER) + self.rng.below(micros(AGAIN_WITHIN));
            if again && first + pause < begin + length {
                self.at(first + pause, Event::Round { task });
            }
        }
    }

    /// Schedules `count` files within `length` from now, each for one node.
    pub(super) fn plan_single_downloads(
        &mut self,
        length: Duration,
        count: u64,
        bytes: (u64, u64),
    ) {
        for _ in 0..count {
            let bytes = self.rng.between(bytes.0, bytes.1);
            let (task, wait) = (self.add_task(bytes, 1), self.rng.below(micros(length)));
            self.at(self.now + wait, Event::Wants { task });
        }
    }

    fn add_task(&mut self, bytes: u64, crowd: u64) -> usize {
        let task = self.tasks.len();
        let planned = PlannedTask::new(self.day.seed, task as u64, bytes, crowd);
        self.by_id.insert(planned.id, task);
        self.tasks.push(planned);
        task
    }

    /// Schedules one round of requests for a task.
    pub(super) fn round(&mut self, task: usize) {
        self.tasks[task].rounds += 1;
        let within = self.rng.between(SPREAD_US.0, SPREAD_US.1);
        for _ in 0..self.tasks[task].crowd {
            let wait = Duration::from_micros(self.rng.below(within));
            self.later(wait, Event::Wants { task });
        }
    }
}
