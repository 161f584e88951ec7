//! Makes, lists and ends holds.

use std::io;
use std::sync::Arc;

use dfnode_tracker::TaskId;
use tokio::task::spawn_blocking;
use tracing::debug;

use super::{Hold, HoldError, file};
use crate::Store;
use crate::catalog::{Against, Catalog};
use crate::index::Changes;
use crate::inner::Inner;

/// The limit on holds. Each is a file.
const MAX_HOLDS: usize = 65_536;
/// The catalog is locked for this many tasks at a time.
const TASKS_PER_LOCK: usize = 256;

#[doc(hidden)]
impl Store {
    /// All holds, in the order of their ids.
    pub fn holds(&self) -> Vec<Hold> {
        self.inner().holds.saved().values().cloned().collect()
    }

    /// Whether a hold keeps this task.
    pub fn is_held(&self, task: TaskId) -> bool {
        self.inner().catalog().is_held(task)
    }

    /// Whether a pin, share or volume needs this task, and has yet to take its own hold.
    pub fn is_promised(&self, task: TaskId) -> bool {
        self.inner().catalog().is_promised(task)
    }

    /// Whether a request to remove this task must be refused, because it is held or promised.
    pub fn is_kept(&self, task: TaskId) -> bool {
        let catalog = self.inner().catalog();
        catalog.is_held(task) || catalog.is_promised(task)
    }

    /// The id of the previous version of `task`, if that is held, whole and secured, and its successor is not whole yet.
    pub fn secured_previous(&self, task: TaskId) -> Option<TaskId> {
        let previous = self.inner().catalog().secured_previous(task)?;
        (self.has_all(previous) && !self.has_all(task)).then_some(previous)
    }

    /// Makes or replaces a hold, and returns when it is on the disk.
    ///
    /// # Errors
    /// If it cannot be written. This process still does not evict its tasks, until the id is put again or ended.
    pub async fn put_hold(&self, hold: Hold) -> Result<(), HoldError> {
        self.blocking(move |inner| Ok(inner.put_hold(hold)?)).await
    }

    /// Ends a hold, if it exists. Its content stays as ordinary cached files. This works on a full disk.
    ///
    /// # Errors
    /// If its file cannot be deleted.
    pub async fn end_hold(&self, id: &str) -> Result<(), HoldError> {
        let id = id.to_owned();
        self.blocking(move |inner| Ok(inner.end_hold(&id)?)).await
    }

    /// Makes the holds of `task`, if it has any, cover the id under which its previous version is set aside.
    pub fn hold_previous(&self, task: TaskId, previous: TaskId) {
        self.inner().catalog().hold_previous(task, previous);
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, HoldError> + Send + 'static,
    ) -> Result<T, HoldError> {
        let inner = Arc::clone(self.inner());
        let done = spawn_blocking(move || work(&inner)).await;
        done.map_err(io::Error::other)?
    }
}

impl Inner {
    fn put_hold(&self, mut hold: Hold) -> io::Result<()> {
        let mut unsaved = self.holds.unsaved();
        hold.tasks = self.holds.list_of(&hold.tasks);
        let (old, count) = {
            let saved = self.holds.saved();
            (saved.get(&hold.id).cloned(), saved.len())
        };
        if old.as_ref() == Some(&hold) && !unsaved.contains_key(&hold.id) {
            return Ok(());
        }
        if old.is_none() && count >= MAX_HOLDS {
            return Err(io::Error::other("it keeps too many pins and shares"));
        }
        self.for_each(&hold.tasks, |catalog, task| {
            catalog.shield(task, Against::Eviction);
        });
        let earlier = unsaved.insert(hold.id.clone(), Arc::clone(&hold.tasks));
        self.for_each(&earlier.unwrap_or_default(), |catalog, task| {
            catalog.unshield(task, Against::Eviction);
        });
        file::write(&self.folder, &hold)?;
        let shielded = unsaved.remove(&hold.id).unwrap_or_default();
        self.enter_hold(hold);
        self.for_each(&shielded, |catalog, task| {
            catalog.unshield(task, Against::Eviction);
        });
        Ok(())
    }

    /// Makes a hold count, in place of any with its id.
    pub(super) fn enter_hold(&self, hold: Hold) {
        self.for_each(&hold.tasks, Catalog::add_hold);
        let old = self.holds.saved().insert(hold.id.clone(), hold);
        self.release(old);
    }

    fn end_hold(&self, id: &str) -> io::Result<()> {
        let mut unsaved = self.holds.unsaved();
        self.for_each(&unsaved.remove(id).unwrap_or_default(), |catalog, task| {
            catalog.unshield(task, Against::Eviction);
        });
        file::remove(&self.folder, id)?;
        let old = self.holds.saved().remove(id);
        self.release(old);
        Ok(())
    }

    fn release(&self, hold: Option<Hold>) {
        let Some(hold) = hold else { return };
        let mut changes = Changes::default();
        self.for_each(&hold.tasks, |catalog, task| {
            catalog.remove_hold(task);
            if !catalog.is_held(task) {
                changes.removed.push(task);
            }
        });
        if !changes.removed.is_empty()
            && self.spare_index.exists()
            && let Err(error) = self.spare_index.apply(&changes)
        {
            // The next start puts these tasks into the unclaimed hold, and their rows are removed when that hold ends.
            debug!(%error, "cannot remove released files from the spare index");
        }
    }

    fn for_each(&self, tasks: &[TaskId], mut change: impl FnMut(&mut Catalog, TaskId)) {
        for some in tasks.chunks(TASKS_PER_LOCK) {
            let mut catalog = self.catalog();
            for task in some {
                change(&mut catalog, *task);
            }
        }
    }
}
