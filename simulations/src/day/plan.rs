//! Parameters and results of the day simulation.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// Parameters of a simulated day of tasks, churn and evictions, followed by an idle period.
#[derive(Debug, Clone)]
pub struct DayParams {
    /// Approximate number of live nodes.
    pub nodes: usize,
    /// How long tasks start and nodes come and go.
    pub length: Duration,
    /// Number of distinct tasks.
    pub tasks: u64,
    /// The random seed.
    pub seed: u64,
    /// How long a node stays, on average.
    pub stay: Duration,
    /// How long a cache keeps unused tasks.
    pub cache_ttl: Duration,
    /// Cache capacity in bytes. The least recently used tasks are evicted first.
    pub cache_bytes: u64,
    /// How long gossip remembers dead members and tombstones. A node's default is 24 h.
    pub remember: Duration,
}

impl Default for DayParams {
    fn default() -> Self {
        Self {
            nodes: 300,
            length: Duration::from_hours(24),
            tasks: 1000,
            seed: 1,
            stay: Duration::from_hours(6),
            cache_ttl: Duration::from_hours(2),
            cache_bytes: 200_000_000,
            remember: Duration::from_hours(24),
        }
    }
}

/// Resources in use at one time, summed over all live nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Snapshot {
    /// Live nodes.
    pub living: usize,
    /// Missing or stale entries in the nodes' member lists.
    pub wrong_members: usize,
    /// Members that are remembered to be down.
    pub down: usize,
    /// Upload slots taken.
    pub uploads: usize,
    /// Download slots taken.
    pub downloads: usize,
    /// Reads of sources under way.
    pub reads: usize,
    /// Tasks that trackers know: sessions and registrations.
    pub tasks: usize,
    /// Neighbours of sessions.
    pub neighbours: usize,
    /// Tables that nodes keep as coordinators.
    pub tables: usize,
    /// Registrants in tables.
    pub registrants: usize,
    /// Leases in tables.
    pub leases: usize,
    /// Tasks with holders known from gossip.
    pub announced: usize,
    /// Peers accused or isolated.
    pub accused: usize,
    /// Slots of gossip's event index, tombstones included.
    pub slots: usize,
    /// Absent origins that are still tracked.
    pub gone: usize,
    /// Queued outputs, broadcasts and writes.
    pub waiting: usize,
    /// Trackers that wait for a deadline.
    pub timers: usize,
    /// Links between nodes, as each end counts them.
    pub links: usize,
    /// Heap bytes of all nodes and the simulator.
    pub heap_bytes: usize,
}

/// The results of a simulated day.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DayReport {
    /// The idle baseline before the day.
    pub start: Snapshot,
    /// The state at the end of the active period.
    pub evening: Snapshot,
    /// The state after the idle period.
    pub end: Snapshot,
    /// Virtual seconds, including the idle periods.
    pub virtual_s: f64,
    /// Requests for a task or a range of it.
    pub wishes: u64,
    /// Requests that completed.
    pub got: u64,
    /// Requests that failed with an error.
    pub failed: u64,
    /// Requests that the caller cancelled.
    pub cancelled: u64,
    /// Requests whose node stopped.
    pub died: u64,
    /// Duration of the slowest request in seconds.
    pub slowest_s: f64,
    /// Nodes that crashed.
    pub crashes: u64,
    /// Nodes that left gracefully.
    pub farewells: u64,
    /// Nodes that came back.
    pub returns: u64,
    /// New nodes that joined.
    pub newcomers: u64,
    /// Tasks evicted from caches.
    pub evictions: u64,
    /// Average source copies per round of requests.
    pub copies: f64,
    /// The highest copies per round of any task.
    pub most_copies: f64,
    /// The most outputs that one input set off.
    pub longest_burst: usize,
    /// The longest backlog of any gossip machine.
    pub most_waiting: usize,
    /// The most slots in one gossip machine.
    pub most_slots: usize,
    /// Simulation events processed.
    pub events: u64,
    /// Descriptions of invariant violations.
    pub violations: Vec<String>,
    /// Equal for equal runs.
    pub trace_hash: String,
}

/// Progress of a simulated day.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DayProgress {
    /// Elapsed virtual time.
    pub passed: Duration,
    /// Total virtual time.
    pub of: Duration,
    /// Completed requests.
    pub got: u64,
    /// Live nodes.
    pub living: usize,
}

impl fmt::Display for DayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = |time: Duration| time.as_secs_f64() / 3600.0;
        write!(
            f,
            "{:.2} of {:.2} virtual hours, {} requests completed, {} nodes live",
            hours(self.passed),
            hours(self.of),
            self.got,
            self.living
        )
    }
}
