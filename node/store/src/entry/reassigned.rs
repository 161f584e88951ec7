//! The entry of a complete version that moves to another task id.

use std::path::PathBuf;
use std::sync::Arc;

use dfnode_tracker::{SignedBatch, TaskId};

use super::{Entry, FileStage, ReservationState, TotalUnwrittenBytes, count};
use crate::blocks::files::unlink;

impl Entry {
    /// The batches that the index does not have yet.
    pub(crate) fn uncommitted_batches(&self) -> Vec<SignedBatch> {
        self.lock().batches.clone()
    }

    /// Takes charge of the name under which the index still lists the file.
    pub(crate) fn set_former_path(&self, path: PathBuf) {
        self.lock().former_path = Some(path);
    }

    pub(crate) fn has_former_path(&self) -> bool {
        self.lock().former_path.is_some()
    }

    /// Removes the file's former name, if it has one. Blocks briefly.
    pub(crate) fn unlink_former_path(&self) {
        let former = self.lock().former_path.take();
        if let Some(path) = former {
            unlink(&path);
        }
    }

    /// An entry for the same file under another id and path. Its blocks are verified again before they are served.
    pub(crate) fn moved(
        &self,
        task: TaskId,
        place: (u64, PathBuf),
        unwritten: Arc<TotalUnwrittenBytes>,
        batches: Vec<SignedBatch>,
    ) -> Self {
        let entry = Self::new(task, &self.meta(), self.about(), place, unwritten);
        entry.opened.send_replace(ReservationState::Ready);
        {
            let (old, mut new) = (self.lock(), entry.lock());
            let written = self.progress.borrow().written.clone();
            entry.progress.change(|progress| {
                progress.written = written;
                true
            });
            (new.complete, new.stage, new.fresh) = (true, FileStage::Ready, None);
            new.file = old.file.clone().filter(|_| old.unsynced);
            new.unsynced = old.unsynced;
            new.digests = batches.iter().map(|batch| count(&batch.digests)).sum();
            new.batches = batches;
            new.outside.clone_from(&old.outside);
            if let Some(outside) = &mut new.outside {
                outside.abandon();
            }
        }
        entry
    }
}
