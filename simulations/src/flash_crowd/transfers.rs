//! Block transfers between nodes.

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockDigest, BlockIndex, PieceReport, Tracker as _, VersionId};

use super::{Event, FlowPurpose, World};
use crate::bandwidth_sharing::FlowId;
use crate::node::{ModelBytes, SimNode};

/// A block on its way between two nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) block: BlockIndex,
    version: VersionId,
    bytes: ModelBytes,
}

impl World {
    pub(super) fn start_flow(
        &mut self,
        from: usize,
        to: usize,
        bytes: u64,
        payload: FlowPurpose,
    ) -> FlowId {
        let mut changed = Vec::new();
        let flow = self.links.start(self.now, from, to, bytes, &mut changed);
        self.payload.insert(flow, payload);
        self.reschedule(changed);
        flow
    }

    pub(super) fn stop_flow(&mut self, flow: FlowId) {
        let mut changed = Vec::new();
        let carried = self.links.end(self.now, flow, &mut changed);
        let payload = self.payload.remove(&flow);
        if let Some(payload) = payload {
            self.note_crossing(payload, carried);
        }
        if let Some(FlowPurpose::Block(Transfer {
            from, to, block, ..
        })) = payload
        {
            self.nodes[to].receiving.remove(&flow);
            let sent = (self.nodes[to].member.peer, block);
            let sending = &mut self.nodes[from].sending;
            if sending.get(&sent) == Some(&flow) {
                sending.remove(&sent);
            }
            self.lane_moves_on(from, to);
        }
        self.reschedule(changed);
    }

    fn reschedule(&mut self, changed: Vec<(FlowId, u64)>) {
        for (flow, end) in changed {
            self.at(end, Event::FlowEnds { flow });
        }
    }

    pub(super) fn block_bytes(&self, block: BlockIndex) -> u64 {
        let range = self.layout.range_of(block);
        range.end - range.start
    }

    /// The digest of a simulated block. It differs for corrupted blocks and between revisions.
    pub(super) fn digest(block: BlockIndex, bytes: ModelBytes) -> BlockDigest {
        let mut content = block.0.to_le_bytes().to_vec();
        content.extend_from_slice(&bytes.revision.to_le_bytes());
        content.push(u8::from(bytes.genuine));
        BlockDigest::of(&content)
    }

    pub(super) fn send_block(
        &mut self,
        from: usize,
        to: PeerId,
        version: VersionId,
        block: BlockIndex,
    ) {
        let Some(receiver) = self.index.get(&to).copied() else {
            return;
        };
        let Some(mut bytes) = self.nodes[from].kept.get(&block).copied() else {
            return self.violation(&format!(
                "node {from} sends block {block} without having it"
            ));
        };
        if self.revision_of(&version) != Some(bytes.revision) {
            self.violation(&format!(
                "node {from} sends block {block} as another version"
            ));
        }
        bytes.genuine &= !self.nodes[from].liar;
        let transfer = Transfer {
            from,
            to: receiver,
            block,
            version,
            bytes,
        };
        if self.scenario.tcp {
            self.enqueue(transfer);
        } else {
            self.start_block(transfer);
        }
    }

    /// Stops the upload of a block.
    pub(super) fn stop_block(&mut self, from: usize, to: PeerId, block: BlockIndex) {
        if !self.scenario.tcp {
            if let Some(flow) = self.nodes[from].sending.remove(&(to, block)) {
                self.stop_flow(flow);
            }
        } else if let Some(to) = self.index.get(&to).copied() {
            self.dequeue(from, to, block);
        }
    }

    /// The bytes of a block between two nodes.
    pub(super) fn on_wire(&self, block: BlockIndex) -> u64 {
        (self.block_bytes(block) * self.scenario.compressed_percent).div_ceil(100)
    }

    /// Lets the bytes of a block flow, unless they would be lost.
    pub(super) fn start_block(&mut self, transfer: Transfer) {
        let Transfer {
            from, to, block, ..
        } = transfer;
        if !self.nodes[from].alive || !self.nodes[to].alive || !self.reaches(from, to) {
            return self.lane_moves_on(from, to);
        }
        let flow = self.start_flow(from, to, self.on_wire(block), FlowPurpose::Block(transfer));
        let (sender, receiver) = (self.nodes[from].member.peer, self.nodes[to].member.peer);
        self.nodes[from].sending.insert((receiver, block), flow);
        self.nodes[to].receiving.insert(flow, (sender, block));
    }

    pub(super) fn flow_ends(&mut self, flow: FlowId) {
        let Some(payload) = self.payload.get(&flow).copied() else {
            return;
        };
        self.stop_flow(flow);
        match payload {
            FlowPurpose::Block(transfer) if self.scenario.tcp => {
                let one_way = self.latency(transfer.from, transfer.to);
                self.later(one_way, Event::BlockArrives(Box::new(transfer)));
                self.later(one_way * 2, Event::BlockAnswered(Box::new(transfer)));
            }
            FlowPurpose::Block(transfer) => {
                self.block_arrives(transfer);
                self.block_answered(transfer);
            }
            FlowPurpose::Payment { node, bytes } => self.paid(node, bytes),
            FlowPurpose::Source { node, lease } => {
                self.lane_moves_on(self.source_host, node);
                self.source_block(node, lease);
            }
        }
    }

    pub(super) fn block_arrives(&mut self, transfer: Transfer) {
        let Transfer {
            from,
            to,
            block,
            version,
            bytes,
        } = transfer;
        if !self.nodes[to].alive || self.hold_if_unpaid(transfer) {
            return;
        }
        let (now, task, sender) = (self.clock(), self.task, self.nodes[from].member.peer);
        self.note("block", to, u64::from(block.0));
        let node = &mut self.nodes[to];
        let verdict = node.tracker.report_piece(
            now,
            PieceReport {
                from: sender,
                task,
                version,
                block,
                digest: Self::digest(block, bytes),
            },
        );
        self.apply_verdict(to, verdict, block, bytes);
        self.drain(to);
    }

    pub(super) fn block_answered(&mut self, transfer: Transfer) {
        let (now, task) = (self.clock(), self.task);
        let receiver = self.nodes[transfer.to].member.peer;
        if let Some(node) = self.alive(transfer.from) {
            node.tracker
                .handle_block_sent(now, receiver, &task, transfer.block, true);
            self.drain(transfer.from);
        }
    }

    /// Reports progress on all active transfers, which shows the tracker that those peers are alive.
    pub(super) fn show_flows(&mut self, node: usize) {
        let (now, task) = (self.clock(), self.task);
        for one in self.on_lanes(node) {
            let [from, to] = [one.from, one.to].map(|end| self.nodes[end].member.peer);
            let tracker = &mut self.nodes[node].tracker;
            if one.to == node {
                tracker.handle_flow(now, &from, &task, one.block);
            } else {
                tracker.handle_taken(now, &to);
            }
        }
        let SimNode {
            receiving,
            sending,
            tracker,
            ..
        } = &mut self.nodes[node];
        for (from, block) in receiving.values() {
            tracker.handle_flow(now, from, &task, *block);
        }
        for (to, _) in sending.keys() {
            tracker.handle_taken(now, to);
        }
    }
}
