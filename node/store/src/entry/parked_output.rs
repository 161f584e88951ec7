//! The state of an output that is parked, or that is an interrupted download's draft.

use std::fs::File;
use std::sync::Arc;

use super::outside::{FileFingerprint, OutsideFile};
use super::{Entry, OutsideMode};

impl Entry {
    pub(crate) fn is_parked(&self) -> bool {
        (self.lock().outside.as_ref()).is_some_and(|it| it.files.is_empty())
    }

    /// Closes `file` if it is the task's finished output. The blocks stay.
    pub(crate) fn park(&self, file: &Arc<File>) {
        let mut state = self.lock();
        if let Some(outside) = state
            .outside
            .as_mut()
            .filter(|it| it.custody == OutsideMode::Kept)
        {
            outside.files.retain(|it| !Arc::ptr_eq(&it.file, file));
        }
    }

    /// Keeps `file` open as the parked output.
    pub(super) fn unpark(&self, file: &OutsideFile) {
        let mut state = self.lock();
        if let Some(outside) = state.outside.as_mut().filter(|it| it.files.is_empty()) {
            outside.files.push(file.clone());
        }
    }

    /// Has the cache take the blocks of a finished output, like those of an abandoned draft.
    pub(crate) fn abandon_output(&self) {
        let mut state = self.lock();
        if let Some(outside) = (state.outside.as_mut()).filter(|it| it.custody == OutsideMode::Kept)
        {
            outside.custody = OutsideMode::Abandoned;
        }
    }

    /// Lets go of an output or an abandoned draft with its blocks. Returns whether the task has no outside file then.
    pub(crate) fn leave_output(&self) -> bool {
        let mut state = self.lock();
        let is_idle = |custody| matches!(custody, OutsideMode::Kept | OutsideMode::Abandoned);
        let left = state.outside.take_if(|it| is_idle(it.custody));
        state.complete &= left.is_none();
        let is_free = state.outside.is_none();
        // Closing a deleted file frees its space, which is too slow for the lock.
        drop(state);
        is_free
    }

    /// Notes how the outside file looked when all its blocks were verified, if it is a draft.
    pub(crate) fn set_resumable(&self, draft: Option<FileFingerprint>) {
        if let Some(outside) = &mut self.lock().outside {
            outside.resumable = draft;
        }
    }

    /// How a draft must look in which the download may go on.
    pub(crate) fn resumable(&self) -> Option<FileFingerprint> {
        self.lock().outside.as_ref()?.resumable
    }

    /// Directs further blocks into `draft`, whose verified ones count as placed. Returns `false` unless it still looks as
    /// it did when they were verified. Blocks briefly.
    pub(crate) fn resume_placing(&self, draft: File) -> bool {
        let look = draft.metadata().ok().map(|it| FileFingerprint::of(&it));
        let mut state = self.lock();
        let Some(outside) = &mut state.outside else {
            return false;
        };
        let is_same = look.is_some() && outside.resumable.take() == look;
        if is_same {
            outside.resume(draft);
        }
        is_same
    }

    /// Makes the task's readers look at its progress again.
    pub(crate) fn wake_readers(&self) {
        self.progress.change(|_| true);
    }
}
