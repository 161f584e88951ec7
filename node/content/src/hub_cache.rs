//! The cache layout of Hugging Face's libraries: `blobs/DIGEST`, links to those in `snapshots/COMMIT/`, `refs/`, and
//! the list of all files of a commit in `trees/COMMIT.json`.
//!
//! A program that saves into a snapshot overwrites the blobs. To restore them, `get --hub-cache` reads each large blob
//! unless its link has the same time of modification, which only dfnode gives it.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use dfnode_base::ambient;
use dfnode_source::Entry;
use dfnode_source::hubs::{Place, id_of_pointer, is_hash};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, utimensat};
use serde_json::{Map, Value, json};

use crate::destination::Destination;

/// A commit of a repository in that cache.
#[derive(Debug)]
pub struct Snapshot {
    repository: PathBuf,
    commit: String,
    /// The branch or tag that was asked for, or the commit.
    revision: String,
}

impl Snapshot {
    /// The snapshot of `place` in the cache at `root`. `None` if `commit` is none.
    pub fn new(root: &Path, place: &Place, commit: &str) -> Option<Self> {
        let name = format!("{}--{}", place.kind, place.repository.replace('/', "--"));
        is_hash(commit).then(|| Self {
            repository: root.join(name),
            commit: commit.to_owned(),
            revision: place.revision.clone(),
        })
    }

    /// The folder in which programs find the files.
    pub fn folder(&self) -> PathBuf {
        self.repository.join("snapshots").join(&self.commit)
    }

    /// Where the file with this digest lies. `None` if `digest` is none.
    pub fn blob(&self, digest: &str) -> Option<Destination> {
        is_hash(digest).then(|| self.destination(self.repository.join("blobs").join(digest)))
    }

    /// Gives a blob that has been checked its `path` in the repository.
    ///
    /// # Errors
    /// If the link cannot be made.
    pub fn link(&self, path: &str, digest: &str) -> io::Result<()> {
        let target = format!(
            "{}blobs/{digest}",
            "../".repeat(2 + path.matches('/').count())
        );
        replace(&self.destination(self.folder().join(path)), |link| {
            symlink(&target, link)?;
            // Without the time, the next download only reads the blob again.
            let _ = copy_time_of_target(link);
            Ok(())
        })
    }

    /// Moves the file at `path` into a new folder, which it returns. That lies outside the snapshot, so that no program
    /// takes the file for a part of the repository.
    ///
    /// # Errors
    /// If the file cannot be moved. It then stays where it is.
    pub fn set_aside(&self, path: &str) -> io::Result<PathBuf> {
        let folder = self
            .repository
            .join(format!("edited/{:016x}", ambient::seed()));
        let from = self
            .destination(self.folder().join(path))
            .hold_to_replace()?;
        let to = self.destination(folder.join(path)).hold_to_replace()?;
        fs::rename(from.path(), to.path())?;
        Ok(folder)
    }

    /// Whether the cache has the list of this commit's files.
    pub fn has_tree(&self) -> bool {
        self.tree().is_file()
    }

    /// Writes the list of all files of the commit, by which the library tells a part of a snapshot from the whole. It
    /// does nothing if a length is unknown.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_tree(&self, all: &[Entry]) -> io::Result<()> {
        let files = all.iter().map(|entry| {
            let (size, digest) = (entry.length?, entry.tag.as_deref().unwrap_or_default());
            let about = if digest.len() > self.commit.len() {
                let id = id_of_pointer(digest, size);
                json!({"size": size, "blob_id": id, "lfs_sha256": digest, "lfs_size": size})
            } else {
                json!({"size": size, "blob_id": digest})
            };
            Some((entry.path.clone(), about))
        });
        let Some(files) = files.collect::<Option<Map<_, _>>>() else {
            return Ok(());
        };
        let text = format!(r#"{{"format_version":1,"files":{}}}"#, Value::Object(files));
        replace(&self.destination(self.tree()), |file| {
            fs::File::create_new(file)?.write_all(text.as_bytes())
        })
    }

    fn tree(&self) -> PathBuf {
        self.repository.join(format!("trees/{}.json", self.commit))
    }

    /// The file that points the revision to another commit, if there is one.
    pub fn differing_ref(&self) -> Option<PathBuf> {
        let path = self.repository.join("refs").join(&self.revision);
        (path.is_file() && fs::read_to_string(&path).ok()?.trim() != self.commit).then_some(path)
    }

    /// Points the revision to this commit. Offline, programs then load it, so it must have all selected files.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn publish(&self) -> io::Result<()> {
        if self.revision == self.commit {
            return Ok(());
        }
        let name = self.repository.join("refs").join(&self.revision);
        replace(&self.destination(name), |file| {
            fs::File::create_new(file)?.write_all(self.commit.as_bytes())
        })
    }

    /// The user has named only the cache's root.
    fn destination(&self, path: PathBuf) -> Destination {
        let chosen = path
            .ancestors()
            .take_while(|it| it.starts_with(&self.repository))
            .count();
        Destination::new(path, chosen)
    }
}

fn copy_time_of_target(link: &Path) -> io::Result<()> {
    let target = fs::metadata(link)?;
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: target.mtime(),
            tv_nsec: target.mtime_nsec(),
        },
    };
    Ok(utimensat(CWD, link, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Replaces `destination` atomically with what `make` creates.
fn replace(
    destination: &Destination,
    make: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let held = destination.hold_to_replace()?;
    let path = held.path();
    let draft = path.with_file_name(format!(".dfnode-{:016x}", ambient::seed()));
    let done = make(&draft).and_then(|()| fs::rename(&draft, path));
    done.inspect_err(|_| drop(fs::remove_file(&draft)))
}
