//! Fault injection.

use std::time::Duration;

use dfnode_tracker::{BlockIndex, MemberChange, SourceFailure};

use super::transfers::Transfer;
use super::{Event, FlowPurpose, World, micros};
use crate::bandwidth_sharing::FlowId;
use crate::scenario::{Fault, FaultTrigger};

/// QUIC's idle timeout.
pub(super) const LINK_IDLE: Duration = Duration::from_secs(10);

impl World {
    /// Schedules the faults.
    pub(super) fn prepare_faults(&mut self) {
        for fault in self.scenario.faults.clone() {
            match fault {
                Fault::Crash { at, share } => {
                    for node in self.some(share) {
                        self.after_start(at, Event::Dies { node });
                    }
                }
                Fault::CoordinatorDies { at } => self.after_start(at, Event::CoordinatorDies),
                Fault::ReaderDies { at } => self.after_start(at, Event::ReaderDies),
                Fault::ReaderCutOff { at } => self.after_start(at, Event::ReaderCutOff),
                Fault::SourceGone {
                    when: FaultTrigger::At(at),
                } => {
                    self.after_start(at, Event::SourceGone);
                }
                Fault::SourceGone { when } => self.source_gone_when = Some(when),
                Fault::SourceChanges { at } => self.after_start(at, Event::SourceChanges),
                Fault::Liars { share } => {
                    for node in self.some(share) {
                        self.nodes[node].liar = true;
                    }
                }
                Fault::Slow { share, rate } => {
                    for node in self.some(share) {
                        self.nodes[node].slow = true;
                        self.links.slow(node, rate);
                    }
                }
                Fault::SlowFirst { rate } => {
                    self.nodes[0].slow = true;
                    self.links.slow(0, rate);
                }
                Fault::Split { until, .. } => self.after_start(until, Event::SplitHeals),
                Fault::Partition { share, at, until } => {
                    self.far_side = self.some(share).into_iter().collect();
                    self.after_start(at, Event::PartitionStarts);
                    self.after_start(until, Event::PartitionHeals);
                }
            }
        }
    }

    fn after_start(&mut self, after: Duration, what: Event) {
        self.at(self.first_start + micros(after), what);
    }

    /// Counts a new holder of `block` and triggers any fault that waits for it.
    pub(super) fn spread_to(&mut self, block: BlockIndex) {
        let count = self.spread.entry(block).or_default();
        *count += 1;
        match *count {
            1 => self.on_one += 1,
            2 => self.on_two += 1,
            _ => {}
        }
        let blocks = self.layout.blocks().unwrap_or(0);
        let due = match self.source_gone_when {
            Some(FaultTrigger::Read) => self.on_one == blocks,
            Some(FaultTrigger::OnTwo) => self.on_two == blocks,
            Some(FaultTrigger::At(_)) | None => false,
        };
        if due {
            self.source_gone_when = None;
            self.later(Duration::ZERO, Event::SourceGone);
        }
    }

    pub(super) fn coordinator_dies(&mut self) {
        let coordinator =
            |node: &crate::node::SimNode| node.alive && node.tracker.acting_coordinators() > 0;
        if let Some(node) = self.nodes.iter().position(coordinator) {
            self.dies(node);
        }
    }

    fn reader(&self) -> Option<usize> {
        let mut nodes = self.nodes.iter();
        nodes.position(|node| node.alive && !node.reads.is_empty())
    }

    pub(super) fn reader_dies(&mut self) {
        if let Some(node) = self.reader() {
            self.dies(node);
        }
    }

    pub(super) fn cut_off_reader(&mut self) {
        if let Some(node) = self.reader() {
            self.nodes[node].is_cut_off = true;
        }
    }

    pub(super) fn dies(&mut self, node: usize) {
        self.note("die", node, 0);
        if std::mem::replace(&mut self.nodes[node].alive, false) {
            self.count_losses(node);
        }
        self.may_be_over = true;
        let flows: Vec<FlowId> =
            self.payload
                .iter()
                .filter(|(_, payload)| match payload {
                    FlowPurpose::Block(Transfer { from, to, .. }) => *from == node || *to == node,
                    FlowPurpose::Source { node: own, .. }
                    | FlowPurpose::Payment { node: own, .. } => *own == node,
                })
                .map(|(flow, _)| *flow)
                .collect();
        for flow in flows {
            self.stop_flow(flow);
        }
        if let Some(detection) = self.scenario.membership.detection() {
            self.later(detection, Event::Told { node });
        }
        for other in 0..self.nodes.len() {
            let peer = self.nodes[node].member.peer;
            if self.nodes[other].links.contains(&peer) {
                self.later(
                    LINK_IDLE,
                    Event::LinkBroke {
                        node: other,
                        peer: node,
                    },
                );
            }
        }
    }

    /// Counts the blocks that only `dead` had.
    fn count_losses(&mut self, dead: usize) {
        let is_lost = |block: &&BlockIndex| {
            let mut live = self.nodes.iter().filter(|node| node.alive);
            !live.any(|node| node.kept.contains_key(block))
        };
        let lost = self.nodes[dead].kept.keys().filter(is_lost);
        self.lost_bytes += lost.map(|block| self.block_bytes(*block)).sum::<u64>();
    }

    pub(super) fn detect_death(&mut self, node: usize) {
        let (now, peer) = (self.clock(), self.nodes[node].member.peer);
        for other in 0..self.nodes.len() {
            if self.nodes[other].alive {
                self.nodes[other]
                    .tracker
                    .handle_member(now, &MemberChange::Down(peer));
                self.drain(other);
            }
        }
    }

    pub(super) fn source_gone(&mut self) {
        self.note("gone", 0, 0);
        self.source_alive = false;
        let reads: Vec<(FlowId, usize, u64)> = self
            .payload
            .iter()
            .filter_map(|(flow, payload)| match payload {
                FlowPurpose::Source { node, lease } => Some((*flow, *node, *lease)),
                FlowPurpose::Block(_) | FlowPurpose::Payment { .. } => None,
            })
            .collect();
        for (flow, node, lease) in reads {
            self.stop_flow(flow);
            let what = "the source is gone".to_owned();
            self.end_read(node, lease, Err(SourceFailure::Transient { what }));
        }
    }

    pub(super) fn source_changes(&mut self) {
        self.revision += 1;
        self.note("change", 0, self.revision);
    }
}
