//! Node arrivals, departures and restarts.

use std::time::Duration;

use super::host::{Host, Process};
use super::store::Store;
use super::{Cluster, Event, LATENCY};
use crate::flash_crowd::micros;

/// The first nodes start within this time.
const BOOTSTRAP: Duration = Duration::from_secs(30);
/// A node that has not found the cluster tries again after this time.
const JOIN_RETRY: Duration = Duration::from_secs(2);
/// Fraction of departures that are crashes. The rest are graceful.
const KILLED: f64 = 0.5;
/// Fraction of departed nodes that return.
const RETURNING: f64 = 0.7;
/// Fraction of returning nodes that have lost their disk.
const DISK_LOST: f64 = 0.2;
/// How long a node is away at least, and at most.
const SHORTEST_ABSENCE: Duration = Duration::from_secs(5);
pub(super) const LONGEST_ABSENCE: Duration = Duration::from_mins(15);
/// QUIC's idle timeout.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Schedules the initial nodes. The first starts alone, and the others join it.
    pub(super) fn bootstrap(&mut self) {
        let nodes = self.day.nodes as u64;
        for number in 0..nodes {
            let time = micros(BOOTSTRAP) * number / nodes;
            self.at(time, Event::Arrival);
        }
        let first = self.next_departure();
        self.at(micros(self.day.morning()) + first, Event::Churn);
    }

    /// Indices of the running hosts.
    pub(super) fn living(&self) -> impl Iterator<Item = usize> + '_ {
        (0..)
            .zip(&self.hosts)
            .filter(|(_, host)| host.process.is_some())
            .map(|(number, _)| number)
    }

    /// Picks a random running host that matches the predicate.
    pub(super) fn random_host(&mut self, suits: impl Fn(&Process) -> bool) -> Option<usize> {
        let suitable: Vec<usize> = (0..)
            .zip(&self.hosts)
            .filter(|(_, host)| host.process.as_deref().is_some_and(&suits))
            .map(|(number, _)| number)
            .collect();
        let at = usize::try_from(self.rng.below(suitable.len() as u64)).ok()?;
        suitable.get(at).copied()
    }

    /// Draws the time to the next departure in µs. Each node departs about once per `stay`.
    fn next_departure(&mut self) -> u64 {
        let mean = micros(self.day.stay) / self.day.nodes.max(1) as u64;
        self.rng.below(2 * mean)
    }

    /// Stops a node and schedules its restart or replacement.
    pub(super) fn churn(&mut self) {
        let next = self.now + self.next_departure();
        if next < micros(self.day.evening()) {
            self.at(next, Event::Churn);
        }
        let Some(host) = self.random_host(|process| process.ready) else {
            return;
        };
        if self.rng.share() < KILLED {
            self.counters.crashes += 1;
            self.dies(host, LINK_TIMEOUT);
        } else {
            self.counters.farewells += 1;
            self.leave_gracefully(host);
        }
        let least = micros(SHORTEST_ABSENCE);
        let away = Duration::from_micros(self.rng.between(least, micros(LONGEST_ABSENCE)));
        if self.rng.share() < RETURNING {
            self.later(away, Event::Returns { host });
        } else {
            self.hosts[host].store = Store::default();
            self.counters.newcomers += 1;
            self.later(away, Event::Arrival);
        }
    }

    fn leave_gracefully(&mut self, host: usize) {
        let clock = self.clock();
        if let Some(process) = self.alive(host) {
            process.gossip.leave(clock);
        }
        self.drain(host);
        self.dies(host, LATENCY);
    }

    /// Stops a node. Its linked peers detect that after `noticed`.
    fn dies(&mut self, host: usize, noticed: Duration) {
        self.note("die", host, 0);
        let Some(process) = self.hosts[host].process.take() else {
            return;
        };
        self.counters.died += process.wishes.len() as u64;
        self.transfers
            .retain(|(from, to, ..), _| *from != host && *to != host);
        let peer = self.hosts[host].peer;
        let linked: Vec<usize> = (0..)
            .zip(&self.hosts)
            .filter(|(_, other)| {
                other
                    .process
                    .as_ref()
                    .is_some_and(|process| process.links.contains_key(&peer))
            })
            .map(|(number, _)| number)
            .collect();
        for other in linked {
            self.later(
                noticed,
                Event::LinkBroke {
                    host: other,
                    peer: host,
                },
            );
        }
    }

    /// Starts a new node.
    pub(super) fn arrival(&mut self) {
        let number = self.hosts.len();
        let host = Host::new(self.day.seed, number);
        self.index.insert(host.peer, number);
        self.hosts.push(host);
        self.begins(number);
    }

    pub(super) fn returns(&mut self, host: usize) {
        self.counters.returns += 1;
        if self.rng.share() < DISK_LOST {
            self.hosts[host].store = Store::default();
        }
        self.begins(host);
    }

    fn begins(&mut self, number: usize) {
        let seeds = [self.rng.draw(), self.rng.draw()];
        let (now, clock) = (self.now, self.clock());
        let host = &mut self.hosts[number];
        host.begin(&self.day, number, now, seeds);
        let boot = host.boots;
        self.note("begin", number, boot);
        // A stateless reset closes the links from before the restart.
        let everybody: Vec<usize> = self.living().collect();
        for other in everybody {
            self.link_broke(other, number);
        }
        if self.hosts.len() == 1
            && let Some(first) = self.alive(number)
        {
            first.ready = true;
            first.tracker.set_ready(clock);
        }
        self.at(now, Event::Housekeeping { host: number, boot });
        self.at(now, Event::Joins { host: number, boot });
        self.drain(number);
    }

    /// Tries to join the cluster, and retries until that succeeds.
    pub(super) fn joins(&mut self, host: usize, boot: u64) {
        let is_over = self.hosts[host].boots != boot;
        let Some(joining) = self.alive(host) else {
            return;
        };
        if is_over || joining.ready {
            return;
        }
        if let Some(to) = self.random_host(|process| process.ready) {
            self.later(LATENCY, Event::Sync { from: host, to });
        }
        self.later(JOIN_RETRY, Event::Joins { host, boot });
    }
}
