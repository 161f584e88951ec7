//! Where containerd keeps its layers, and how it names them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use dfnode_tracker::{Digest, TaskId};
use rustix::fs::{Mode, OFlags, open};

use crate::entry::Entry;

/// The folder of the layers, within containerd's root.
pub const BLOBS_FOLDER: &str = "io.containerd.content.v1.content/blobs/sha256";
/// The folder of the layers that containerd is writing, within its root.
pub(crate) const INGEST_FOLDER: &str = "io.containerd.content.v1.content/ingest";
/// The limit on the files that one scan looks at.
pub(super) const MAX_LISTED_FILES: usize = 65_536;

pub(super) fn open_blob(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(open(path, flags, Mode::empty())?.into())
}

/// The name of the task's file among the blobs, if its SHA-256 names the task.
pub(super) fn name_of(entry: &Entry) -> Option<String> {
    let digest = entry.meta().digest?;
    match &digest {
        Digest::Sha256(sum) if TaskId::of_digest(&digest) == entry.task => Some(hex::encode(sum)),
        Digest::Sha256(_) | Digest::Blake3(_) | Digest::Md5(_) => None,
    }
}

/// The files that containerd is writing, by the names that they will get. Blocking.
pub(super) fn unfinished_layers(root: &Path) -> BTreeMap<String, PathBuf> {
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
