//! Keeps a complete version under another task id, so that its successor can take its place.

use std::{fs, io};

use dfnode_tracker::{SignedBatch, TaskId};
use tracing::warn;

use super::entry::Entry;
use super::inner::Inner;
use super::{ReserveError, Store, StoredTask};

impl Store {
    /// Moves `task` to the id `to` if it is complete, and makes it the first to be evicted. Replaces what `to` held.
    ///
    /// A crash before the next commit loses the version.
    #[doc(hidden)]
    pub fn set_aside(&self, task: TaskId, to: TaskId) -> Option<StoredTask> {
        let inner = self.inner();
        let old = inner.entry(task).filter(|entry| entry.is_complete())?;
        let batches = inner.batches(&old).ok()?;
        let have = old.held().written;
        if old.meta().layout.blocks() != Some(have.len()) {
            return None;
        }
        inner.remove(to);
        let new = {
            let mut catalog = inner.catalog();
            let oldest = catalog.least_used().map(|first| first.used_at_ms);
            let is_secured = catalog.is_secured(task);
            let (_, charge) = catalog.take(task)?;
            let new = catalog.enter(|generation, unwritten| {
                let place = (generation, inner.path_of(to, generation));
                old.moved(to, place, unwritten, batches.clone())
            });
            let used_at_ms = oldest.unwrap_or_else(|| old.used_at_ms());
            catalog.set_used_at_ms(to, used_at_ms.saturating_sub(1));
            catalog.admit(to, charge);
            catalog.set_secured(to, is_secured);
            new
        };
        let renamed = fs::rename(&old.path, &new.path);
        inner.delete(&old, ReserveError::Gone);
        if let Err(error) = renamed {
            warn!(task = %task.short(), %error, "cannot keep the previous version of a file");
            inner.remove(to);
            return None;
        }
        inner.outside.add(&new);
        inner.committer.touch(&new, 0);
        if self.is_held(to) {
            inner.committer.ask();
        }
        Some(StoredTask {
            task: to,
            meta: new.meta(),
            about: new.about(),
            have,
            batches,
            complete: true,
            used_at_ms: new.used_at_ms(),
        })
    }
}

impl Inner {
    /// All signed batches of a task, some perhaps twice. Blocks briefly.
    pub(super) fn batches(&self, entry: &Entry) -> io::Result<Vec<SignedBatch>> {
        // A commit may move batches to the index meanwhile, so those in memory are taken first.
        let mut batches = entry.uncommitted_batches();
        batches.extend(self.index.batches(entry.task)?);
        Ok(batches)
    }
}
