//! Recovery at startup: reconciles the folder with the index.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use dfnode_tracker::TaskId;
use tokio::sync::mpsc;
use tracing::warn;

use super::backlog::{Backlog, StoredTasks};
use super::entry::Entry;
use super::error::OpenError;
use super::files::unlink;
use super::index::{Index, Indexed};
use super::inner::Inner;
use super::lent::{self, lent_path};
use super::lock::{FolderLock, LOCK_FILE};
use super::newer::NewerTask;
use super::outside::record;
use super::{StoreConfig, StoreEvent};

/// The folder is private. Other users read the cache only through the node.
const FOLDER_MODE: u32 = 0o700;
/// Read and write bits for group and others. With an ACL, the group bits cover all named entries.
const FOR_OTHERS: u32 = 0o066;
/// Digits of a task's id at the start of its file's name.
const TASK_DIGITS: usize = 64;

/// Locks the folder and loads its valid tasks. Removes task files that the index does not list.
pub(super) fn reopen(
    folder: &Path,
    config: StoreConfig,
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
    let lent_files = task_files(folder, |_, path| lent::is_lent(path)).map_err(failed)?;
    let mut tasks = Backlog::default();
    for task in loaded.remains {
        inner.committer.schedule_removal(task);
    }
    while let Some(mut found) = loaded.tasks.pop() {
        let path = inner.path_of(found.task, found.record.generation);
        let files = lent_files.get(&found.task);
        let is_lent = files.is_some_and(|files| files.contains(&lent_path(&path)));
        if is_lent {
            lent::copy_back(&inner, &path, &mut found);
            unlink(&lent_path(&path));
        }
        if is_lent && found.have.is_empty() {
            inner.committer.schedule_removal(found.task);
        } else if is_long_enough(&path, &found) {
            let has_outside = record::files_of(&path)[0].exists();
            let restored = |unwritten| Entry::restored(&found, path, unwritten);
            inner.catalog().restore(restored);
            if is_lent && let Some(entry) = inner.entry(found.task) {
                inner.committer.touch(&entry, 0);
            }
            if has_outside && !record::restore(&inner, &mut found) {
                inner.remove(found.task);
            } else {
                tasks.push(&found);
            }
        } else {
            warn!(task = %found.task.short(), "a task of the cache is dropped: its file is missing or too short");
            inner.committer.schedule_removal(found.task);
        }
    }
    let is_other = |task, path: &Path| {
        let owns = |entry: &Entry| {
            entry.path == path || record::files_of(&entry.path).iter().any(|it| it == path)
        };
        inner.catalog().peek(task, owns) != Some(true)
    };
    let mut files = task_files(folder, is_other).map_err(failed)?;
    let mut kept_bytes = 0;
    for task in &loaded.newer {
        let files = files.remove(task).unwrap_or_default();
        let newer = NewerTask::of(files).map_err(failed)?;
        kept_bytes += newer.bytes;
        inner.catalog().keep_newer(*task, newer);
    }
    if !loaded.newer.is_empty() {
        let tasks = loaded.newer.len();
        warn!(
            tasks,
            bytes = kept_bytes,
            "a newer release of dfnode stored some files in the cache; this one keeps them and cannot read them"
        );
    }
    for orphan in files.into_values().flatten() {
        unlink(&orphan);
    }
    Ok((inner, lock, StoredTasks(tasks)))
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

/// Deletes the least recently modified task file, so that a node can start on a full disk. Returns `false` if there is
/// none or the folder is locked.
pub fn remove_oldest_file(folder: &Path) -> bool {
    let Ok(_lock) = FolderLock::take(folder) else {
        return false;
    };
    let written = |path: &PathBuf| fs::symlink_metadata(path).and_then(|file| file.modified());
    let files = task_files(folder, |_, _| true).unwrap_or_default();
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
        if file.file_name() != LOCK_FILE {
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
    let mut task = [0; TASK_DIGITS / 2];
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name();
        let name = name.as_encoded_bytes();
        if let Some((digits, [b'.', ..])) = name.split_at_checked(TASK_DIGITS)
            && hex::decode_to_slice(digits, &mut task).is_ok()
        {
            let (task, path) = (TaskId::from_bytes(task), file.path());
            if is_wanted(task, &path) {
                files.entry(task).or_default().insert(path);
            }
        }
    }
    Ok(files)
}

/// Whether the file is long enough for its indexed blocks.
fn is_long_enough(path: &Path, found: &Indexed) -> bool {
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
