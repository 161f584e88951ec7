//! Files of the cache that the node cannot open. They take room outside the quota, so each stays only while it may be the
//! only copy of something that is held.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use tokio::time::sleep;

use crate::Store;

/// The subfolder that has them, each under its task's id.
pub(crate) const FOLDER: &str = "unreadable";
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Frees the `path` of a task's file. An earlier file stays, because this one may be its empty replacement. Blocking.
pub(crate) fn move_away(task: TaskId, path: &Path) -> io::Result<()> {
    let folder = path.with_file_name(FOLDER);
    fs::create_dir_all(&folder)?;
    let aside = folder.join(task.to_string());
    if aside.symlink_metadata().is_ok() {
        return Err(io::Error::other("its replacement cannot be opened either"));
    }
    fs::rename(path, aside)
}

impl Store {
    /// Deletes unreadable files as they become useless. Never returns.
    #[doc(hidden)]
    pub async fn tend_unreadable(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.tend_unreadable_once().await;
        }
    }

    pub(crate) async fn tend_unreadable_once(&self) {
        let folder = self.inner().folder.join(FOLDER);
        if !folder.exists() {
            return;
        }
        let listed = folder.clone();
        let tasks = spawn_blocking(move || tasks_in(&listed)).await;
        for task in tasks.unwrap_or_default() {
            let is_secured = self.inner().catalog().is_secured(task);
            if !self.is_held(task) || is_secured && self.verify_copy(task).await {
                let path = folder.join(task.to_string());
                let _ = spawn_blocking(move || fs::remove_file(path)).await;
            }
        }
        // This fails unless it is empty.
        let _ = fs::remove_dir(folder);
    }
}

fn tasks_in(folder: &Path) -> Vec<TaskId> {
    let task_of = |file: fs::DirEntry| {
        let bytes = hex::decode(file.file_name().as_encoded_bytes()).ok()?;
        Some(TaskId::from_bytes(bytes.try_into().ok()?))
    };
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(task_of).collect()
}
