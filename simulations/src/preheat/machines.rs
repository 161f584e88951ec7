//! Performs the trackers' outputs, and delivers their messages and timeouts.

use std::time::Duration;

use dfnode_tracker::{Extent, LinkState, Output, RaceMessage, TaskEvent};
use ed25519_dalek::Signer as _;

use super::{Envelope, Event, LATENCY, World};

/// The source's time to first byte.
const FIRST_BYTE: Duration = Duration::from_millis(20);

impl World {
    pub(super) fn drain(&mut self, host: usize) {
        while let Some(output) = self.hosts[host].tracker.poll_output() {
            self.perform(host, output);
        }
        while let Some((to, message)) = self.hosts[host].tracker.poll_race_message() {
            self.later(
                LATENCY,
                Event::Race(host, self.index[&to], Box::new(message)),
            );
        }
        let state = &mut self.hosts[host];
        if let Some(deadline) = state.tracker.poll_timeout() {
            let due = deadline.as_micros().max(self.now);
            if state.timer.is_none_or(|at| at > due) {
                state.timer = Some(due);
                self.queue.put(due, Event::Timer(host));
            }
        }
    }

    fn perform(&mut self, host: usize, output: Output) {
        let now = self.clock();
        match output {
            Output::Send { to, message } => {
                let tracker = &self.hosts[host].tracker;
                let envelope = Envelope {
                    from: host,
                    to: self.index[&to],
                    confirmation: tracker.confirmation(now, &to, &message),
                    priority: tracker.priority(&message),
                    message,
                };
                self.later(LATENCY, Event::Message(Box::new(envelope)));
            }
            Output::Connect { peer } => {
                self.later(LATENCY * 5, Event::Linked(host, self.index[&peer.peer]));
            }
            Output::ReadSource { task, lease } => {
                let has_body = !matches!(lease.extent, Extent::Validate { .. });
                let read = (host, task, lease.id);
                self.reads.insert(read, 0..0);
                self.later(FIRST_BYTE, Event::Responds(read, has_body));
            }
            Output::StopSource { task, lease } => _ = self.reads.remove(&(host, task, lease)),
            Output::SendBlock {
                to,
                task,
                version,
                block,
            } => self.send_block((host, self.index[&to], task, block), version),
            Output::StopSend { to, task, block } => {
                self.end_transfer((host, self.index[&to], task, block));
            }
            Output::Sign { request, bytes } => {
                let state = &mut self.hosts[host];
                let signature = state.key.sign(&bytes).to_bytes();
                state.tracker.handle_signature(now, request, signature);
            }
            Output::Task {
                task,
                event: TaskEvent::Complete,
            } => self.completes(host, task),
            Output::Task {
                event: TaskEvent::Failed(failure),
                ..
            } => self.violation(format!("host {host} fails: {failure}")),
            Output::Blame { .. } => self.violation(format!("host {host} blames an honest peer")),
            Output::Task { .. }
            | Output::StopReceive { .. }
            | Output::KeepBatch { .. }
            | Output::Publish { .. }
            | Output::Withdraw { .. } => {}
        }
    }

    pub(super) fn deliver(&mut self, envelope: Envelope) {
        let (now, from, to) = (self.clock(), self.hosts[envelope.from].peer, envelope.to);
        let tracker = &mut self.hosts[to].tracker;
        if let Some(confirmation) = envelope.confirmation {
            tracker.handle_confirmation(now, &confirmation);
        }
        if let Some(priority) = envelope.priority {
            tracker.handle_priority(from, priority);
        }
        if let Err(violation) = tracker.handle_message(now, from, envelope.message) {
            self.violation(format!("host {to} rejects a message: {violation}"));
        }
        self.drain(to);
    }

    pub(super) fn deliver_race_message(&mut self, from: usize, to: usize, message: &RaceMessage) {
        let (now, from) = (self.clock(), self.hosts[from].peer);
        self.hosts[to]
            .tracker
            .handle_race_message(now, from, message);
        self.drain(to);
    }

    pub(super) fn linked(&mut self, one: usize, other: usize) {
        for (here, there) in [(one, other), (other, one)] {
            let (now, peer) = (self.clock(), self.hosts[there].peer);
            let state = &mut self.hosts[here];
            if state.links.insert(there) {
                state.tracker.handle_link(now, peer, LinkState::Up);
                self.drain(here);
            }
        }
    }

    pub(super) fn timer(&mut self, host: usize) {
        let (now, state) = (self.clock(), &mut self.hosts[host]);
        if state.timer != Some(self.now) {
            // The timer is stale: an earlier deadline replaced it.
            return;
        }
        state.timer = None;
        if state.tracker.poll_timeout().is_some_and(|at| at <= now) {
            self.show_flows(host);
            self.hosts[host].tracker.handle_timeout(now);
        }
        self.drain(host);
    }

    /// Reports progress on a host's transfers, which shows the tracker that those peers are alive.
    fn show_flows(&mut self, host: usize) {
        let now = self.clock();
        let transfers = std::mem::take(&mut self.hosts[host].transfers);
        for &(from, to, task, block) in transfers.keys() {
            let peer = self.hosts[if to == host { from } else { to }].peer;
            let tracker = &mut self.hosts[host].tracker;
            if to == host {
                tracker.handle_flow(now, &peer, &task, block);
            } else {
                tracker.handle_taken(now, &peer);
            }
        }
        self.hosts[host].transfers = transfers;
    }
}
