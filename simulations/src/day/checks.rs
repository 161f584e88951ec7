//! Invariants checked during the day, and leak checks at its end.

use dfnode_gossip::{MAX_BACKLOG, MAX_SLOTS};

use super::{Cluster, Snapshot};

/// Maximum violations per report. The first ones are the most useful.
const MAX_VIOLATIONS: usize = 20;
/// Allowed heap growth in percent, because collections keep some of their capacity.
const HEAP_PERCENT: usize = 10;
/// Maximum source copies per round of requests. Crashes and cancellations cause partial rereads.
const MOST_COPIES: f64 = 3.0;

impl Cluster {
    /// Records an invariant violation.
    pub(super) fn violation(&mut self, what: &str) {
        if self.counters.violations.len() < MAX_VIOLATIONS {
            self.counters
                .violations
                .push(format!("{} µs: {what}", self.now));
        }
    }

    /// Checks that a node's queues are within their limits.
    pub(super) fn check_queues(&mut self, host: usize) {
        let Some(process) = self.alive(host) else {
            return;
        };
        let (gossip, burst) = (
            process.gossip.footprint(),
            process.tracker.footprint().waiting,
        );
        self.counters.most_waiting = self.counters.most_waiting.max(gossip.waiting);
        self.counters.most_slots = self.counters.most_slots.max(gossip.slots);
        if gossip.waiting > 3 * MAX_BACKLOG || gossip.slots > MAX_SLOTS {
            self.violation(&format!(
                "host {host} exceeds its gossip limits: {gossip:?}"
            ));
        }
        if burst > MAX_BACKLOG {
            self.violation(&format!(
                "host {host} has {burst} outputs that nobody performs"
            ));
        }
    }

    /// Checks that all state has returned to its baseline after the idle period.
    pub(super) fn check_the_end(&mut self, start: &Snapshot, end: &Snapshot) {
        let counts = |snapshot: &Snapshot| Snapshot {
            living: 0,
            heap_bytes: 0,
            ..*snapshot
        };
        if counts(end) != counts(start) {
            self.violation(&format!(
                "state did not return to its baseline: {start:?}, {end:?}"
            ));
        }
        if end.living != start.living {
            self.violation(&format!(
                "{} nodes live instead of {}",
                end.living, start.living
            ));
        }
        if end.heap_bytes * 100 > start.heap_bytes * (100 + HEAP_PERCENT) {
            let (start, end) = (start.heap_bytes, end.heap_bytes);
            self.violation(&format!("the heap grew from {start} to {end} bytes"));
        }
        for (number, copies) in self.copies().collect::<Vec<_>>() {
            if copies > MOST_COPIES {
                self.violation(&format!(
                    "task {number} cost its source {copies} copies a round"
                ));
            }
        }
    }

    /// Source copies per round of requests, for each task.
    pub(super) fn copies(&self) -> impl Iterator<Item = (usize, f64)> + '_ {
        let asked = self
            .tasks
            .iter()
            .enumerate()
            .filter(|(_, task)| task.rounds > 0);
        asked.map(|(number, task)| {
            #[expect(clippy::cast_precision_loss, reason = "bytes far below 2^53")]
            let copies = task.read_bytes as f64 / task.bytes as f64;
            (number, copies / f64::from(task.rounds))
        })
    }
}
