//! The simulated source and its reads.

use dfnode_tracker::{
    BlockIndex, Extent, Lease, Meta, SourceFailure, SourceHead, Validators, VersionId,
};

use super::{Event, FlowPurpose, World, log};
use crate::node::{ModelBytes, SourceRead};

impl World {
    fn head(&self) -> SourceHead {
        let kind = self.scenario.source;
        SourceHead {
            length: kind.tells_length.then_some(self.scenario.file_bytes),
            validators: Validators {
                etag: kind.validator.then(|| format!("\"{}\"", self.revision)),
                last_modified: None,
            },
            ranges: kind.ranges,
            digest: None,
            authority: None,
            public: true,
            ..SourceHead::default()
        }
    }

    /// Whether the source still has the version that a read names.
    fn has(&self, meta: &Meta) -> bool {
        meta.validators == self.head().validators
    }

    pub(super) fn read_source(&mut self, index: usize, lease: Lease) {
        let Lease { id, extent } = lease;
        self.log(format_args!("node {index} reads {}", log::extent(&extent)));
        self.nodes[index].source_requests += 1;
        let mut wait = self.scenario.first_byte + self.scenario.latency * 2;
        if self.scenario.tcp {
            wait += self.source_stall(index);
        }
        self.nodes[index].reads.insert(
            id,
            SourceRead {
                next: 0,
                from: 0,
                end: 0,
                revision: 0,
                flow: None,
            },
        );
        let named = match extent {
            Extent::Probe => None,
            Extent::Blocks { meta, .. } => Some((meta, true)),
            Extent::Validate { meta } => Some((meta, false)),
        };
        self.asked.insert((index, id), named);
        let node = index;
        self.later(wait, Event::FirstByte { node, lease: id });
    }

    pub(super) fn first_byte(&mut self, index: usize, lease: u64) {
        if self.nodes[index].is_cut_off {
            return;
        }
        let (now, task, head) = (self.clock(), self.task, self.head());
        let named = self.asked.remove(&(index, lease)).flatten();
        if !self.nodes[index].alive || !self.nodes[index].reads.contains_key(&lease) {
            return;
        }
        if !self.source_alive {
            let what = "the source is gone".to_owned();
            return self.end_read(index, lease, Err(SourceFailure::Transient { what }));
        }
        match named {
            Some((meta, _)) if !self.has(&meta) => {
                return self.end_read(index, lease, Err(SourceFailure::Changed));
            }
            Some((_, false)) => return self.end_read(index, lease, Ok(None)),
            Some((_, true)) | None => {}
        }
        let plan = self.nodes[index]
            .tracker
            .handle_source_head(now, &task, lease, &head);
        if let (Some(plan), Some(read)) = (&plan, self.nodes[index].reads.get_mut(&lease)) {
            (read.from, read.end) = (plan.run.start, plan.run.end);
            read.next = if self.scenario.source.ranges {
                read.from
            } else {
                0
            };
            read.revision = self.revision;
            self.revisions.insert(plan.meta.version, self.revision);
        }
        self.drain(index);
        if plan.is_some() {
            self.read_on(index, lease);
        } else {
            self.nodes[index].reads.remove(&lease);
        }
    }

    /// The source revision of a version, if any node has read it.
    pub(super) fn revision_of(&self, version: &VersionId) -> Option<u64> {
        self.revisions.get(version).copied()
    }

    fn read_on(&mut self, index: usize, lease: u64) {
        let blocks = self.layout.blocks().unwrap_or(0);
        let node = &self.nodes[index];
        let Some(read) = node.reads.get(&lease).filter(|_| !node.is_cut_off) else {
            return;
        };
        let block = BlockIndex(read.next);
        if read.next >= read.end.min(blocks) {
            let length = (read.end > blocks).then_some(self.scenario.file_bytes);
            return self.end_read(index, lease, Ok(length));
        }
        let payload = FlowPurpose::Source { node: index, lease };
        let flow = self.start_flow(self.source_host, index, self.block_bytes(block), payload);
        if let Some(read) = self.nodes[index].reads.get_mut(&lease) {
            read.flow = Some(flow);
        }
    }

    pub(super) fn source_block(&mut self, index: usize, lease: u64) {
        let (now, task) = (self.clock(), self.task);
        let Some(read) = self.nodes[index].reads.get_mut(&lease) else {
            return;
        };
        let block = BlockIndex(read.next);
        let wanted = read.next >= read.from;
        read.next += 1;
        read.flow = None;
        let bytes = ModelBytes {
            revision: read.revision,
            genuine: true,
        };
        self.nodes[index].source_bytes += self.block_bytes(block);
        self.note("read", index, u64::from(block.0));
        if wanted {
            let digest = Self::digest(block, bytes);
            let node = &mut self.nodes[index];
            let verdict = node
                .tracker
                .handle_source_block(now, &task, lease, block, digest);
            self.apply_verdict(index, verdict, block, bytes);
            self.drain(index);
        }
        self.read_on(index, lease);
    }

    pub(super) fn end_read(
        &mut self,
        node: usize,
        lease: u64,
        end: Result<Option<u64>, SourceFailure>,
    ) {
        let (now, task) = (self.clock(), self.task);
        self.nodes[node].reads.remove(&lease);
        if let Some(node) = self.alive(node) {
            node.tracker.handle_source_end(now, &task, lease, end);
        }
        self.drain(node);
    }
}
