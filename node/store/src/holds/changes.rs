//! Makes, lists and ends holds.

use std::io;
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use tracing::debug;

use super::{Hold, HoldError, file};
use crate::Store;
use crate::catalog::Catalog;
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

    /// Whether a pin, share or volume needs this task, and has yet to save its hold.
    pub fn is_promised(&self, task: TaskId) -> bool {
        self.inner().catalog().is_promised(task)
    }

    /// Whether a request to remove this task must be refused, because it is held or promised.
    pub fn is_kept(&self, task: TaskId) -> bool {
        let catalog = self.inner().catalog();
        catalog.is_held(task) || catalog.is_promised(task)
    }

    /// Makes or replaces a hold, and returns when it is on the disk. Until then, the caller needs an unsaved one.
    ///
    /// # Errors
    /// If it cannot be written.
    #[dfnode_base::compiled_once]
    pub async fn put_hold(&self, hold: Hold) -> Result<(), HoldError> {
        self.blocking(move |inner| Ok(inner.put_hold(hold)?)).await
    }

    /// Ends a hold, if it exists. Its content stays as ordinary cached files. This works on a full disk.
    ///
    /// # Errors
    /// If its file cannot be deleted.
    #[dfnode_base::compiled_once]
    pub async fn end_hold(&self, id: &str) -> Result<(), HoldError> {
        let id = id.to_owned();
        self.blocking(move |inner| Ok(inner.end_hold(&id)?)).await
    }

    /// Makes a hold keep only `tasks`, until it is put again or the store closes. Its file stays as it is, so this works
    /// on a full disk.
    ///
    /// # Errors
    /// If the store is closing.
    #[dfnode_base::compiled_once]
    pub async fn narrow_hold(&self, id: String, tasks: Arc<[TaskId]>) -> Result<(), HoldError> {
        let narrow = move |inner: &Inner| {
            let _changing = inner.holds.changing();
            let old = inner.holds.saved().get(&id).cloned();
            if let Some(mut hold) = old {
                hold.tasks = inner.holds.list_of(tasks);
                inner.enter_hold(hold);
            }
            Ok(())
        };
        self.blocking(narrow).await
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
        let _changing = self.holds.changing();
        hold.tasks = self.holds.list_of(hold.tasks);
        let (old, count) = {
            let saved = self.holds.saved();
            (saved.get(&hold.id).cloned(), saved.len())
        };
        if old.as_ref() == Some(&hold) {
            return Ok(());
        }
        if old.is_none() && count >= MAX_HOLDS {
            return Err(io::Error::other("it keeps too many pins and shares"));
        }
        file::write(&self.folder, &hold)?;
        self.enter_hold(hold);
        Ok(())
    }

    /// Adds the second id of each pair to the holds of the first. If the disk fails, that lasts only for this process.
    pub(crate) fn extend_holds(&self, pairs: &[(TaskId, TaskId)]) {
        let holds: Vec<Hold> = self.holds.saved().values().cloned().collect();
        for mut hold in holds {
            let mut tasks = hold.tasks.to_vec();
            for (task, further) in pairs {
                if hold.tasks.binary_search(task).is_ok() {
                    tasks.push(*further);
                }
            }
            hold.tasks = self.holds.list_of(tasks.into());
            if self.put_hold(hold.clone()).is_err() {
                self.enter_hold(hold);
            }
        }
    }

    /// Makes a hold count, in place of any with its id.
    pub(super) fn enter_hold(&self, hold: Hold) {
        self.for_each(&hold.tasks, Catalog::add_hold);
        let old = self.holds.saved().insert(hold.id.clone(), hold);
        self.release(old);
    }

    fn end_hold(&self, id: &str) -> io::Result<()> {
        let _changing = self.holds.changing();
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
