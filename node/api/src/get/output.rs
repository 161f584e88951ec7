//! The node's side of an output that is written once.
//!
//! 1. The first `Started` invites the caller, which offers its draft and stops copying.
//! 2. The store writes blocks into the draft.
//! 3. Before `Done`, the caller learns which ranges those were, and copies the others from the cache file.
//! 4. The caller names the draft and sends it again, opened for reading.
//!
//! A restart voids all of this, and the caller copies everything.

use std::ops::Range;

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_store::outside::{CopyReason, DraftPermit, PendingDraft, UntrustedFd};
use parking_lot::Mutex;

use super::download::merge_runs;

const OUTPUTS: Metric = Metric::new(
    "large_outputs",
    "Large downloads over the control socket, by whether the output was written once or why not",
);

/// What a download's session and its caller's connection share about the output.
#[derive(Debug, Default)]
pub struct SharedOutputState(Mutex<OutputState>);

#[derive(Debug, Default)]
struct OutputState {
    /// Whether the download has started. Only the first start invites the caller to offer a draft.
    has_started: bool,
    invitation: Option<DraftPermit>,
    placement: Option<PendingDraft>,
    /// The final ranges in the draft.
    placed: Option<Vec<Range<u64>>>,
    /// Whether the caller has yet to learn them.
    is_answer_due: bool,
    /// Whether the caller could offer a draft. Only such downloads are counted.
    is_asked: bool,
    outcome: Option<(Metrics, Result<(), CopyReason>)>,
}

impl OutputState {
    fn note(&mut self, new: Result<(), CopyReason>) {
        if let Some((_, outcome)) = &mut self.outcome {
            *outcome = new;
        }
    }

    /// The ranges in the draft.
    fn placed(&mut self) -> Vec<Range<u64>> {
        if let (None, Some(placement)) = (&self.placed, &self.placement) {
            let (runs, is_final) = placement.placed();
            if !is_final {
                return runs;
            }
            if let Some(unused) = self.placement.take_if(|_| runs.is_empty()) {
                unused.withdraw();
            }
            (self.placed, self.is_answer_due) = (Some(runs), true);
        }
        self.placed.clone().unwrap_or_default()
    }
}

impl Drop for OutputState {
    fn drop(&mut self) {
        if let Some((metrics, outcome)) = self.outcome.as_ref().filter(|_| self.is_asked) {
            let label = outcome.map_or_else(CopyReason::label, |()| "written-once");
            metrics.add(OUTPUTS, &[("outcome", label)], 1);
        }
    }
}

impl SharedOutputState {
    /// Sets whether the caller may offer a draft. It has an effect only before the first `Started`.
    pub fn invite(&self, invitation: Option<Result<DraftPermit, CopyReason>>, metrics: &Metrics) {
        let mut state = self.0.lock();
        if let Some(invitation) = invitation.filter(|_| !state.has_started) {
            let why = invitation.as_ref().err().copied();
            state.outcome = Some((metrics.clone(), Err(why.unwrap_or(CopyReason::NotOffered))));
            state.invitation = invitation.ok();
        }
    }

    /// Notes a `Started` or `Restarted`. After any but the first, the caller has another draft.
    pub(super) fn start(&self) {
        let mut state = self.0.lock();
        if std::mem::replace(&mut state.has_started, true) {
            (state.invitation, state.placement, state.placed) = (None, None, None);
            state.is_answer_due = false;
        }
    }

    /// Whether to ask the caller for its draft.
    pub fn ask(&self) -> bool {
        let mut state = self.0.lock();
        state.is_asked = true;
        state.invitation.is_some()
    }

    /// Handles the caller's offer. `draft` is `None` if its descriptor was not received.
    pub fn offer(&self, draft: Option<UntrustedFd>) {
        let mut state = self.0.lock();
        if let Some(invitation) = state.invitation.take() {
            let draft = draft.ok_or(CopyReason::TooMany);
            let placement = draft.and_then(|draft| invitation.accept(draft));
            let why = placement.as_ref().err().copied();
            state.note(Err(why.unwrap_or(CopyReason::Unfinished)));
            state.placement = placement.ok();
        }
        state.is_answer_due |= state.placement.is_none();
    }

    /// Notes that the caller has handled `Started`. It offers its draft before that, or never.
    pub fn withdraw_invitation(&self) {
        self.0.lock().invitation = None;
    }

    /// Whether the download has started, after which the caller is not invited again.
    pub fn has_started(&self) -> bool {
        self.0.lock().has_started
    }

    /// Whether the caller has yet to offer its draft, or to decline.
    pub fn is_invited(&self) -> bool {
        self.0.lock().invitation.is_some()
    }

    /// Whether the caller has blocks in its draft, or will get some.
    pub fn is_in_use(&self) -> bool {
        self.0.lock().placement.is_some()
    }

    /// Adds the ranges in the draft to those of the cache file.
    pub fn add_placed(&self, mut runs: Vec<Range<u64>>) -> Vec<Range<u64>> {
        runs.extend(self.0.lock().placed());
        merge_runs(runs)
    }

    /// Ends all writing to the draft.
    pub fn seal(&self) {
        let mut state = self.0.lock();
        state.invitation = None;
        if let Some(placement) = &state.placement {
            placement.seal();
        }
        state.placed();
    }

    /// Returns the final ranges in the draft, once. The caller must get them before any later event.
    pub fn take_answer(&self) -> Option<Vec<Range<u64>>> {
        let mut state = self.0.lock();
        std::mem::take(&mut state.is_answer_due).then(|| state.placed.clone().unwrap_or_default())
    }

    /// Whether the caller will send its finished output.
    pub fn awaits_output(&self) -> bool {
        let state = self.0.lock();
        state.placed.as_ref().is_some_and(|runs| !runs.is_empty())
    }

    /// Handles the finished output. Returns once the node has no descriptor for writing it.
    pub async fn keep(&self, output: Option<UntrustedFd>) {
        let placement = self.0.lock().placement.take();
        if let Some((placement, output)) = placement.zip(output)
            && let Ok(outcome) = spawn_blocking(move || placement.keep(output)).await
        {
            self.0.lock().note(outcome);
        }
    }
}
