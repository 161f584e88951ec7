//! Closes outputs on other disks than the cache's, so that those can be unmounted.
//!
//! Such a *parked* output is opened again by its recorded path when somebody reads it, and closed within a second. If the
//! path leads nowhere, the task loses the output's blocks but keeps their digests, so that a caller can offer the file
//! again. An output that the node cannot open by itself stays open until five minutes after its last use.

use std::sync::Arc;

use dfnode_base::ambient;
use dfnode_tracker::BlockIndex;

use super::saved_path;
use crate::entry::{Entry, OutsideMode};
use crate::inner::Inner;

/// How long an unused output that cannot be parked stays open on another disk.
const OTHER_DISK_IDLE_MS: u64 = 5 * 60 * 1000;

impl Inner {
    /// Closes a finished output on another disk, if the node can open it again. Blocking.
    pub(super) fn park(&self, entry: &Entry) {
        if entry.custody() != Some(OutsideMode::Kept) || !self.is_on_other_disk(entry) {
            return;
        }
        let Some(output) = entry.outside_files().pop().filter(|it| !it.is_unreachable) else {
            return;
        };
        if saved_path::open_output(entry).is_ok() {
            entry.park(&output.file);
        } else {
            entry.update_outside(&output.file, |it| it.is_unreachable = true);
        }
    }

    /// Parks an output, or else gives it up once it is idle. Blocking.
    pub(super) fn leave_other_disk(&self, entry: &Arc<Entry>) {
        self.park(entry);
        let idle_ms = ambient::unix_millis().saturating_sub(entry.used_at_ms());
        if idle_ms >= OTHER_DISK_IDLE_MS && self.is_on_other_disk(entry) {
            self.forget_output(entry);
        }
    }

    /// Forgets the parked ones among `outputs` that were deleted, replaced or unmounted. Blocking.
    pub(super) fn check_parked(&self, outputs: &[Arc<Entry>]) {
        let parked: Vec<_> = outputs
            .iter()
            .filter(|it| it.is_parked())
            .cloned()
            .collect();
        if !parked.is_empty() {
            for entry in saved_path::missing(&parked) {
                self.forget_output(&entry);
            }
        }
    }

    /// Drops the blocks in an output or an abandoned draft, and keeps their digests. Blocking.
    pub(super) fn forget_output(&self, entry: &Arc<Entry>) {
        let lost: Vec<BlockIndex> = entry.held().written.iter().collect();
        for block in lost {
            if entry.lose_outside(block) {
                self.outside.report_lost(entry, block);
            }
        }
        self.let_go(entry);
    }
}
