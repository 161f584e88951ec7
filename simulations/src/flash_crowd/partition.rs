//! Temporary network partitions.

use std::time::Duration;

use dfnode_tracker::MemberChange;

use super::faults::LINK_IDLE;
use super::transfers::Transfer;
use super::{Envelope, Event, FlowPurpose, World};
use crate::bandwidth_sharing::FlowId;

impl World {
    /// Whether one node can reach the other.
    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        !self.partitioned || self.far_side.contains(&one) == self.far_side.contains(&other)
    }

    pub(super) fn start_partition(&mut self) {
        self.note("part", 0, self.far_side.len() as u64);
        self.partitioned = true;
        let across: Vec<FlowId> = self
            .payload
            .iter()
            .filter(|(_, payload)| match payload {
                FlowPurpose::Block(Transfer { from, to, .. }) => !self.reaches(*from, *to),
                FlowPurpose::Source { .. } | FlowPurpose::Payment { .. } => false,
            })
            .map(|(flow, _)| *flow)
            .collect();
        for flow in across {
            self.stop_flow(flow);
        }
        for node in 0..self.nodes.len() {
            let peers = self.nodes[node].links.iter();
            let linked: Vec<usize> = peers
                .filter_map(|peer| self.index.get(peer).copied())
                .filter(|peer| !self.reaches(node, *peer))
                .collect();
            for peer in linked {
                self.later(LINK_IDLE, Event::LinkBroke { node, peer });
            }
        }
        if let Some(detection) = self.scenario.membership.detection() {
            self.later(detection, Event::PartitionDetected);
        }
    }

    /// Makes each side declare the other dead, unless the partition has healed.
    pub(super) fn detect_partition(&mut self) {
        if !self.partitioned {
            return;
        }
        let now = self.clock();
        for node in 0..self.nodes.len() {
            if !self.nodes[node].alive {
                continue;
            }
            for other in 0..self.nodes.len() {
                if !self.reaches(node, other) {
                    let peer = self.nodes[other].member.peer;
                    let tracker = &mut self.nodes[node].tracker;
                    tracker.handle_member(now, &MemberChange::Down(peer));
                }
            }
            self.drain(node);
        }
    }

    pub(super) fn heal_partition(&mut self) {
        self.note("mend", 0, 0);
        self.partitioned = false;
        for (from, to, message) in std::mem::take(&mut self.held) {
            let envelope = Envelope::Unencoded(Box::new(message));
            self.later(Duration::ZERO, Event::Message { from, to, envelope });
        }
        if self.scenario.membership.detection().is_some() {
            self.introduce_all(false);
        }
    }
}
