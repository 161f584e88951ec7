//! Block transfers between nodes.

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockDigest, BlockIndex, PieceReport, Tracker as _, VersionId};

use super::{Event, Payload, World};
use crate::links::FlowId;
use crate::node::{Bytes, SimNode};

impl World {
    pub(super) fn start_flow(
        &mut self,
        from: usize,
        to: usize,
        bytes: u64,
        payload: Payload,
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
        if let Some(Payload::Block {
            from, to, block, ..
        }) = payload
        {
            self.nodes[to].receiving.remove(&flow);
            let sent = (self.nodes[to].member.peer, block);
            let sending = &mut self.nodes[from].sending;
            if sending.get(&sent) == Some(&flow) {
                sending.remove(&sent);
            }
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
    pub(super) fn digest(block: BlockIndex, bytes: Bytes) -> BlockDigest {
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
        if self.nodes[receiver].alive && self.reaches(from, receiver) {
            let payload = Payload::Block {
                from,
                to: receiver,
                block,
                version,
                bytes,
            };
            let on_wire =
                (self.block_bytes(block) * self.scenario.compressed_percent).div_ceil(100);
            let flow = self.start_flow(from, receiver, on_wire, payload);
            self.nodes[from].sending.insert((to, block), flow);
            let sender = self.nodes[from].member.peer;
            self.nodes[receiver].receiving.insert(flow, (sender, block));
        }
    }

    pub(super) fn flow_ends(&mut self, flow: FlowId) {
        let Some(payload) = self.payload.get(&flow).copied() else {
            return;
        };
        self.stop_flow(flow);
        match payload {
            Payload::Block {
                from,
                to,
                block,
                version,
                bytes,
            } => self.block_arrives(from, to, block, version, bytes),
            Payload::Source { node, lease } => self.source_block(node, lease),
        }
    }

    fn block_arrives(
        &mut self,
        from: usize,
        to: usize,
        block: BlockIndex,
        version: VersionId,
        bytes: Bytes,
    ) {
        let (now, task) = (self.clock(), self.task);
        let (sender, receiver) = (self.nodes[from].member.peer, self.nodes[to].member.peer);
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
        if let Some(node) = self.alive(from) {
            node.tracker
                .handle_block_sent(now, receiver, &task, block, true);
            self.drain(from);
        }
    }

    /// Reports progress on all active transfers, which shows the tracker that those peers are alive.
    pub(super) fn show_flows(&mut self, node: usize) {
        let (now, task) = (self.clock(), self.task);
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
