//! Decides how many tests run at once: one per processor, and more while those only wait.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The time over which the load is measured. At most one further test starts in it.
pub(crate) const INTERVAL: Duration = Duration::from_millis(400);
/// Waiting tests may all wake up together, so their number is limited too.
const MAX_FURTHER_TESTS: usize = 2;
/// A further test starts if this much of the processors' time was spare.
const SPARE_PERCENT: u64 = 35;

pub(crate) struct Processors {
    min_tests: usize,
    max_tests: usize,
    measured_at: Instant,
    ticks: Ticks,
}

impl Processors {
    /// `threads` fixes the number of tests.
    pub(crate) fn new(threads: Option<usize>) -> Self {
        let usable = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let ticks = Ticks::read();
        // A container sees the spare time of processors that it may not use.
        let further = if ticks.processors == usable {
            MAX_FURTHER_TESTS
        } else {
            1
        };
        Self {
            min_tests: threads.unwrap_or(usable),
            max_tests: threads.unwrap_or(usable + further),
            measured_at: Instant::now(),
            ticks,
        }
    }

    pub(crate) fn takes_only_one(&self) -> bool {
        self.max_tests == 1
    }

    /// Whether a test may start beside `running` others.
    pub(crate) fn has_room(&mut self, running: usize) -> bool {
        running < self.min_tests || (self.had_spare_time() && running < self.max_tests)
    }

    fn had_spare_time(&mut self) -> bool {
        if self.measured_at.elapsed() < INTERVAL {
            return false;
        }
        let now = Ticks::read();
        let spare = now.spare.saturating_sub(self.ticks.spare);
        let all = now.all.saturating_sub(self.ticks.all);
        (self.measured_at, self.ticks) = (Instant::now(), now);
        spare * 100 > all * SPARE_PERCENT
    }
}

/// The machine's processor time since it started.
struct Ticks {
    processors: usize,
    all: u64,
    /// Idle, or used under `nice`, as by the lints that `.ci/run` runs meanwhile.
    spare: u64,
}

impl Ticks {
    fn read() -> Self {
        let text = fs::read_to_string("/proc/stat").unwrap_or_default();
        let mut lines = text.lines().filter(|line| line.starts_with("cpu"));
        let mut sums = lines.next().unwrap_or_default().split_whitespace().skip(1);
        let sums = [(); 8].map(|()| sums.next().and_then(|sum| sum.parse().ok()).unwrap_or(0));
        let [_user, nice, _system, idle, ..] = sums;
        Self {
            processors: lines.count(),
            all: sums.iter().sum(),
            spare: nice + idle,
        }
    }
}
