//! What a caller has been told so far.

use std::ops::Range;

use dfnode_api::get::{Fetch, Started};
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
    pub(super) saved: u64,
    pub(super) from_source: u64,
    pub(super) from_parent: u64,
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
            saved: state.saved,
            from_source: state.from_source,
            from_parent: state.from_parent,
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

    /// How many of the caller's bytes `from_peers` did not cross the link. A range gets its share of the task's savings.
    pub(super) fn saved_of(&self, state: &TaskState, from_peers: u64) -> u64 {
        let all = state.from_peers.saturating_sub(self.from_peers);
        let saved = state.saved.saturating_sub(self.saved).min(all);
        let share = u128::from(saved) * u128::from(from_peers) / u128::from(all.max(1));
        u64::try_from(share).unwrap_or(0)
    }

    /// How many of the caller's bytes `from_source` a parent cluster has supplied. A range gets its share.
    pub(super) fn parent_bytes_of(&self, state: &TaskState, from_source: u64) -> u64 {
        let all = state.from_source.saturating_sub(self.from_source);
        let supplied = state.from_parent.saturating_sub(self.from_parent).min(all);
        let share =
            u128::from(supplied) * u128::from(from_source.min(all)) / u128::from(all.max(1));
        u64::try_from(share).unwrap_or(0)
    }

    /// Splits `fresh` bytes into those from peers and those from the source.
    pub(super) fn split(&self, request: &Fetch, state: &TaskState, fresh: u64) -> (u64, u64) {
        let source = state.from_source.saturating_sub(self.from_source);
        let peers = state.from_peers.saturating_sub(self.from_peers);
        // The task may have fetched the ranges of other callers too. This one gets its share of each origin.
        let all = u128::from(source) + u128::from(peers);
        if request.range.is_some() && all > u128::from(fresh) {
            let share = u128::from(fresh) * u128::from(source) / all;
            let source = u64::try_from(share).unwrap_or(fresh);
            return (fresh - source, source);
        }
        let (source, peers) = (source.min(fresh), peers.min(fresh));
        // A block is counted when verified but reported when written, so the sums may differ briefly, and it may
        // have been counted before the caller came.
        if (peers, state.from_peers) >= (source, state.from_source) {
            (fresh - source, source)
        } else {
            (peers, fresh - peers)
        }
    }
}
