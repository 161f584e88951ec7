//! The hosts' rate limits, as the driver enforces them.
//!
//! An upload limit is a slower uplink. The payments for requested blocks share the download limit with source reads.

use super::transfers::Transfer;
use super::{FlowPurpose, World};

/// The payments that a host makes in a second at its full limit.
const PAYMENTS_PER_SEC: u64 = 5;

impl World {
    /// Gives a new node the scenario's limit.
    pub(super) fn limit_host(&mut self, node: usize) {
        if let Some(rate) = self.scenario.total_limit {
            #[expect(clippy::cast_precision_loss, reason = "rates far below 2^53")]
            self.links.set_limit(node, rate.get() as f64);
            self.nodes[node].tracker.set_upload_limit(Some(rate));
        }
    }

    /// Gives a new download the scenario's limit.
    pub(super) fn limit_download(&mut self, node: usize) {
        let (now, task) = (self.clock(), self.task);
        if let Some(rate) = self.scenario.total_limit {
            self.nodes[node]
                .tracker
                .set_limit(now, &task, Some(rate.get()), true);
        }
    }

    /// Begins the node's next payment, if one is due and none is under way.
    pub(super) fn pay(&mut self, node: usize) {
        let Some(rate) = self.scenario.total_limit else {
            return;
        };
        if self.paying.contains_key(&node) {
            return;
        }
        let unpaid = self.nodes[node].tracker.unpaid_bytes(&self.task);
        let bytes = unpaid.min(rate.get().div_ceil(PAYMENTS_PER_SEC));
        if bytes > 0 {
            self.paying.insert(node, Vec::new());
            self.start_flow(node, node, bytes, FlowPurpose::Payment { node, bytes });
        }
    }

    pub(super) fn paid(&mut self, node: usize, bytes: u64) {
        let (now, task) = (self.clock(), self.task);
        let held = self.paying.remove(&node).unwrap_or_default();
        self.nodes[node].tracker.handle_paid(now, &task, bytes);
        self.drain(node);
        for transfer in held {
            self.block_arrives(transfer);
        }
    }

    /// Keeps a block until the next payment if it is not paid for. Returns whether it does.
    pub(super) fn hold_if_unpaid(&mut self, transfer: Transfer) -> bool {
        let Some(held) = self.paying.get_mut(&transfer.to) else {
            return false;
        };
        let sender = self.nodes[transfer.from].member.peer;
        let tracker = &mut self.nodes[transfer.to].tracker;
        let is_held = tracker.hold_if_unpaid(&sender, &self.task, transfer.block);
        if is_held {
            held.push(transfer);
        }
        is_held
    }
}
