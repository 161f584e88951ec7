//! What gossip costs a member while the others start many large downloads.

use std::time::Duration;

use super::host::Host;
use super::{Cluster, DayParams};

/// The time in which gossip comes to rest after the cluster has formed.
const FORMING: Duration = Duration::from_secs(30);
/// The time in which gossip at rest is measured.
const RESTING: Duration = Duration::from_secs(10);
/// The smallest and the largest file.
const FILE_BYTES: (u64, u64) = (16 << 20, 48 << 20);

/// The results of [`run_busy`]. Rates are the bytes that an average member receives in a second, with headers and seals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipCostReport {
    /// The rate of gossip at rest.
    pub resting_rate: u64,
    /// What the events add to it, over the whole run.
    pub event_rate: u64,
    /// What they add in its second half, when the budget for a quiet cluster is spent.
    pub later_rate: u64,
    /// The events that were published.
    pub events: u64,
    /// Descriptions of invariant violations.
    pub violations: Vec<String>,
}

/// Lets `nodes` hosts start `per_second` downloads of different large files, for an even number of `seconds`.
pub fn run_busy(nodes: usize, per_second: u64, seconds: u64, seed: u64) -> GossipCostReport {
    let mut cluster = Cluster::new(DayParams {
        nodes,
        seed,
        ..DayParams::default()
    });
    cluster.acquaint();
    cluster.run_until(FORMING, &mut |_| {});
    let resting_rate = cluster.gossip_rate(RESTING);
    let half = Duration::from_secs(seconds / 2);
    cluster.plan_single_downloads(half * 2, per_second * seconds, FILE_BYTES);
    let [early, late] =
        [half; 2].map(|time| cluster.gossip_rate(time).saturating_sub(resting_rate));
    GossipCostReport {
        resting_rate,
        event_rate: early.midpoint(late),
        later_rate: late,
        events: cluster.counters.published,
        violations: cluster.counters.violations,
    }
}

impl Cluster {
    /// Starts all nodes, and gives each the whole list of members. Gossiping every join to all would take too long.
    fn acquaint(&mut self) {
        for number in 0..self.day.nodes {
            let mut host = Host::new(self.day.seed, number);
            host.begin(&self.day, number, 0, [self.rng.draw(), self.rng.draw()]);
            self.index.insert(host.peer, number);
            self.hosts.push(host);
        }
        let (others, clock) = (1..self.day.nodes, self.clock());
        for (from, to) in others
            .clone()
            .map(|it| (0, it))
            .chain(others.map(|it| (it, 0)))
        {
            self.pull(from, to).expect("two honest nodes");
            self.drain(from);
        }
        for host in 0..self.day.nodes {
            if let Some(process) = self.alive(host) {
                process.ready = true;
                process.tracker.set_ready(clock);
            }
            self.drain(host);
        }
    }

    /// A push/pull without its last message, whose contents would be gossiped.
    fn pull(&mut self, from: usize, to: usize) -> Option<()> {
        let (clock, one, other) = (self.clock(), self.hosts[from].peer, self.hosts[to].peer);
        let open = self.alive(from)?.gossip.sync_open(clock);
        let answer = self.alive(to)?.gossip.sync_answer(clock, one, &open).ok()?;
        let last = self.alive(from)?.gossip.sync_finish(clock, other, &answer);
        last.ok().map(drop)
    }

    /// Runs for `time`, and returns the rate of gossip in it.
    fn gossip_rate(&mut self, time: Duration) -> u64 {
        let before = self.counters.gossip_bytes;
        self.run_until(Duration::from_micros(self.now) + time, &mut |_| {});
        (self.counters.gossip_bytes - before) / time.as_secs().max(1) / self.day.nodes as u64
    }
}
