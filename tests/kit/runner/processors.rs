//! Decides how many tests run at once: one per processor, and more while those only wait.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The time over which the load is measured. At most one further test starts in it.
pub(crate) const INTERVAL: Duration = Duration::from_millis(400);
/// A further test starts if this much of the processors' time was spare.
const SPARE_PERCENT: u64 = 35;
/// Waiting tests may all wake up together, so spare time alone starts only this many further tests.
const FEW_FURTHER_TESTS: usize = 2;
/// Each test beyond those needs a calm machine: this much spare time in each of the last [`CALM_INTERVALS`].
const CALM_PERCENT: u64 = 60;
const CALM_INTERVALS: usize = 3;
const MAX_FURTHER_TESTS: usize = 6;

pub(crate) struct Processors {
    min_tests: usize,
    max_tests: usize,
    measured_at: Instant,
    ticks: Ticks,
    /// The calm intervals in a row since the last test started.
    calm_intervals: usize,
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
            calm_intervals: 0,
        }
    }

    /// Whether a test may start beside `running` others.
    pub(crate) fn has_room(&mut self, running: usize) -> bool {
        let has_room = running < self.min_tests || self.has_further_room(running);
        if has_room {
            self.calm_intervals = 0;
        }
        has_room
    }

    fn has_further_room(&mut self, running: usize) -> bool {
        if self.measured_at.elapsed() < INTERVAL {
            return false;
        }
        let now = Ticks::read();
        let spare_percent = now.spare_percent_since(&self.ticks);
        self.measured_at = Instant::now();
        self.ticks = now;
        if spare_percent >= CALM_PERCENT {
            self.calm_intervals += 1;
        } else {
            self.calm_intervals = 0;
        }
        if running >= self.max_tests {
            false
        } else if running < self.min_tests + FEW_FURTHER_TESTS {
            spare_percent >= SPARE_PERCENT
        } else {
            self.calm_intervals >= CALM_INTERVALS
        }
    }
}

/// The machine's processor time since it started.
pub(crate) struct Ticks {
    processors: usize,
    all: u64,
    /// Idle, or used under `nice`, as by the lints that `.ci/run` runs meanwhile.
    spare: u64,
}

impl Ticks {
    pub(crate) fn read() -> Self {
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

    pub(crate) fn spare_percent_since(&self, earlier: &Self) -> u64 {
        let spare = self.spare.saturating_sub(earlier.spare);
        spare * 100 / self.all.saturating_sub(earlier.all).max(1)
    }
}
