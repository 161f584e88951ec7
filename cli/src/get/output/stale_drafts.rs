//! Removes the drafts of small files that a killed command has left. No lock leads to those.
//!
//! A small file's draft lasts for moments, so one that stays has no writer. If it has one after all, that starts again.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfnode_content::overwrite_check;
use dfnode_node::ambient::Clock;
use tokio::time::sleep;

use super::lock::{ENDING, MAX_UNLOCKED_BYTES};
use super::{folder_of, hidden_temp_files, symlinks};
use crate::get::folder::plan::Plan;

/// How long a draft must stay.
const LIFETIME: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_millis(10);

/// Removes such drafts from the folders of the small files in `plan`, and returns those. It skips the ones that are `done`.
pub(in crate::get) async fn remove_strays(
    plan: &Plan,
    done: &BTreeSet<PathBuf>,
) -> BTreeSet<PathBuf> {
    let mut all = BTreeSet::new();
    for (path, entry) in plan.paths() {
        if entry.length.is_some_and(|it| it <= MAX_UNLOCKED_BYTES) {
            all.insert(folder_of(&path).to_owned());
        }
    }
    let mut drafts = BTreeSet::new();
    for folder in all.difference(done) {
        drafts.extend(unlocked_drafts(folder));
    }
    let end = Clock::now() + LIFETIME;
    while !drafts.is_empty() && Clock::now() < end {
        sleep(PERIOD).await;
        drafts.retain(|it| fs::symlink_metadata(it).is_ok());
    }
    // The first search may have missed a lock that was made meanwhile.
    let folders: BTreeSet<_> = drafts.iter().filter_map(|it| it.parent()).collect();
    for draft in folders.into_iter().flat_map(unlocked_drafts) {
        if drafts.contains(&draft) {
            // A draft that stays costs only space.
            let _ = fs::remove_file(draft);
        }
    }
    all
}

/// The small drafts in `folder` that have no lock beside them, and that this user may remove.
fn unlocked_drafts(folder: &Path) -> Vec<PathBuf> {
    let entries = symlinks::check(folder).and_then(|()| fs::read_dir(folder));
    let names = entries.into_iter().flatten().flatten();
    let names = names.filter_map(|it| it.file_name().into_string().ok());
    let (locks, drafts): (Vec<_>, Vec<_>) = names
        .filter(|it| it.ends_with(ENDING) || hidden_temp_files::stem_of_draft(it).is_some())
        .partition(|it| it.ends_with(ENDING));
    let is_locked = |stem: &str| locks.iter().any(|it| it.starts_with(stem));
    let is_ours = |path: &PathBuf| {
        fs::symlink_metadata(path).is_ok_and(|it| {
            it.is_file()
                && it.len() <= MAX_UNLOCKED_BYTES
                && overwrite_check::is_of_a_writer(path, &it)
        })
    };
    let unlocked = drafts
        .iter()
        .filter(|it| !hidden_temp_files::stem_of_draft(it).is_some_and(is_locked));
    let mut found: Vec<_> = unlocked.map(|it| folder.join(it)).filter(is_ours).collect();
    if !found.is_empty() && rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_err() {
        found.clear();
    }
    found
}
