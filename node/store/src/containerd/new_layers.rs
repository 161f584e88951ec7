//! Gives up a fresh copy of a layer for containerd's file, so that the disk takes the layer only once.
//!
//! containerd writes a layer into a folder under `ingest`, syncs it, and only then moves it among its blobs. On a slow disk
//! that sync can outlast the copy's freshness, so the store takes the file as soon as it has its length and its blocks
//! match. From then on it is a reference like any other: if containerd deletes it, the cache takes the content back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::{Digest, TaskId};
use tokio::time::sleep;

use super::{BLOBS_FOLDER, MAX_LISTED_FILES, MIN_LAYER_BYTES, open_blob};
use crate::Store;
use crate::entry::{Custody, Entry};
use crate::outside::Refusal;

/// The folder of the layers that containerd is writing, within its root.
pub(crate) const INGEST_FOLDER: &str = "io.containerd.content.v1.content/ingest";
/// How often containerd's files are looked for while a copy is fresh.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The generation of a copy, and the inode of a file that may replace it.
type Pair = (u64, u64);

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
    differing: &mut BTreeSet<Pair>,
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

fn name_of(entry: &Entry) -> Option<String> {
    let digest = entry.meta().digest?;
    match &digest {
        Digest::Sha256(sum) if TaskId::of_digest(&digest) == entry.task => Some(hex::encode(sum)),
        Digest::Sha256(_) | Digest::Blake3(_) | Digest::Md5(_) => None,
    }
}

/// Returns the copies for which containerd has a file of their length, or `None` if no copy can get one. Blocking.
fn look(store: &Store, root: &Path) -> Option<Vec<(Arc<Entry>, File, Pair)>> {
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
        if entry.custody() == Some(Custody::Referenced) {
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

/// The files that containerd is writing, by the names that they will get. Blocking.
fn unfinished_layers(root: &Path) -> BTreeMap<String, PathBuf> {
    let folders = fs::read_dir(root.join(INGEST_FOLDER)).into_iter().flatten();
    let named = |folder: PathBuf| {
        // It reads like `k8s.io/7/layer-sha256:NAME`.
        let reference = fs::read_to_string(folder.join("ref")).ok()?;
        let (_, name) = reference.rsplit_once("sha256:")?;
        Some((name.to_owned(), folder.join("data")))
    };
    let folders = folders.take(MAX_LISTED_FILES).flatten();
    folders.filter_map(|it| named(it.path())).collect()
}

/// Where containerd has moved the task's layer, if `path` was its unfinished file and is gone. Blocks briefly.
pub(crate) fn finished_path(entry: &Entry, path: &Path) -> Option<PathBuf> {
    let mut folders = path.ancestors().skip(2);
    let (ingest, root) = (folders.next()?, folders.nth(1)?);
    let is_moved = ingest.ends_with(INGEST_FOLDER) && !path.exists();
    is_moved.then_some(root.join(BLOBS_FOLDER).join(name_of(entry)?))
}
