//! Reads the holds at a start. Whatever may have been promised, but has no readable hold, becomes [`UNCLAIMED`].
//!
//! Sometimes the store cannot know what was promised: a hold's file is damaged, or a release without holds has used a
//! data folder that has a cluster's record. It then puts all of its tasks under the hold `unclaimed`. It does the same
//! for tasks that are in the spare index but have lost their hold. The next daemon ends that hold, once it has made the
//! holds that the record demands. Until then, a `get` without a daemon cannot evict those files.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;

use dfnode_tracker::{BlockSet, TaskId};
use tracing::{info, warn};

use super::{Hold, HoldKind, UNCLAIMED, file};
use crate::blocks::files::for_task_files;
use crate::index::IndexedTask;
use crate::inner::Inner;
use crate::outside::saved_path;

/// The tasks of all holds of a closed store, or `None` if they cannot be known.
pub(crate) fn held_tasks(folder: &Path) -> Option<BTreeSet<TaskId>> {
    let mut tasks = BTreeSet::new();
    for id in file::ids(folder).ok()? {
        tasks.extend(file::read(folder, &id).ok()?.tasks.iter().copied());
    }
    Some(tasks)
}

/// Enters the holds. `is_upgrade` says that a release without holds may have made promises. Returns whether all holds
/// are on the disk.
pub(crate) fn load(inner: &Inner, is_upgrade: bool) -> io::Result<bool> {
    let (mut is_unsure, mut damaged) = (is_upgrade, Vec::new());
    for id in file::ids(&inner.folder)? {
        match file::read(&inner.folder, &id) {
            Ok(mut hold) => {
                hold.tasks = inner.holds.list_of(hold.tasks);
                inner.enter_hold(hold);
            }
            Err(error) => {
                warn!(hold = id, %error, "cannot read which files a pin or share keeps; keeping all cached files until a daemon has read the cluster's record");
                is_unsure = true;
                let is_useless = error.kind() == ErrorKind::InvalidData && id != UNCLAIMED;
                damaged.extend(is_useless.then_some(id));
            }
        }
    }
    // A row without a hold shows that the hold's file is lost.
    let mut tasks = inner.spare_index.tasks();
    tasks.retain(|task| !inner.catalog().is_held(*task));
    if is_unsure {
        for_task_files(&inner.folder, |task, _| tasks.push(task))?;
    }
    if !tasks.is_empty() {
        info!(
            "cached files may belong to pins or shares; keeping them until a daemon has checked that"
        );
        if let Some(earlier) = inner.holds.saved().get(UNCLAIMED) {
            tasks.extend_from_slice(&earlier.tasks);
        }
        let hold = Hold {
            id: UNCLAIMED.to_owned(),
            kind: HoldKind::Unknown,
            owner: 0,
            payload: Vec::new(),
            tasks: inner.holds.list_of(tasks.into()),
        };
        let written = file::write(&inner.folder, &hold);
        inner.enter_hold(hold);
        if written.is_err() {
            return Ok(false);
        }
    }
    for id in damaged {
        // If the removal fails, the next start only finds the same damage and again keeps more than it must.
        let _ = file::remove(&inner.folder, &id);
    }
    Ok(true)
}

/// What the spare index knows of a held task that the index has lost.
pub(crate) fn spare_row(inner: &Inner, task: TaskId) -> Option<IndexedTask> {
    let mut found = inner.spare_index.get(task)?;
    if !saved_path::exists(&inner.path_of(task, found.record.generation)) {
        // The cache may have taken a reference's content since. Each block is verified before its use.
        found.have = BlockSet::all(found.record.meta.layout.blocks()?);
        found.record.complete = true;
    }
    Some(found)
}
