//! Makes held content fit to be acknowledged: out of users' reach, verified, synced, and listed in two indexes.
//!
//! Before a holder acknowledges anything, it calls `secure`. That copies callers' outputs into the cache, and
//! references too if the holder asks for it. It then verifies the cached blocks, syncs the files, commits the index,
//! and copies the tasks' rows to the spare index. For a reference it syncs the user's file and the record of its path.
//! On a full disk it fails after one attempt.

use std::fs::File;
use std::io;
use std::sync::Arc;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use rustix::io::Errno;
use tracing::warn;

use super::{AllowedContentLocation, HoldError};
use crate::blocks::files::is_unusable;
use crate::entry::{Entry, OutsideMode};
use crate::in_memory_files::SpillPolicy;
use crate::index::Changes;
use crate::inner::Inner;
use crate::outside::saved_path;
use crate::{Store, StoredTask};

/// So many tasks are open at a time, and share one commit. The allocator keeps a commit's memory for each thread.
const TASKS_PER_COMMIT: usize = 400;
/// The files of a longer list are not looked for again once they are secured, because holders ask twice a minute.
const MAX_LOOKED_FOR: usize = 1000;

#[doc(hidden)]
impl Store {
    /// Whether all of a task lies where `how` allows. It may not be synced yet.
    pub fn has_whole(&self, task: TaskId, how: AllowedContentLocation) -> bool {
        let catalog = self.inner().catalog();
        catalog.is_secured(task) || catalog.peek(task, |entry| is_whole(entry, how)) == Some(true)
    }

    /// Returns when these held tasks would survive a power cut, a damaged index, and changes to callers' outputs. It
    /// costs little for tasks that are secured already.
    ///
    /// # Errors
    /// See [`HoldError`]. A task that is missing or finds no room does not keep the others from being secured.
    #[dfnode_base::compiled_once]
    pub async fn secure(
        &self,
        tasks: &[TaskId],
        how: AllowedContentLocation,
    ) -> Result<(), HoldError> {
        let (mut tasks, mut outcome) = (tasks.to_vec(), Ok(()));
        if tasks.len() <= MAX_LOOKED_FOR {
            let look = move |inner: &Inner| {
                let looks = tasks.iter().map(|task| inner.drop_if_cut(*task));
                let looked = looks.fold(Ok(()), Result::and);
                Ok((tasks, looked.map_err(HoldError::from)))
            };
            (tasks, outcome) = self.blocking(look).await?;
        }
        tasks.retain(|task| !self.inner().catalog().is_secured(*task));
        if tasks.len() > TASKS_PER_COMMIT {
            // In any other order, each commit would read and write pages all over both indexes.
            tasks.sort_unstable();
        }
        for some in tasks.chunks(TASKS_PER_COMMIT) {
            let mut entries = Vec::new();
            for &task in some {
                match self.whole_entry(task, how).await {
                    Ok(entry) => entries.push(entry),
                    Err(error) => outcome = Err(error),
                }
            }
            if entries.is_empty() {
                continue;
            }
            let synced = self.blocking(move |inner| inner.sync_new(entries)).await?;
            if !synced.is_empty() {
                self.try_flush().await?;
                if let Some(damaged) = synced.iter().find(|entry| !is_whole(entry, how)) {
                    outcome = Err(HoldError::Missing(damaged.task));
                }
                let list = move |inner: &Inner| Ok(inner.list_in_spare(&synced)?);
                self.blocking(list).await?;
            }
            self.inner().catalog().compact();
        }
        outcome
    }

    /// Verifies the blocks of a whole copy that may have changed on disk, even if it is secured. Returns whether all are
    /// right. Damaged ones are dropped and reported as lost.
    #[dfnode_base::compiled_once]
    pub async fn verify_copy(&self, task: TaskId) -> bool {
        let verify = move |inner: &Inner| {
            let entry = inner.entry(task).ok_or(HoldError::Missing(task))?;
            let verified = inner.drop_damaged(&entry);
            entry.close_idle();
            Ok(verified.is_ok() && is_whole(&entry, AllowedContentLocation::OwnCopy))
        };
        self.blocking(verify).await.unwrap_or(false)
    }

    /// Does the same for those of `tasks` that an earlier hold has secured, which [`Self::secure`] would trust.
    #[dfnode_base::compiled_once]
    pub async fn verify_copies(&self, tasks: &[TaskId]) {
        for some in tasks.chunks(TASKS_PER_COMMIT) {
            let some = some.to_vec();
            let verify = move |inner: &Inner| {
                let is_trusted = |it: &Arc<Entry>| inner.is_in_spare(it);
                for entry in some
                    .iter()
                    .filter_map(|it| inner.entry(*it))
                    .filter(is_trusted)
                {
                    if inner.drop_damaged(&entry).is_err()
                        || !is_whole(&entry, AllowedContentLocation::OwnCopy)
                    {
                        inner.catalog().set_secured(entry.task, false);
                    }
                    entry.close_idle();
                }
                Ok(())
            };
            // This fails only while the store closes.
            let _ = self.blocking(verify).await;
            self.inner().catalog().compact();
        }
    }

    async fn whole_entry(
        &self,
        task: TaskId,
        how: AllowedContentLocation,
    ) -> Result<Arc<Entry>, HoldError> {
        let entry = self.inner().entry(task).filter(|it| it.is_complete());
        let entry = entry.ok_or(HoldError::Missing(task))?;
        if entry.is_loose() {
            let (store, _in_use) = (self.clone(), self.pin(task));
            let settled = spawn_blocking(move || store.settle(task, SpillPolicy::Any)).await;
            if !settled.unwrap_or(false) {
                return Err(HoldError::NoRoom);
            }
        }
        if self.inner().catalog().is_unreadable(task) {
            let entry = Arc::clone(&entry);
            let audit = move |inner: &Inner| {
                let audited = inner.drop_damaged(&entry);
                entry.close_idle();
                inner.catalog().set_unreadable(task, audited.is_err());
                audited.map_err(HoldError::from)
            };
            self.blocking(audit).await?;
        }
        if !entry.held().is_whole() {
            // Its last blocks may wait for a writer.
            self.try_flush().await?;
        }
        let must_copy =
            |it: OutsideMode| how == AllowedContentLocation::OwnCopy || !it.is_reference();
        if entry.custody().is_some_and(must_copy) && !self.copy_outside(task).await {
            return Err(HoldError::NoRoom);
        }
        let entry = is_whole(&entry, how).then_some(entry);
        entry.ok_or(HoldError::Missing(task))
    }

    /// Makes a task's version private, and returns the task as a restart would find it. Must be called within a tokio
    /// runtime.
    pub fn make_private(&self, task: TaskId) -> Option<StoredTask> {
        let inner = Arc::clone(self.inner());
        let entry = inner.entry(task)?;
        entry.set_public(false);
        inner.catalog().set_secured(task, false);
        inner.committer.touch(&entry, 0);
        inner.committer.ask();
        let stored = StoredTask {
            task,
            meta: entry.meta(),
            about: entry.about(),
            have: entry.held().written,
            batches: inner.batches(&entry).unwrap_or_default(),
            complete: entry.is_complete(),
            used_at_ms: entry.used_at_ms(),
        };
        drop(spawn_blocking(move || {
            // After a failure, the holder's next call of `secure` corrects the row.
            let synced = inner.sync_new(vec![entry]).ok()?;
            inner.list_in_spare(&synced).ok()
        }));
        Some(stored)
    }
}

pub(super) fn is_whole(entry: &Entry, how: AllowedContentLocation) -> bool {
    let may_refer = how == AllowedContentLocation::MayRefer
        && entry.custody().is_some_and(OutsideMode::is_reference);
    let progress = if may_refer {
        entry.held()
    } else {
        entry.progress.borrow().clone()
    };
    entry.is_complete() && progress.is_whole() && !progress.gone
}

impl Inner {
    /// Verifies and syncs the tasks that the spare index does not list as they are, and returns them. Blocking.
    fn sync_new(&self, entries: Vec<Arc<Entry>>) -> Result<Vec<Arc<Entry>>, HoldError> {
        let mut new = Vec::new();
        for entry in entries {
            saved_path::sync(&entry)?;
            if self.is_in_spare(&entry) {
                self.note_secured(&entry);
            } else {
                new.push(entry);
            }
        }
        let folder = File::open(&self.folder)?;
        if new.len() == TASKS_PER_COMMIT {
            // This only saves time: the sync of each file then finds nothing to write, and reports any error.
            let _ = rustix::fs::syncfs(&folder);
        }
        for entry in &new {
            let synced = self.verify_and_sync(entry);
            entry.close_idle();
            if !entry.progress.borrow().gone {
                synced?;
            }
        }
        if !new.is_empty() {
            folder.sync_all()?;
        }
        Ok(new)
    }

    /// Drops the blocks of a secured task whose file is deleted, shortened or unusable. Fails if its disk does. Blocking.
    fn drop_if_cut(&self, task: TaskId) -> io::Result<()> {
        let catalog = self.catalog();
        let known = catalog.peek(task, |entry| (entry.path.clone(), entry.whole_bytes()));
        let known = known.filter(|_| catalog.is_secured(task));
        drop(catalog);
        let Some((path, length)) = known else {
            return Ok(());
        };
        // A file system that has failed may still answer `stat` from memory.
        let opened = File::open(&path);
        let errno = opened.as_ref().err().and_then(Errno::from_io_error);
        // A lack of descriptors says nothing about the file.
        let found = if matches!(errno, Some(Errno::MFILE | Errno::NFILE)) {
            path.metadata()
        } else {
            opened.and_then(|file| file.metadata())
        };
        match found {
            Ok(found) if found.is_file() && found.len() >= length => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound && !is_unusable(&error) => {
                return Err(error);
            }
            Ok(_) | Err(_) => {}
        }
        let entry = self.entry(task).filter(|it| it.path == path);
        entry.map_or(Ok(()), |entry| {
            self.catalog().set_secured(task, false);
            entry.close_file();
            self.drop_damaged(&entry)
        })
    }

    pub(super) fn drop_damaged(&self, entry: &Arc<Entry>) -> io::Result<()> {
        let damaged = self.audit(entry, &(0..u64::MAX), None);
        let damaged = damaged.map_err(io::Error::other)?;
        if !damaged.is_empty() {
            warn!(task = %entry.task.short(), blocks = damaged.len(), "a pinned or shared file was damaged on disk; it must be copied again");
        }
        for block in damaged {
            self.outside.report_lost(entry, block);
        }
        Ok(())
    }

    fn verify_and_sync(&self, entry: &Arc<Entry>) -> io::Result<()> {
        self.drop_damaged(entry)?;
        let file = entry.file()?;
        entry.take_over_sync();
        let synced = file.sync_data();
        if synced.is_err() {
            // Another sync would succeed without writing anything.
            entry.distrust();
        }
        synced
    }

    fn is_in_spare(&self, entry: &Entry) -> bool {
        let (row, progress) = (entry.spare_row(Vec::new()), entry.held());
        // A later epoch has replaced a block.
        progress.epoch == 0
            && self.spare_index.get(entry.task).is_some_and(|found| {
                (found.record.generation, found.record.meta, found.have.len())
                    == (row.record.generation, row.record.meta, row.have.len())
            })
    }

    /// Copies the rows of the whole and held tasks among `entries` to the spare index. Blocking.
    fn list_in_spare(&self, entries: &[Arc<Entry>]) -> io::Result<()> {
        let _no_hold_ends = self.holds.changing();
        let (mut changes, mut listed) = (Changes::default(), Vec::new());
        for entry in entries {
            if is_whole(entry, AllowedContentLocation::MayRefer)
                && self.catalog().is_held(entry.task)
            {
                changes.removed.push(entry.task);
                changes.tasks.push(entry.spare_row(self.batches(entry)?));
                listed.push(entry);
            }
        }
        if !listed.is_empty() {
            let is_new = !self.spare_index.exists();
            self.spare_index.apply_or_discard(&changes)?;
            if is_new {
                File::open(&self.folder)?.sync_all()?;
            }
        }
        for entry in listed {
            self.note_secured(entry);
        }
        Ok(())
    }

    fn note_secured(&self, entry: &Entry) {
        let mut catalog = self.catalog();
        let is_current = catalog.peek(entry.task, |it| it.generation) == Some(entry.generation);
        if is_current && is_whole(entry, AllowedContentLocation::OwnCopy) {
            catalog.set_secured(entry.task, true);
        }
    }
}
