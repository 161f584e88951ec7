//! Recovery at startup: reconciles the folder with the index.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use dfnode_base::ambient;
use dfnode_tracker::eviction::EvictionClass;
use dfnode_tracker::{BlockSet, TaskId};
use tokio::sync::mpsc;
use tracing::warn;

use super::legacy_hard_links::{self, lent_path};
use super::lock::{FolderLock, LOCK_FILE};
use super::newer_tasks::NewerTask;
use super::startup_tasks::{EncodedTaskStack, StoredTasks};
use crate::blocks::files::{for_task_files, unlink};
use crate::entry::Entry;
use crate::error::OpenError;
use crate::holds::recovery;
use crate::index::{Index, IndexedTask};
use crate::inner::Inner;
use crate::outside::saved_path;
use crate::{StoreConfig, StoreEvent};

/// The folder is private. Other users read the cache only through the node.
const FOLDER_MODE: u32 = 0o700;
/// Read and write bits for group and others. With an ACL, the group bits cover all named entries.
const FOR_OTHERS: u32 = 0o066;
/// A file that was used this recently may have been fresh when the earlier process ended, and not be on the disk yet.
const MAYBE_UNSYNCED_MS: u64 = 120_000;

/// Locks the folder and loads its valid tasks. Removes task files that the index does not list, unless they are held.
pub(crate) fn reopen(
    folder: &Path,
    config: StoreConfig,
    has_record: bool,
    events: mpsc::UnboundedSender<StoreEvent>,
) -> Result<(Inner, FolderLock, StoredTasks), OpenError> {
    let failed = |source: io::Error| OpenError::Folder {
        path: folder.to_owned(),
        source,
    };
    DirBuilder::new()
        .recursive(true)
        .mode(FOLDER_MODE)
        .create(folder)
        .map_err(failed)?;
    warn_if_open(folder).map_err(failed)?;
    let lock = FolderLock::take(folder)?;
    let (index, mut loaded) = Index::open(folder).map_err(|error| match error.no_room() {
        Some(kind) => failed(kind.into()),
        None => OpenError::Index {
            path: folder.to_owned(),
            why: error.to_string(),
        },
    })?;
    let inner = Inner::new(folder.to_owned(), config, index, events);
    if recovery::load(&inner, has_record && !lock.had_holds).map_err(failed)? {
        lock.mark_holds(folder);
    }
    let lent_files =
        task_files(folder, |_, path| legacy_hard_links::is_lent(path)).map_err(failed)?;
    let mut tasks = EncodedTaskStack::default();
    for task in loaded.remains {
        inner.committer.schedule_removal(task);
    }
    let mut unreachable = BTreeSet::new();
    while let Some(mut found) = loaded.tasks.pop() {
        if !is_signed(&found)
            && inner
                .spare_index
                .get(found.task)
                .is_some_and(|it| it.record.generation == found.record.generation)
        {
            // The index has lost some digests of a held task.
            continue;
        }
        let path = inner.path_of(found.task, found.record.generation);
        let files = lent_files.get(&found.task);
        let is_lent = files.is_some_and(|files| files.contains(&lent_path(&path)));
        if is_lent {
            legacy_hard_links::copy_back(&inner, &path, &mut found);
            unlink(&lent_path(&path));
        }
        if is_lent && found.have.is_empty() {
            inner.committer.schedule_removal(found.task);
        } else if is_long_enough(&path, &found) || forget_own_blocks(&inner, &path, &mut found) {
            if !restore(&inner, &mut found, &mut tasks) {
                unreachable.insert(found.task);
            }
            if let Some(spare) = loaded.spare_copies.remove(&found.task)
                && spare.generation == found.record.generation
            {
                let standing = EvictionClass::with_uses(spare.uses);
                inner.catalog().set_standing(found.task, standing);
            }
            if is_lent && let Some(entry) = inner.entry(found.task) {
                inner.committer.touch(&entry, 0);
            }
        } else {
            warn!(task = %found.task.short(), "dropping a cached file, because it is missing from the disk or too short");
            inner.committer.schedule_removal(found.task);
        }
    }
    for task in loaded.spare_copies.into_keys() {
        // An older release has removed it.
        if inner.catalog().is_compact(task).is_none()
            && !inner.catalog().is_held(task)
            && !loaded.newer.contains(&task)
        {
            inner.committer.schedule_removal(task);
        }
    }
    let lost = task_files(folder, |task, _| is_lost(&inner, task)).map_err(failed)?;
    unlink_second_names(&inner, lost.values().flatten());
    for task in lost
        .keys()
        .filter(|it| !unreachable.contains(*it) && !loaded.newer.contains(*it))
    {
        restore_from_spare(&inner, *task, &mut tasks);
    }
    sort_out_other_files(&inner, &loaded.newer).map_err(failed)?;
    let stored = StoredTasks {
        found: tasks,
        moved: BTreeMap::new(),
    };
    Ok((inner, lock, stored))
}

/// Leaves a task whose own file is too short to its outside file, and returns whether it has one. A crash leaves such a task
/// just after the copy has given way. A held task has the spare index instead.
fn forget_own_blocks(inner: &Inner, path: &Path, found: &mut IndexedTask) -> bool {
    if inner.catalog().is_held(found.task) || !saved_path::exists(path) {
        return false;
    }
    (found.have, found.record.complete) = (BlockSet::new(), false);
    true
}

/// Whether the digests of all blocks are there.
fn is_signed(found: &IndexedTask) -> bool {
    let mut unsigned = BlockSet::all(found.record.meta.layout.blocks().unwrap_or(0));
    for batch in &found.batches {
        unsigned.remove_run(batch.run());
    }
    unsigned.is_empty()
}

/// Whether a task is held, but not in the catalog.
fn is_lost(inner: &Inner, task: TaskId) -> bool {
    let catalog = inner.catalog();
    catalog.is_held(task) && catalog.is_compact(task).is_none()
}

/// Removes those of the `unlisted` names whose file belongs to a task in the catalog. A crash leaves such a name while a
/// held version moves aside.
fn unlink_second_names<'a>(inner: &Inner, unlisted: impl Iterator<Item = &'a PathBuf>) {
    let linked_inode = |path: &Path| {
        let file = fs::symlink_metadata(path).ok()?;
        (file.nlink() > 1).then(|| (file.dev(), file.ino()))
    };
    let mut names = BTreeMap::new();
    for path in unlisted {
        if let Some(inode) = linked_inode(path) {
            names.insert(inode, path);
        }
    }
    if names.is_empty() {
        return;
    }
    let listed: Vec<_> = inner.catalog().scan(|entry| entry.path.clone()).collect();
    for path in listed {
        if let Some(second) = linked_inode(&path).and_then(|inode| names.remove(&inode)) {
            unlink(second);
        }
    }
}

/// Enters a task. Returns `false` if it is only a reference to files that cannot be opened.
fn restore(inner: &Inner, found: &mut IndexedTask, tasks: &mut EncodedTaskStack) -> bool {
    let path = inner.path_of(found.task, found.record.generation);
    let has_outside = saved_path::exists(&path);
    let restored = |unwritten| Entry::restored(found, path, unwritten);
    inner.catalog().restore(restored);
    if !has_outside || saved_path::restore(inner, found) {
        defer_if_recent(inner, found);
        tasks.push(found);
        return true;
    }
    if inner.catalog().is_held(found.task) {
        // Its rows and files stay for the next start, because its disk may not be mounted yet.
        inner.catalog().take(found.task);
    } else {
        inner.remove(found.task);
    }
    false
}

/// Schedules the sync that the earlier process may have left undone, because only a sync reports a failed write.
fn defer_if_recent(inner: &Inner, found: &IndexedTask) {
    if ambient::unix_millis().abs_diff(found.record.used_at_ms) < MAYBE_UNSYNCED_MS
        && !inner.catalog().is_held(found.task)
        && let Some(entry) = inner.entry(found.task)
        && entry.written_bytes() > 0
        && entry.renew_fresh(&found.batches)
    {
        inner.committer.defer(&entry);
    }
}

fn restore_from_spare(inner: &Inner, task: TaskId, tasks: &mut EncodedTaskStack) {
    let is_here = |it: &IndexedTask| is_long_enough(&inner.path_of(task, it.record.generation), it);
    if let Some(mut found) = recovery::spare_row(inner, task).filter(is_here)
        && restore(inner, &mut found, tasks)
        && let Some(entry) = inner.entry(task)
    {
        entry.commit_again(found.batches);
        inner.committer.schedule_removal(task);
        inner.committer.touch(&entry, 0);
    }
}

/// Deletes the files that no task in the catalog owns, except those of `newer` and of held tasks.
fn sort_out_other_files(inner: &Inner, newer: &[TaskId]) -> io::Result<()> {
    let is_other = |task, path: &Path| {
        let owns = |entry: &Entry| entry.path == path || saved_path::is_part_of(&entry.path, path);
        inner.catalog().peek(task, owns) != Some(true)
    };
    let mut files = task_files(&inner.folder, is_other)?;
    let mut kept_bytes = 0;
    for task in newer {
        let files = files.remove(task).unwrap_or_default();
        let newer = NewerTask::of(files)?;
        kept_bytes += newer.bytes;
        inner.catalog().keep_newer(*task, newer);
    }
    if !newer.is_empty() {
        let tasks = newer.len();
        warn!(
            tasks,
            bytes = kept_bytes,
            "a newer release of dfnode stored some files in the cache; this one keeps them and cannot read them"
        );
    }
    for (task, orphans) in files {
        if is_lost(inner, task) {
            let unreadable = NewerTask::of(orphans)?;
            inner.catalog().keep_newer(task, unreadable);
        } else {
            for orphan in &orphans {
                unlink(orphan);
            }
        }
    }
    Ok(())
}

/// Warns if other users can access the folder, because it also holds callers' private downloads.
fn warn_if_open(folder: &Path) -> io::Result<()> {
    let mode = fs::metadata(folder)?.mode() & 0o7777;
    if mode & FOR_OTHERS != 0 {
        warn!(
            "other users of this host may read or change the cache (mode {mode:o}): run `chmod 700 {}`",
            folder.display()
        );
    }
    Ok(())
}

/// Deletes the least recently modified task file that is not held, so that a node can start on a full disk. Returns
/// `false` if there is none or the folder is locked. See [`crate::Store::open_lazily`] for `has_record`.
pub fn remove_oldest_file(folder: &Path, has_record: bool) -> bool {
    let Ok(lock) = FolderLock::take(folder) else {
        return false;
    };
    let Some(held) = recovery::held_tasks(folder).filter(|_| lock.had_holds || !has_record) else {
        return false;
    };
    let written = |path: &PathBuf| fs::symlink_metadata(path).and_then(|file| file.modified());
    let files = task_files(folder, |task, _| !held.contains(&task)).unwrap_or_default();
    let files = files.into_values().flatten();
    let oldest = files.min_by_key(|file| written(file).ok());
    let is_gone = oldest.is_some_and(|file| {
        warn!(path = %file.display(), "the disk is full: removing a file of the cache to start");
        fs::remove_file(file).is_ok()
    });
    // Some file systems release the space only after a sync.
    is_gone && File::open(folder).is_ok_and(|folder| rustix::fs::syncfs(folder).is_ok())
}

/// Deletes everything but the lock file.
///
/// # Errors
/// If another process holds the lock, or a file cannot be deleted.
pub fn clear(folder: &Path) -> io::Result<()> {
    let _lock = FolderLock::take(folder).map_err(io::Error::other)?;
    for file in fs::read_dir(folder)? {
        let file = file?;
        if file.file_name() == crate::space::unreadable_files::FOLDER {
            fs::remove_dir_all(file.path())?;
        } else if file.file_name() != LOCK_FILE {
            fs::remove_file(file.path())?;
        }
    }
    Ok(())
}

/// Lists the task files that `is_wanted` accepts, indexed or not.
fn task_files(
    folder: &Path,
    is_wanted: impl Fn(TaskId, &Path) -> bool,
) -> io::Result<BTreeMap<TaskId, BTreeSet<PathBuf>>> {
    let mut files: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for_task_files(folder, |task, path| {
        if is_wanted(task, &path) {
            files.entry(task).or_default().insert(path);
        }
    })?;
    Ok(files)
}

/// Whether the file is long enough for its indexed blocks.
fn is_long_enough(path: &Path, found: &IndexedTask) -> bool {
    let layout = found.record.meta.layout;
    let last = found
        .have
        .runs()
        .last()
        .map_or(0..0, |run| run.end - 1..run.end);
    let range = layout.range_of_run(&last);
    // The last block of an unfinished stream may be short.
    let end = if layout.length().is_some() {
        range.end
    } else {
        range.start
    };
    match fs::symlink_metadata(path) {
        Ok(file) => file.is_file() && file.len() >= end,
        // After any other error the file may still exist.
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}
