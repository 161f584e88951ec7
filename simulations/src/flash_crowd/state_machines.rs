//! Performs the state machines' outputs.

use std::time::Duration;

use dfnode_gossip::{Gossip, PeerId};
use dfnode_tracker::{BlameReason, DownloadRequest, Output, TaskEvent, Tracker as _};
use ed25519_dalek::Signer as _;

use super::{Event, World};
use crate::node::DownloadEnd;

impl World {
    pub(super) fn drain(&mut self, index: usize) {
        if !self.nodes[index].alive {
            return;
        }
        let mut burst = 0;
        loop {
            if let Some(output) = self.nodes[index].tracker.poll_output() {
                burst += 1;
                self.perform(index, output);
            } else if let Some((to, message)) = self.nodes[index].tracker.poll_race_message() {
                self.send_race_message(index, to, message);
            } else if let Some(output) = self.nodes[index]
                .gossip
                .as_mut()
                .and_then(Gossip::poll_output)
            {
                self.perform_gossip(index, output);
            } else {
                break;
            }
        }
        self.pay(index);
        self.longest_burst = self.longest_burst.max(burst);
        if let Some(deadline) = self.nodes[index].deadline() {
            let due = deadline.as_micros().max(self.now);
            if self.nodes[index].timer.is_none_or(|at| at > due) {
                self.nodes[index].timer = Some(due);
                self.at(due, Event::Timer { node: index });
            }
        }
    }

    fn perform(&mut self, index: usize, output: Output) {
        let now = self.clock();
        match output {
            Output::Send { to, message } => self.send(index, to, message),
            Output::Connect { peer } => self.connect(index, peer.peer),
            Output::ReadSource { lease, .. } => self.read_source(index, lease),
            Output::StopSource { lease, .. } => {
                if let Some(flow) = self.nodes[index]
                    .reads
                    .remove(&lease)
                    .and_then(|read| read.flow)
                {
                    self.stop_flow(flow);
                }
            }
            Output::SendBlock {
                to, version, block, ..
            } => self.send_block(index, to, version, block),
            Output::StopSend { to, block, .. } => self.stop_block(index, to, block),
            Output::StopReceive { .. } | Output::KeepBatch { .. } => {}
            Output::Sign { request, bytes } => {
                let signature = self.nodes[index].key.sign(&bytes).to_bytes();
                self.nodes[index]
                    .tracker
                    .handle_signature(now, request, signature);
            }
            Output::Publish {
                subject,
                kind,
                body,
            } => {
                if let Some(gossip) = self.nodes[index].gossip.as_mut() {
                    let _ = gossip.publish(now, subject, kind, body);
                }
            }
            Output::Withdraw { subject, kind } => {
                if let Some(gossip) = self.nodes[index].gossip.as_mut() {
                    gossip.withdraw(now, subject, kind);
                }
            }
            Output::Task { event, .. } => self.handle_task_event(index, event),
            Output::Blame { peer, reason } => self.blamed(index, &peer, reason),
        }
    }

    fn handle_task_event(&mut self, index: usize, event: TaskEvent) {
        match event {
            TaskEvent::Meta(_) | TaskEvent::Current | TaskEvent::Alone | TaskEvent::NotAlone => {}
            TaskEvent::Restarted => {
                self.note("anew", index, 0);
                self.nodes[index].kept.clear();
            }
            TaskEvent::Complete => {
                self.completes(index);
                self.ends(index, DownloadEnd::Complete { at: self.now });
            }
            TaskEvent::Failed(failure) => {
                let why = failure.to_string();
                self.ends(index, DownloadEnd::Failed { at: self.now, why });
            }
        }
    }

    fn blamed(&mut self, by: usize, peer: &PeerId, reason: BlameReason) {
        self.isolations += 1;
        let Some(blamed) = self.index.get(peer).copied() else {
            return;
        };
        self.note("blame", by, blamed as u64);
        self.nodes[blamed].isolated = true;
        if !self.nodes[blamed].liar {
            let why = reason.as_str();
            self.violation(&format!("node {by} blames honest node {blamed}: {why}"));
        }
    }

    pub(super) fn starts(&mut self, node: usize) {
        let (now, task) = (self.clock(), self.task);
        if self.alive(node).is_none() {
            return;
        }
        self.note("start", node, 0);
        self.nodes[node].started = Some(self.now);
        let wish = DownloadRequest {
            can_read: true,
            credentialed: false,
            named: None,
            seen: None,
            max_age: Duration::from_mins(1),
            part: None,
        };
        self.nodes[node].tracker.register(now, task, wish);
        self.limit_download(node);
        self.drain(node);
    }

    pub(super) fn timer(&mut self, index: usize) {
        let now = self.clock();
        let Some(node) = self.alive(index) else {
            return;
        };
        if node.timer != Some(now.as_micros()) {
            // The timer is stale: an earlier deadline replaced it.
            return;
        }
        node.timer = None;
        if node.tracker.poll_timeout().is_some_and(|at| at <= now) {
            self.show_flows(index);
            self.nodes[index].tracker.handle_timeout(now);
        }
        if let Some(gossip) = self.nodes[index].gossip.as_mut()
            && gossip.poll_timeout().is_some_and(|at| at <= now)
        {
            gossip.handle_timeout(now);
        }
        self.drain(index);
    }
}
