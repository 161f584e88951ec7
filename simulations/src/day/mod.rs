//! A soak simulation: a day of cluster activity, then an idle period in which all state must be released.
//!
//! The flash crowd simulation models one file on shaped links to the millisecond. This one covers hours of tasks, churn
//! and evictions, so blocks move at a fixed rate and do not compete for bandwidth. Both run the production state
//! machines.
//!
//! Tasks start, recur and are cancelled all day, while nodes crash, leave and return. Idle periods before and after
//! must end with equal counts of every kind of state, and at most 10 % more heap. No unsigned block may be kept, no
//! request wait two minutes, no queue exceed its bound, and no honest peer be blamed. Gossip's index dominates memory,
//! at 700 bytes per slot and node.

mod callers;
mod checks;
mod churn;
mod gossip_cost;
mod host;
mod network;
mod plan;
mod snapshot;
mod source;
mod state_machines;
mod store;
mod tasks;
mod transfers;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockIndex, Rng, TaskId, VersionId};

pub use self::gossip_cost::{GossipCostReport, run_busy};
use self::host::{Host, Process};
pub use self::plan::{DayParams, DayProgress, DayReport, Snapshot};
use self::tasks::{DayTotals, PlannedTask};
use crate::event_queue::EventQueue;
use crate::flash_crowd::micros;

/// Time for the cluster to form before the first task.
///
/// Warm-up tasks and an idle period follow before the baseline is taken. Emptied maps use more memory than unused ones,
/// and only growth from day to day is a leak.
const SETTLING: Duration = Duration::from_mins(15);
/// The period over which the warm-up tasks start.
const WARM_UP: Duration = Duration::from_mins(15);
/// One-way latency.
const LATENCY: Duration = Duration::from_micros(500);
/// Fraction of gossip packets that are lost.
const GOSSIP_LOSS: f64 = 0.01;
/// Number of events between progress reports.
const EVENTS_PER_PROGRESS: u64 = 65_536;
/// Margin between the longest retention time and the final snapshot.
const MARGIN: Duration = Duration::from_mins(20);
/// How long gossip keeps and then refuses the events of an absent origin, in total.
const REFUSED: Duration = Duration::from_mins(65);

/// A block in flight: from, to, task and block.
type Transfer = (usize, usize, TaskId, BlockIndex);

#[derive(Debug)]
enum Event {
    Timer {
        host: usize,
    },
    Message {
        from: usize,
        to: usize,
        bytes: Bytes,
    },
    Gossip {
        from: usize,
        to: usize,
        bytes: Bytes,
    },
    Joins {
        host: usize,
        boot: u64,
    },
    Sync {
        from: usize,
        to: usize,
    },
    Linked {
        one: usize,
        other: usize,
    },
    LinkBroke {
        host: usize,
        peer: usize,
    },
    FirstByte {
        host: usize,
        task: TaskId,
        lease: u64,
    },
    SourceBlock {
        host: usize,
        task: TaskId,
        lease: u64,
    },
    Arrives {
        transfer: Transfer,
        number: u64,
        version: VersionId,
    },
    Round {
        task: usize,
    },
    Wants {
        task: usize,
    },
    Cancels {
        host: usize,
        task: TaskId,
        wish: u64,
    },
    Overdue {
        host: usize,
        task: TaskId,
        wish: u64,
    },
    Churn,
    Arrival,
    Returns {
        host: usize,
    },
    Housekeeping {
        host: usize,
        boot: u64,
    },
}

/// The simulation's state.
struct Cluster {
    day: DayParams,
    now: u64,
    queue: EventQueue<Event>,
    rng: Rng,
    hosts: Vec<Host>,
    index: BTreeMap<PeerId, usize>,
    tasks: Vec<PlannedTask>,
    by_id: BTreeMap<TaskId, usize>,
    transfers: BTreeMap<Transfer, u64>,
    next_number: u64,
    counters: DayTotals,
    trace: blake3::Hasher,
}

/// Simulates a day and periodically reports progress to `show`.
///
/// `heap` returns the allocated bytes. It is called three times and does not influence the simulated nodes.
pub fn run_day(
    day: &DayParams,
    heap: fn() -> usize,
    show: &mut dyn FnMut(&DayProgress),
) -> DayReport {
    let mut cluster = Cluster::new(day.clone());
    cluster.bootstrap();
    cluster.plan_tasks(SETTLING, WARM_UP, day.nodes as u64);
    cluster.plan_tasks(day.morning(), day.length, day.tasks);
    cluster.run_until(day.morning(), show);
    let start = cluster.snapshot(heap);
    cluster.run_until(day.evening(), show);
    let evening = cluster.snapshot(heap);
    cluster.run_until(day.whole(), show);
    let end = cluster.snapshot(heap);
    cluster.check_the_end(&start, &end);
    cluster.report([start, evening, end])
}

impl DayParams {
    /// Time for all state to expire: the last absent node returns, then caches expire, then gossip state does.
    fn quiet(&self) -> Duration {
        churn::LONGEST_ABSENCE + self.cache_ttl + self.remember.max(REFUSED) + MARGIN
    }

    /// When the day begins.
    fn morning(&self) -> Duration {
        SETTLING + WARM_UP + self.quiet()
    }

    /// When the last task starts.
    fn evening(&self) -> Duration {
        self.morning() + self.length
    }

    fn whole(&self) -> Duration {
        self.evening() + self.quiet()
    }
}

impl Cluster {
    fn new(day: DayParams) -> Self {
        Self {
            now: 0,
            queue: EventQueue::default(),
            rng: Rng::new(day.seed),
            hosts: Vec::new(),
            index: BTreeMap::new(),
            tasks: Vec::new(),
            by_id: BTreeMap::new(),
            transfers: BTreeMap::new(),
            next_number: 0,
            counters: DayTotals::default(),
            trace: blake3::Hasher::new(),
            day,
        }
    }

    fn at(&mut self, time: u64, what: Event) {
        self.queue.put(time, what);
    }

    fn later(&mut self, after: Duration, what: Event) {
        self.at(self.now + micros(after), what);
    }

    const fn clock(&self) -> Now {
        Now::from_micros(self.now)
    }

    fn alive(&mut self, host: usize) -> Option<&mut Process> {
        self.hosts.get_mut(host)?.process.as_deref_mut()
    }

    /// Returns a unique id.
    const fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    fn run_until(&mut self, until: Duration, show: &mut dyn FnMut(&DayProgress)) {
        let until = micros(until);
        while let Some((time, what)) = self.queue.take() {
            if time > until {
                self.queue.put(time, what);
                break;
            }
            self.now = time;
            self.counters.events += 1;
            self.dispatch(what);
            if self.counters.events.is_multiple_of(EVENTS_PER_PROGRESS) {
                show(&self.progress());
            }
        }
        self.now = until;
    }

    fn progress(&self) -> DayProgress {
        DayProgress {
            passed: Duration::from_micros(self.now),
            of: self.day.whole(),
            got: self.counters.got,
            living: self.living().count(),
        }
    }

    fn dispatch(&mut self, what: Event) {
        match what {
            Event::Timer { host } => self.timer(host),
            Event::Message { from, to, bytes } => self.message(from, to, &bytes),
            Event::Gossip { from, to, bytes } => self.gossip(from, to, &bytes),
            Event::Joins { host, boot } => self.joins(host, boot),
            Event::Sync { from, to } => self.sync(from, to),
            Event::Linked { one, other } => self.linked(one, other),
            Event::LinkBroke { host, peer } => self.link_broke(host, peer),
            Event::FirstByte { host, task, lease } => self.first_byte(host, task, lease),
            Event::SourceBlock { host, task, lease } => self.source_block(host, task, lease),
            Event::Arrives {
                transfer,
                number,
                version,
            } => self.arrives(transfer, number, version),
            Event::Round { task } => self.round(task),
            Event::Wants { task } => self.wants(task),
            Event::Cancels { host, task, wish } => self.cancels(host, task, wish),
            Event::Overdue { host, task, wish } => self.overdue(host, task, wish),
            Event::Churn => self.churn(),
            Event::Arrival => self.arrival(),
            Event::Returns { host } => self.returns(host),
            Event::Housekeeping { host, boot } => self.housekeeping(host, boot),
        }
    }

    /// Adds an entry to the trace hash, which identifies the run.
    fn note(&mut self, what: &str, host: usize, number: u64) {
        self.trace.update(what.as_bytes());
        self.trace.update(&self.now.to_le_bytes());
        self.trace.update(&(host as u64).to_le_bytes());
        self.trace.update(&number.to_le_bytes());
    }
}
