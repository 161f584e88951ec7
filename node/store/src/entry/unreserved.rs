//! The state of a task that has no reservation, because it expects a draft.

use dfnode_tracker::{BlockDigest, BlockIndex};
use tokio::sync::oneshot;

use super::{Entry, OutsideMode, Unreserved};

impl Entry {
    /// Keeps blocks in memory until [`Self::end_draft_wait`] or a reservation. The receiver ends with the caller's answer.
    pub(crate) fn await_draft(&self) -> oneshot::Receiver<()> {
        let (answer, answered) = oneshot::channel();
        self.set_part(true);
        self.lock().unreserved = Some(Unreserved::Waiting {
            answer: Some(answer),
            is_claimed: false,
        });
        answered
    }

    pub(crate) fn is_unreserved(&self) -> bool {
        self.lock().unreserved.is_some()
    }

    pub(crate) fn awaits_draft(&self) -> bool {
        matches!(self.lock().unreserved, Some(Unreserved::Waiting { .. }))
    }

    /// Returns `true` to the first caller that could offer its draft.
    pub(crate) fn claim_draft(&self) -> bool {
        match &mut self.lock().unreserved {
            Some(Unreserved::Waiting { is_claimed, .. }) => !std::mem::replace(is_claimed, true),
            Some(Unreserved::Writing) | None => false,
        }
    }

    /// Notes that the caller has offered its draft, or will offer none.
    pub(crate) fn note_draft_answer(&self) {
        if let Some(Unreserved::Waiting { answer, .. }) = &mut self.lock().unreserved {
            drop(answer.take());
        }
    }

    /// Returns the blocks that have waited. A draft takes only blocks with a digest, so this hashes them. Blocking.
    pub(crate) fn end_draft_wait(&self) -> Vec<BlockIndex> {
        if self.custody() == Some(OutsideMode::Placing) {
            let pending = self.lock().pending.clone();
            let blocks = pending.into_iter();
            let digests = blocks.map(|(block, bytes)| (block, BlockDigest::of(&bytes)));
            self.learn_outside(digests.collect());
        }
        let mut state = self.lock();
        if let Some(unreserved) = &mut state.unreserved {
            *unreserved = Unreserved::Writing;
        }
        state.pending.keys().copied().collect()
    }
}
