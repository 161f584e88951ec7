//! Performs the state machines' outputs and schedules their timers.

use std::time::Duration;

use dfnode_tracker::Output;
use ed25519_dalek::Signer as _;

use super::{Cluster, Event};

/// How often a node closes idle links and evicts from its cache.
const HOUSEKEEPING: Duration = Duration::from_secs(30);

impl Cluster {
    fn perform_next(&mut self, host: usize) -> bool {
        let Some(process) = self.alive(host) else {
            return false;
        };
        if let Some(output) = process.gossip.poll_output() {
            self.perform_gossip(host, output);
        } else if let Some(output) = process.tracker.poll_output() {
            self.perform(host, output);
        } else {
            return false;
        }
        true
    }

    /// Drains both state machines. An output of one may trigger outputs of the other.
    pub(super) fn drain(&mut self, host: usize) {
        let mut burst = 0;
        while self.perform_next(host) {
            burst += 1;
        }
        self.counters.longest_burst = self.counters.longest_burst.max(burst);
        let now = self.now;
        let Some(process) = self.alive(host) else {
            return;
        };
        let Some(due) = process.deadline().map(|at| at.as_micros().max(now)) else {
            return;
        };
        if process.timer.is_none_or(|at| at > due) {
            process.timer = Some(due);
            self.at(due, Event::Timer { host });
        }
    }

    fn perform(&mut self, host: usize, output: Output) {
        let clock = self.clock();
        match output {
            Output::Send { to, message } => self.send(host, to, &message),
            Output::Connect { peer } => self.connect(host, peer.peer),
            Output::ReadSource { task, lease } => self.read_source(host, task, lease),
            Output::StopSource { task, lease } => {
                if let Some(process) = self.alive(host) {
                    process.reads.remove(&(task, lease));
                }
            }
            Output::SendBlock {
                to,
                task,
                version,
                block,
            } => self.send_block(host, to, task, version, block),
            Output::StopSend { to, task, block } => {
                if let Some(to) = self.index.get(&to) {
                    self.transfers.remove(&(host, *to, task, block));
                }
            }
            Output::StopReceive { .. } => {}
            Output::KeepBatch { task, batch } => self.hosts[host].store.keep_batch(&task, batch),
            Output::Sign { request, bytes } => {
                let signature = self.hosts[host].key.sign(&bytes).to_bytes();
                if let Some(process) = self.alive(host) {
                    process.tracker.handle_signature(clock, request, signature);
                }
            }
            Output::Publish {
                subject,
                kind,
                body,
            } => {
                self.counters.published += 1;
                let process = self.alive(host);
                if let Some(Err(error)) =
                    process.map(|process| process.gossip.publish(clock, subject, kind, body))
                {
                    self.violation(&format!("host {host} cannot publish: {error}"));
                }
            }
            Output::Withdraw { subject, kind } => {
                if let Some(process) = self.alive(host) {
                    process.gossip.withdraw(clock, subject, kind);
                }
            }
            Output::Task { task, event } => self.handle_task_event(host, task, event),
            Output::Blame { reason, .. } => {
                let why = reason.as_str();
                self.violation(&format!("host {host} blames an honest peer: {why}"));
            }
        }
    }

    pub(super) fn timer(&mut self, host: usize) {
        let clock = self.clock();
        let Some(process) = self.alive(host) else {
            return;
        };
        if process.timer != Some(clock.as_micros()) {
            // The timer is stale: an earlier deadline replaced it, or the node restarted.
            return;
        }
        process.timer = None;
        if process.gossip.poll_timeout().is_some_and(|at| at <= clock) {
            process.gossip.handle_timeout(clock);
        }
        if process.tracker.poll_timeout().is_some_and(|at| at <= clock) {
            process.tracker.handle_timeout(clock);
        }
        self.drain(host);
    }

    pub(super) fn housekeeping(&mut self, host: usize, boot: u64) {
        let (now, clock) = (self.now, self.clock());
        if self.hosts[host].boots != boot || self.hosts[host].process.is_none() {
            return;
        }
        self.later(HOUSEKEEPING, Event::Housekeeping { host, boot });
        self.close_idle_links(host);
        let kept = &mut self.hosts[host];
        let Some(process) = kept.process.as_deref_mut() else {
            return;
        };
        let pinned = |task: &_| process.wishes.contains_key(task);
        let (ttl, bytes) = (self.day.cache_ttl, self.day.cache_bytes);
        let evicted = kept.store.evict(now, ttl, bytes, pinned);
        self.counters.evictions += evicted.len() as u64;
        for task in evicted {
            process.tracker.forget(clock, &task);
        }
        self.check_queues(host);
        self.drain(host);
    }
}
