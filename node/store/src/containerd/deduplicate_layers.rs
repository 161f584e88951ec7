//! Gives up a fresh copy of a layer for containerd's file, so that the disk takes the layer only once.
//!
//! containerd writes a layer into a folder under `ingest`, syncs it, and only then moves it among its blobs. On a slow disk
//! that sync can outlast the copy's freshness, so the store takes the file as soon as it has its length and its blocks
//! match. From then on it is a reference like any other: if containerd deletes it, the cache takes the content back.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use tokio::time::sleep;

use super::MIN_LAYER_BYTES;
use super::layout::{BLOBS_FOLDER, INGEST_FOLDER, name_of, open_blob, unfinished_layers};
use crate::Store;
use crate::entry::{Entry, OutsideMode};
use crate::outside::Refusal;

/// How often containerd's files are looked for while a copy is fresh.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The generation of a copy, and the inode of a file that may replace it.
type ReplacementCandidate = (u64, u64);

/// Replaces fresh copies with the files of the containerd that has this `root`. Never returns.
#[dfnode_base::compiled_once]
pub async fn replace_new_layers(store: Store, root: PathBuf) {
    loop {
        store.inner().layer_completed.notified().await;
        let mut differing = BTreeSet::new();
        while replace_once(&store, &root, &mut differing).await {
            sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Returns whether to look again. The pairs in `differing` are not compared a second time.
pub(crate) async fn replace_once(
    store: &Store,
    root: &Path,
    differing: &mut BTreeSet<ReplacementCandidate>,
) -> bool {
    let (own, root) = (store.clone(), root.to_owned());
    let Ok(Some(found)) = spawn_blocking(move || look(&own, &root)).await else {
        return false;
    };
    let known = std::mem::take(differing);
    for (entry, file, pair) in found {
        if known.contains(&pair) || replace(store, entry, file).await == Err(Refusal::Differs) {
            differing.insert(pair);
        }
    }
    true
}

async fn replace(store: &Store, entry: Arc<Entry>, file: File) -> Result<(), Refusal> {
    if !store.has_room_for_reference() {
        return Err(Refusal::TooMany);
    }
    let matched = store
        .compare((entry.task, &entry.meta()), file, false)
        .await?;
    let inner = Arc::clone(store.inner());
    let replaced = spawn_blocking(move || inner.refer_to_match(&entry, matched));
    replaced.await.map_err(|_| Refusal::Busy)
}

/// The name that containerd would give to the task, if it is a whole and fresh copy of what may be a layer.
pub(crate) fn name_of_new_layer(entry: &Entry) -> Option<String> {
    if !entry.is_fresh() || !entry.is_complete() || entry.whole_bytes() < MIN_LAYER_BYTES {
        return None;
    }
    name_of(entry)
}

/// Returns the copies for which containerd has a file of their length, or `None` if no copy can get one. Blocking.
fn look(store: &Store, root: &Path) -> Option<Vec<(Arc<Entry>, File, ReplacementCandidate)>> {
    let (inner, blobs) = (store.inner(), root.join(BLOBS_FOLDER));
    let named = |entry: &Arc<Entry>| Some((Arc::clone(entry), name_of_new_layer(entry)?));
    let mut copies: Vec<_> = inner.catalog().open_entries().filter_map(named).collect();
    copies.retain(|(entry, _)| !entry.has_outside() || entry.written_bytes() > 0);
    // containerd creates the folder of its blobs with the first of them.
    if copies.is_empty() || !blobs.is_dir() && !root.join(INGEST_FOLDER).is_dir() {
        return None;
    }
    let (unfinished, mut found) = (unfinished_layers(root), Vec::new());
    for (entry, name) in copies {
        if entry.custody() == Some(OutsideMode::Referenced) {
            // A reader or an upload may have been in the way.
            inner.drop_own_copy(&entry);
        }
        let is_protected = inner.catalog().is_protected(entry.task);
        let is_written = entry.progress.borrow().is_whole();
        if is_protected || !is_written || entry.has_outside() {
            continue;
        }
        let open_whole = |path: &PathBuf| {
            let file = open_blob(path).ok()?;
            let it = file.metadata().ok()?;
            (it.is_file() && it.len() == entry.whole_bytes()).then(|| (file, it.ino()))
        };
        let paths = [Some(blobs.join(&name)), unfinished.get(&name).cloned()];
        if let Some((file, inode)) = paths.iter().flatten().find_map(open_whole) {
            let pair = (entry.generation, inode);
            found.push((entry, file, pair));
        }
    }
    Some(found)
}
