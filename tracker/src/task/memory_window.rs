//! A task that this node cannot store. It takes blocks from peers for a moving window, and reads none for the cluster.

use dfnode_gossip::Now;

use super::Task;
use super::digest_dispute::Dispute;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::output::Output;
use crate::protocol::message::{Extent, LeaseEnd};

impl Task {
    /// Goes on with a window and the `stored` blocks. Requests that only ask about the version continue.
    pub(crate) fn open_window(&mut self, cx: &mut Context<'_>, stored: &BlockSet) {
        let mut declined = self.session.awaited.clone();
        if self.dispute.fresh_blocks > 0 {
            declined.unite(&self.session.have);
        }
        let is_alone = self.session.neighbour_count() == 0;
        self.session.open_window(cx, stored);
        if let Some(window) = &mut self.session.window {
            if is_alone {
                window.unread.clone_from(&declined);
            }
            window.declined = declined;
        }
        let reads = self.reads.iter().filter(|(_, read)| !read.run.is_empty());
        let leases: Vec<u64> = reads.map(|(lease, _)| *lease).collect();
        for lease in leases {
            if let Some(read) = self.reads.get_mut(&lease) {
                // Another host must read the blocks that were not stored.
                read.done_to = read.done_to.min(stored.first_absent(read.run.start).0);
            }
            self.end_read(cx, lease, Some(LeaseEnd::Returned));
            let task = self.id;
            cx.out.push_back(Output::StopSource { task, lease });
        }
        self.pace = None;
        self.dispute = Dispute::default();
        if !self.session.is_complete() {
            self.complete_emitted = false;
            self.withdraw_announcement(cx);
            self.session.want(cx);
        }
        self.request_authorization(cx);
        self.registration.register_now(cx.now);
    }

    /// Goes on as an ordinary download.
    pub(crate) fn close_window(&mut self, cx: &mut Context<'_>) {
        if self.session.close_window(cx) {
            self.registration.register_now(cx.now);
        }
    }

    /// Returns whether a window keeps this node from reading `extent`, and notes its blocks.
    pub(super) fn leaves_unread(&mut self, now: Now, extent: &Extent) -> bool {
        let blocks = self.session.blocks().unwrap_or(0);
        let Some(window) = &mut self.session.window else {
            return false;
        };
        let run = match extent {
            Extent::Blocks { run, .. } => run.start.min(blocks)..run.end.min(blocks),
            Extent::Probe if self.current => 0..blocks,
            Extent::Probe | Extent::Validate { .. } => return false,
        };
        let mut offered = BlockSet::new();
        offered.insert_run(run);
        let again: BlockSet = offered.iter_matching([&window.declined], []).collect();
        if again.is_empty() && !offered.is_empty() {
            // The answer shows whether a host with room has taken the lease.
            self.registration.register_now(now);
        }
        window.unread.unite(&again);
        window.declined.unite(&offered);
        true
    }
}
