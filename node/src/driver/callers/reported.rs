//! What a caller has been told so far.

use std::ops::Range;

use dfnode_api::get::Started;
use dfnode_gossip::Now;
use dfnode_store::Progress;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::driver::tasks::TaskState;

/// The state that was last reported to the caller.
pub(super) struct LastReported {
    pub(super) began: Now,
    pub(super) attempt: u64,
    pub(super) completions: u64,
    pub(super) failures: u64,
    pub(super) from_peers: u64,
    pub(super) from_source: u64,
    pub(super) started: Option<Started>,
    /// The write progress of the file that the caller was given.
    pub(super) written: Option<watch::Receiver<Progress>>,
    pub(super) runs: Vec<Range<u64>>,
    pub(super) done_bytes: u64,
    /// The ranges that were cached when the caller arrived.
    pub(super) had: Vec<Range<u64>>,
    pub(super) epoch: Option<u32>,
    pub(super) next_progress: Option<Instant>,
}

impl LastReported {
    /// Creates the baseline for a new caller, so that earlier events are not reported to it.
    pub(super) fn at(now: Now, state: &TaskState, had: Vec<Range<u64>>) -> Self {
        Self {
            began: now,
            attempt: state.attempt,
            completions: state.completions,
            failures: state.failures,
            from_peers: state.from_peers,
            from_source: state.from_source,
            started: None,
            written: None,
            runs: Vec::new(),
            done_bytes: 0,
            had,
            epoch: None,
            next_progress: None,
        }
    }

    /// Forgets the reported progress.
    pub(super) fn void(&mut self) {
        self.started = None;
        self.runs.clear();
        self.done_bytes = 0;
        self.epoch = None;
        self.next_progress = None;
    }
}
