//! Verifies cached bytes against their digests before a caller sees them.
//!
//! The store knows which blocks need this: those written before a restart, and those of a file that was modified
//! externally. It drops damaged blocks, and the tracker fetches them again.

use std::collections::VecDeque;
use std::ops::Range;

use dfnode_api::get::{DownloadSender, GetError};
use dfnode_store::ReadError;
use dfnode_tracker::{BlockIndex, TaskId};
use tokio::task::JoinHandle;

use super::background_events::{CallerReport, Context};

/// Bytes verified at a time. Slices are small and paced by the caller, so that it finds them in the page cache.
const SLICE_BYTES: u64 = 8 * 1024 * 1024;

/// Tracks the cached ranges that are withheld from one caller until they are verified.
pub(super) struct UnverifiedRanges {
    context: Context,
    task: TaskId,
    /// The ranges that were cached when the caller arrived, in ascending order.
    had: Vec<Range<u64>>,
    /// The parts of `had` that are not verified yet.
    unseen: VecDeque<Range<u64>>,
    /// The file's count of external modifications when the caller arrived.
    touches: u64,
    running: Option<RunningCheck>,
    /// Whether the final check has passed.
    closed: bool,
}

struct RunningCheck {
    slice: Range<u64>,
    /// Whether this is the final check, which covers bytes that the caller has already seen.
    is_closing: bool,
    work: JoinHandle<Result<Vec<BlockIndex>, ReadError>>,
}

/// The result of verifying a slice.
pub(super) struct VerificationResult {
    /// Blocks that the store dropped.
    pub(super) damaged: Vec<BlockIndex>,
    /// Whether the caller was shown them.
    pub(super) were_seen: bool,
}

impl UnverifiedRanges {
    /// Creates an audit of `had`, the ranges that are cached when the caller arrives.
    pub(super) fn new(context: Context, task: TaskId, had: &[Range<u64>]) -> Self {
        let touches = context.store.touches(task);
        Self {
            context,
            task,
            had: had.to_vec(),
            unseen: had.iter().cloned().collect(),
            touches,
            running: None,
            closed: false,
        }
    }

    /// Resets the audit after a restart. Unverified ranges stay withheld, because the file may be the same.
    pub(super) fn restart(&mut self) {
        self.had.clear();
        self.unseen = self.unseen().into();
        self.running = None;
        self.closed = false;
    }

    /// The ranges that must still be withheld, in ascending order.
    pub(super) fn unseen(&self) -> Vec<Range<u64>> {
        let running = self.running.iter().filter(|running| !running.is_closing);
        let running = running.map(|running| running.slice.clone());
        running.chain(self.unseen.iter().cloned()).collect()
    }

    /// The ranges that are currently cached.
    pub(super) fn still_there(&self) -> Vec<Range<u64>> {
        let held = self.context.store.held(self.task);
        held.map_or_else(Vec::new, |held| held.byte_runs())
    }

    /// Returns whether the fully downloaded range `wanted` has passed the final check, and starts that check if
    /// necessary. It is cheap unless the file was modified externally.
    pub(super) fn close(&mut self, wanted: &Range<u64>, is_small_file: bool) -> bool {
        if self.running.is_none() && !self.closed {
            // For a small file, a blocking thread would cost more than the check.
            self.closed = is_small_file && self.context.store.needs_no_audit(self.task, wanted);
            if !self.closed {
                self.begin(wanted.clone(), true);
            }
        }
        self.closed
    }

    fn begin(&mut self, slice: Range<u64>, is_closing: bool) {
        let (context, task, range) = (self.context.clone(), self.task, slice.clone());
        // The cached ranges were verified slice by slice, the first possibly hours ago.
        let mut had = self.had.iter();
        let is_compared =
            is_closing && had.any(|had| had.start <= range.start && range.end <= had.end);
        let touches = is_compared.then_some(self.touches);
        let work = tokio::spawn(async move {
            let damaged = context.store.audit_since(task, range, touches).await?;
            for block in &damaged {
                let block = *block;
                context.report(CallerReport::Damaged { task, block }).await;
            }
            Ok(damaged)
        });
        self.running = Some(RunningCheck {
            slice,
            is_closing,
            work,
        });
    }

    /// Verifies the next slice once `caller` has consumed its pending events. Never returns if nothing is left.
    ///
    /// # Cancel safety
    ///
    /// Verification continues in the background, and the next call picks up the result.
    pub(super) async fn next(
        &mut self,
        caller: &DownloadSender,
    ) -> Result<VerificationResult, GetError> {
        if self.running.is_none() {
            caller.caught_up().await;
            let Some(mut range) = self.unseen.pop_front() else {
                return std::future::pending().await;
            };
            let end = range.end.min(range.start + SLICE_BYTES);
            let slice = range.start..end;
            range.start = end;
            if !range.is_empty() {
                self.unseen.push_front(range);
            }
            self.begin(slice, false);
        }
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let (outcome, were_seen) = ((&mut running.work).await, running.is_closing);
        self.running = None;
        let damaged = match outcome {
            Ok(Ok(damaged)) => damaged,
            // The task was removed. The caller learns this from the task's state.
            Ok(Err(ReadError::Absent)) => Vec::new(),
            Ok(Err(error)) => {
                let what = error.to_string();
                return Err(GetError::Internal { what });
            }
            Err(error) => {
                let what = error.to_string();
                return Err(GetError::Internal { what });
            }
        };
        self.closed = were_seen && damaged.is_empty();
        Ok(VerificationResult { damaged, were_seen })
    }
}
