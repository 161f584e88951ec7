//! Blocks on the links, from peers and from the source.

use std::time::Duration;

use dfnode_tracker::{
    BlockDigest, BlockIndex, PieceReport, SourceHead, TaskId, Tracker as _, Validators, Verdict,
    VersionId,
};

use super::{Event, Payload, ReadKey, Transfer, World};
use crate::links::{Due, FlowId};

/// How often a read that yields looks whether it may go on.
const PACE_PERIOD: Duration = Duration::from_millis(5);

fn digest(task: &TaskId, block: BlockIndex) -> BlockDigest {
    BlockDigest::of(&[&task.as_bytes()[..], &block.0.to_le_bytes()].concat())
}

impl World {
    fn block_bytes(&self, task: &TaskId, block: BlockIndex) -> u64 {
        let range = self.layout(task).range_of(block);
        range.end - range.start
    }

    fn start_flow(&mut self, (from, to): (usize, usize), bytes: u64, payload: Payload) -> FlowId {
        let mut changed = Vec::new();
        let flow = self.links.start(self.now, from, to, bytes, &mut changed);
        self.payload.insert(flow, payload);
        self.reschedule(changed);
        flow
    }

    fn end_flow(&mut self, flow: FlowId) {
        let mut changed = Vec::new();
        self.links.end(self.now, flow, &mut changed);
        self.payload.remove(&flow);
        self.reschedule(changed);
    }

    fn reschedule(&mut self, changed: Vec<(FlowId, u64)>) {
        for (flow, end) in changed {
            self.queue.put(end, Event::FlowEnds(flow));
        }
    }

    pub(super) fn check_flow(&mut self, flow: FlowId) {
        match self.links.look(self.now, flow) {
            Due::Done => match self.payload[&flow] {
                Payload::Block(transfer, version) => self.block_arrives(transfer, version),
                Payload::Source(read, began) => {
                    self.end_flow(flow);
                    self.source_block(read, began);
                }
            },
            Due::Later(end) => self.queue.put(end, Event::FlowEnds(flow)),
            Due::Stale => {}
        }
    }

    pub(super) fn send_block(&mut self, transfer: Transfer, version: VersionId) {
        let (from, to, task, block) = transfer;
        self.end_transfer(transfer);
        let bytes = self.block_bytes(&task, block);
        let flow = self.start_flow((from, to), bytes, Payload::Block(transfer, version));
        for host in [from, to] {
            self.hosts[host].transfers.insert(transfer, flow);
        }
    }

    pub(super) fn end_transfer(&mut self, transfer: Transfer) {
        self.hosts[transfer.0].transfers.remove(&transfer);
        if let Some(flow) = self.hosts[transfer.1].transfers.remove(&transfer) {
            self.end_flow(flow);
        }
    }

    fn block_arrives(&mut self, transfer: Transfer, version: VersionId) {
        let (from, to, task, block) = transfer;
        self.end_transfer(transfer);
        let (now, receiver) = (self.clock(), self.hosts[to].peer);
        let report = PieceReport {
            from: self.hosts[from].peer,
            task,
            version,
            block,
            digest: digest(&task, block),
        };
        let verdict = self.hosts[to].tracker.report_piece(now, report);
        self.count(verdict, &task, block);
        self.drain(to);
        let sender = &mut self.hosts[from].tracker;
        sender.handle_block_sent(now, receiver, &task, block, true);
        self.drain(from);
    }

    fn count(&mut self, verdict: Verdict, task: &TaskId, block: BlockIndex) {
        if matches!(verdict, Verdict::Good(_)) && Self::is_preheated(task) {
            self.preheated_bytes += self.block_bytes(task, block);
        }
    }

    pub(super) fn respond(&mut self, read: ReadKey, has_body: bool) {
        let (now, (host, task, lease)) = (self.clock(), read);
        let head = SourceHead {
            length: self.layout(&task).length(),
            validators: Validators {
                etag: Some("\"1\"".to_owned()),
                last_modified: None,
            },
            ranges: true,
            public: true,
            ..SourceHead::default()
        };
        if has_body && self.reads.contains_key(&read) {
            let tracker = &mut self.hosts[host].tracker;
            match tracker.handle_source_head(now, &task, lease, &head) {
                Some(plan) => self.reads.insert(read, plan.run),
                None => self.reads.remove(&read),
            };
        }
        self.drain(host);
        self.read_on(read);
    }

    fn read_on(&mut self, read: ReadKey) {
        let (now, (host, task, lease)) = (self.clock(), read);
        let Some(rest) = self.reads.get(&read) else {
            return;
        };
        if rest.is_empty() {
            self.reads.remove(&read);
            let tracker = &mut self.hosts[host].tracker;
            tracker.handle_source_end(now, &task, lease, Ok(None));
            return self.drain(host);
        }
        let bytes = self.block_bytes(&task, BlockIndex(rest.start));
        let source = self.hosts.len();
        self.start_flow((source, host), bytes, Payload::Source(read, self.now));
    }

    fn source_block(&mut self, read: ReadKey, began: u64) {
        let (now, (host, task, lease)) = (self.clock(), read);
        let Some(block) = self.reads.get_mut(&read).and_then(Iterator::next) else {
            return;
        };
        let (block, tracker) = (BlockIndex(block), &mut self.hosts[host].tracker);
        let verdict = tracker.handle_source_block(now, &task, lease, block, digest(&task, block));
        self.source_bytes += self.block_bytes(&task, block);
        self.count(verdict, &task, block);
        self.drain(host);
        self.read_when_due(read, began);
    }

    /// Reads the next block once the last one, which `began` then, has taken as long as the read's limit demands.
    pub(super) fn read_when_due(&mut self, read: ReadKey, began: u64) {
        let (host, task, lease) = read;
        let limits = self.hosts[host].tracker.read_limits(self.clock());
        let limit = limits.iter().find(|(read, _)| *read == (task, lease));
        let bytes = u64::from(self.layout(&task).block_bytes());
        if limit.is_some_and(|(_, rate)| self.now < began + bytes * 1_000_000 / rate) {
            self.later(PACE_PERIOD, Event::ReadsOn(read, began));
        } else {
            self.read_on(read);
        }
    }
}
