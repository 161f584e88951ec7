//! The cache layout of Hugging Face's libraries: `blobs/DIGEST`, links to those in `snapshots/COMMIT/`, `refs/`, and
//! the list of all files of a commit in `trees/COMMIT.json`.
//!
//! Where the file system has no links, the files lie in the snapshot itself.
//!
//! A program that saves into a snapshot overwrites the blobs. To restore them, `get --hub-cache` reads each large blob
//! unless it has its [stamp](crate::download_stamp), or its link has the same time of modification, which only dfnode gives it.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use dfnode_base::ambient;
use dfnode_source::Entry;
use dfnode_source::hubs::{HubPath, id_of_pointer, is_hash};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, open, utimensat};
use serde_json::{Map, Value, json};

use crate::fs_capabilities::FsCapabilities;
use crate::overwrite_check;
use crate::safe_output_path::Destination;

/// The mode that the library gives its locks, so that a team can share them.
const LOCK_MODE: u32 = 0o664;
/// The writer behind a soft lock counts as dead after this long without a write.
const SOFT_LOCK_SILENCE_SECONDS: u64 = 30;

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
    pub fn new(root: &Path, place: &HubPath, commit: &str) -> Option<Self> {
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
        is_hash(digest).then(|| self.output(self.repository.join("blobs").join(digest)))
    }

    /// Where programs find the file at `path` of the repository.
    pub fn file(&self, path: &str) -> Destination {
        self.output(self.folder().join(path))
    }

    /// Whether `path` is the usual link to the blob `digest`.
    pub fn has_link(&self, path: &str, digest: &str) -> bool {
        is_link_to(&self.folder().join(path), &target_of(path, digest))
    }

    /// Whether the link at `path` shows that its blob has not been written since [`Self::link`].
    pub fn vouches(&self, path: &str) -> bool {
        let link = self.folder().join(path);
        let (Ok(link), Ok(blob)) = (fs::symlink_metadata(&link), fs::metadata(&link)) else {
            return false;
        };
        let time = (blob.mtime(), blob.mtime_nsec());
        // A write within the same tick of the clock leaves the time as it is, so the link must be from a later tick.
        link.is_symlink()
            && (link.mtime(), link.mtime_nsec()) == time
            && (link.ctime(), link.ctime_nsec()) > time
    }

    /// Gives a blob that has been checked its `path` in the repository. A right link only gets the blob's time.
    ///
    /// # Errors
    /// If the link cannot be made.
    pub fn link(&self, path: &str, digest: &str) -> io::Result<()> {
        let (held, target) = (self.file(path).hold_to_replace()?, target_of(path, digest));
        let link = held.path();
        if symlink(&target, link).is_err() && !is_link_to(link, &target) {
            replace(link, |link| symlink(&target, link))?;
        }
        // Without the time, the next download only reads the blob again.
        let _ = copy_time_of_target(link);
        Ok(())
    }

    fn locks(&self) -> PathBuf {
        let mut path = self.repository.with_file_name(".locks");
        path.extend(self.repository.file_name());
        path
    }

    /// Whether the library writes the blob `digest` on a file system without `flock`. Its lock is then a file, which stays
    /// if it is killed, so that counts only while it or the unfinished blob is recent.
    pub fn has_soft_lock(&self, digest: &str) -> bool {
        let Ok(lock) = fs::symlink_metadata(self.locks().join(format!("{digest}.lock.soft")))
        else {
            return false;
        };
        let blobs = fs::read_dir(self.repository.join("blobs")).into_iter();
        let drafts = blobs.flatten().map_while(Result::ok).filter(|it| {
            let name = it.file_name();
            let name = name.to_string_lossy();
            name.starts_with(digest) && name.ends_with(".incomplete")
        });
        let now = i64::try_from(ambient::unix_millis() / 1000).unwrap_or(0);
        let mut signs = drafts.filter_map(|it| it.metadata().ok()).chain([lock]);
        signs.any(|it| it.mtime().abs_diff(now) < SOFT_LOCK_SILENCE_SECONDS)
    }

    /// Opens the file that the library locks while it writes the blob `digest`.
    ///
    /// # Errors
    /// If it cannot be opened, or another user has planted it in a folder such as `/tmp`.
    pub fn open_lock(&self, digest: &str) -> io::Result<File> {
        let destination = Destination::new(self.locks().join(format!("{digest}.lock")), 3);
        let held = destination.hold_to_replace()?;
        for folder in destination.path.ancestors().skip(1).take(2) {
            overwrite_check::check(folder, &fs::symlink_metadata(folder)?)?;
        }
        let open = |flags| {
            let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            open(held.path(), flags, Mode::from_raw_mode(LOCK_MODE)).map(File::from)
        };
        if let Ok(file) = open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL) {
            // Some file systems have fixed permissions.
            let _ = file.set_permissions(Permissions::from_mode(LOCK_MODE));
            return Ok(file);
        }
        // Only NFS needs the right to write.
        let file = open(OFlags::RDWR).or_else(|_| open(OFlags::RDONLY))?;
        overwrite_check::check(held.path(), &file.metadata()?)?;
        Ok(file)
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
        self.write(self.tree(), &text)
    }

    fn tree(&self) -> PathBuf {
        self.repository.join(format!("trees/{}.json", self.commit))
    }

    /// The file that points the revision to another commit, if there is one.
    pub fn differing_ref(&self) -> Option<PathBuf> {
        let path = self.repository.join("refs").join(&self.revision);
        (path.is_file() && fs::read_to_string(&path).ok()?.trim() != self.commit).then_some(path)
    }

    /// Whether the revision points nowhere, and no link on the way could make it point elsewhere.
    pub fn lacks_ref(&self) -> bool {
        let name = self.destination(self.repository.join("refs").join(&self.revision));
        let mut parts = name.path.ancestors().take(name.chosen);
        !name.path.exists() && !parts.any(Path::is_symlink)
    }

    /// Points the revision to this commit. Offline, programs then load it, so it must have all selected files.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn publish(&self) -> io::Result<()> {
        let path = self.repository.join("refs").join(&self.revision);
        let is_right = fs::symlink_metadata(&path).is_ok_and(|found| {
            path.is_file()
                && overwrite_check::check(&path, &found).is_ok()
                && fs::read(&path).is_ok_and(|it| it == self.commit.as_bytes())
        });
        if self.revision == self.commit || is_right {
            return Ok(());
        }
        self.write(path, &self.commit)
    }

    fn write(&self, path: PathBuf, text: &str) -> io::Result<()> {
        let held = self.destination(path).hold_to_replace()?;
        replace(held.path(), |file| {
            File::create_new(file)?.write_all(text.as_bytes())
        })
    }

    /// The hub has listed the last part of `path`.
    fn output(&self, path: PathBuf) -> Destination {
        Destination {
            listed: 1,
            ..self.destination(path)
        }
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

fn target_of(path: &str, digest: &str) -> String {
    let up = "../".repeat(2 + path.matches('/').count());
    format!("{up}blobs/{digest}")
}

fn is_link_to(link: &Path, target: &str) -> bool {
    fs::read_link(link).is_ok_and(|it| it == Path::new(target))
        && fs::symlink_metadata(link).is_ok_and(|it| overwrite_check::check(link, &it).is_ok())
}

/// Replaces the held `path` with what `make` creates, atomically if the file system can.
fn replace(path: &Path, make: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if !FsCapabilities::of(path.parent().unwrap_or(path)).renames {
        let again = || fs::remove_file(path).and_then(|()| make(path));
        return match make(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => again(),
            outcome => outcome,
        };
    }
    let draft = path.with_file_name(format!(".dfnode-{:016x}", ambient::seed()));
    let done = make(&draft).and_then(|()| fs::rename(&draft, path));
    done.inspect_err(|_| drop(fs::remove_file(&draft)))
}
