//! Block transfers between nodes.

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockIndex, PieceReport, TaskId, Tracker as _, Verdict, VersionId};

use super::source::{digest, transfer_time};
use super::{Cluster, Event, LATENCY, Transfer};

impl Cluster {
    pub(super) fn send_block(
        &mut self,
        from: usize,
        to: PeerId,
        task: TaskId,
        version: VersionId,
        block: BlockIndex,
    ) {
        let now = self.now;
        let holds = |stored: &super::store::StoredTask| {
            stored.have.contains(block) && stored.meta.version == version
        };
        if !self.hosts[from].store.get(&task).is_some_and(holds) {
            self.violation(&format!("host {from} sends a block without having it"));
        }
        self.hosts[from].store.touch(now, &task);
        let Some(to) = self.index.get(&to).copied() else {
            return;
        };
        if self.hosts[to].process.is_none() {
            return;
        }
        let (transfer, number) = ((from, to, task, block), self.number());
        self.transfers.insert(transfer, number);
        let bytes = self.tasks[self.by_id[&task]].block_bytes(block);
        let arrives = Event::Arrives {
            transfer,
            number,
            version,
        };
        self.later(LATENCY + transfer_time(bytes), arrives);
    }

    pub(super) fn arrives(&mut self, transfer: Transfer, number: u64, version: VersionId) {
        if self.transfers.get(&transfer) != Some(&number) {
            return;
        }
        self.transfers.remove(&transfer);
        let (from, to, task, block) = transfer;
        let (now, clock) = (self.now, self.clock());
        let (sender, receiver) = (self.hosts[from].peer, self.hosts[to].peer);
        let digest = digest(&task, block);
        self.note("block", to, u64::from(block.0));
        if let Some(process) = self.alive(to) {
            if let Some(last_active) = process.links.get_mut(&sender) {
                *last_active = now;
            }
            let report = PieceReport {
                from: sender,
                task,
                version,
                block,
                digest,
            };
            if let Verdict::Good(_) = process.tracker.report_piece(clock, report) {
                if process.tracker.digest(&task, block) != Some(digest) {
                    self.violation(&format!("host {to} keeps a block that nobody signed"));
                }
                self.keep(to, task, block);
            }
        }
        self.drain(to);
        if let Some(process) = self.alive(from) {
            process
                .tracker
                .handle_block_sent(clock, receiver, &task, block, true);
        }
        self.drain(from);
    }

    /// Stores a block and checks that it is new.
    pub(super) fn keep(&mut self, host: usize, task: TaskId, block: BlockIndex) {
        let now = self.now;
        if !self.hosts[host].store.keep(now, &task, block) {
            self.violation(&format!(
                "host {host} keeps a block twice or without a store entry"
            ));
        }
        self.check_part(host, task);
    }
}
