//! Keeps what the attempts at one file of a job have found.

use dfnode_api::get::WaitReasonCell;
use dfnode_tracker::{TaskId, VersionId};

use super::retries::AttemptFindings;

/// What the attempts at one file have found.
#[derive(Default)]
pub(in crate::jobs) struct ReadState {
    /// The version that the job's list has, so that a retry does not add it again.
    pub(in crate::jobs) listed: Option<(TaskId, VersionId)>,
    /// The most bytes that any attempt had.
    bytes: u64,
    /// Whether an attempt has failed since the last progress.
    is_failing: bool,
    pub(in crate::jobs) wait: Option<WaitReasonCell>,
}

impl ReadState {
    pub(in crate::jobs) const fn advance(&mut self, bytes: u64) {
        if bytes > self.bytes {
            self.bytes = bytes;
            self.is_failing = false;
        }
    }

    pub(in crate::jobs) fn end_attempt(&mut self) -> AttemptFindings {
        self.is_failing = true;
        AttemptFindings {
            bytes: self.bytes,
            is_final: self.wait.take().is_some_and(|it| it.has_final_failure()),
        }
    }

    /// The journal of downloads notices any other stall.
    pub(in crate::jobs) fn bytes_while_failing(&self) -> Option<u64> {
        self.is_failing.then_some(self.bytes)
    }
}
