//! Tells what downloads of a shared folder have written from what belongs to the user.
//!
//! A received file is known by the nanoseconds of its time of modification. On a file system with coarser times, it is
//! read and its digest is compared.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_tracker::{TaskId, VersionId};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::file_list::{File, List};
use super::folder_scan::open_file;
use super::path_encoding::on_disk;
use crate::download_stamp;
use crate::safe_output_path::HeldPath;

/// The entries of some versions, by their paths in the folder.
pub(super) struct ReceivedEntries<'a>(BTreeMap<PathBuf, Vec<Entry<'a>>>);

enum Entry<'a> {
    Folder,
    File(&'a List, &'a File),
    Link(PathBuf),
}

impl<'a> ReceivedEntries<'a> {
    pub(super) fn of(lists: impl IntoIterator<Item = &'a List>) -> Self {
        let mut entries = BTreeMap::<_, Vec<_>>::new();
        for list in lists {
            let folders = list.folders.iter().map(|it| (&it.path, Entry::Folder));
            let files = list
                .files
                .iter()
                .map(|it| (&it.path, Entry::File(list, it)));
            let links = list
                .links
                .iter()
                .map(|it| (&it.path, Entry::Link(on_disk(&it.target))));
            for (path, entry) in folders.chain(files).chain(links) {
                entries
                    .entry(on_disk(path))
                    .or_insert_with(|| Vec::with_capacity(1))
                    .push(entry);
            }
        }
        Self(entries)
    }

    /// Counts the entries of the folder `top` that are as a download has written them.
    pub(super) fn count(&self, top: &Path) -> usize {
        let (mut left, mut count) = (vec![PathBuf::new()], 0);
        while let Some(below) = left.pop() {
            for found in fs::read_dir(top.join(&below))
                .into_iter()
                .flatten()
                .flatten()
            {
                let path = below.join(found.file_name());
                if self.has(&path, &found) {
                    left.extend(is_folder(&found).then_some(path));
                    count += 1;
                }
            }
        }
        count
    }

    /// Moves the user's entries of the folder `from` to the same place in `to`, where that is free. Both folders lie at
    /// `below` in their versions. No link is followed.
    pub(super) fn carry_over(&self, from: &Path, to: &Path, below: &Path) -> io::Result<()> {
        let (from, to) = (HeldPath::of_folder(from)?, HeldPath::of_folder(to)?);
        for found in fs::read_dir(from.path())? {
            let found = found?;
            let (path, place) = (below.join(found.file_name()), to.join(found.file_name()));
            // Whatever cannot be moved stays, and `remove` reports it.
            let _ = match fs::symlink_metadata(&place) {
                Ok(_) if is_folder(&found) => self.carry_over(&found.path(), &place, &path),
                // An unchanged file is in both versions, which spares reading it.
                Ok(new) if found.metadata().is_ok_and(|old| is_hard_link(&old, &new)) => {
                    fs::remove_file(found.path())
                }
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && !self.has(&path, &found) =>
                {
                    move_to_free(&found.path(), &place)
                }
                Ok(_) | Err(_) => Ok(()),
            };
        }
        Ok(())
    }

    /// Deletes all but the user's entries of `folder`, which lies at `below` in a version. Fails if anything is left.
    pub(super) fn remove(&self, folder: &Path, below: &Path) -> io::Result<()> {
        let held = HeldPath::of_folder(folder)?;
        for found in fs::read_dir(held.path())? {
            let found = found?;
            let path = below.join(found.file_name());
            if self.has(&path, &found) {
                // After a failure the folder is not empty, which the last step reports.
                let _ = if found.file_type()?.is_dir() {
                    self.remove(&found.path(), &path)
                } else {
                    fs::remove_file(found.path())
                };
            }
        }
        fs::remove_dir(folder)
    }

    /// Whether `found` is what a download has written at `path`.
    fn has(&self, path: &Path, found: &DirEntry) -> bool {
        let (Some(entries), Ok(kind)) = (self.0.get(path), found.file_type()) else {
            return false;
        };
        entries.iter().any(|entry| match entry {
            Entry::Folder => kind.is_dir(),
            Entry::File(list, file) => is_intact(&found.path(), list, file),
            Entry::Link(target) => fs::read_link(found.path()).is_ok_and(|it| it == *target),
        })
    }
}

/// What the stamp of a complete file is made from.
pub(super) fn stamp_of(list: &List, file: &File) -> (TaskId, VersionId) {
    let bounds = [file.offset, file.length].map(u64::to_le_bytes);
    let content = [&list.parts[file.part].digest[..], bounds.as_flattened()].concat();
    let name = TaskId::from_bytes(blake3::hash(file.path.as_bytes()).into());
    (name, VersionId::derive("share", &content))
}

/// Whether the file at `path` has the bytes of `file`. It is read only if it lacks its stamp, which a file system with
/// coarse times cannot keep, and which `touch` or a restored backup removes.
pub(super) fn is_intact(path: &Path, list: &List, file: &File) -> bool {
    let (name, version) = stamp_of(list, file);
    let has_digest = || -> io::Result<bool> {
        let mut hasher = blake3::Hasher::new();
        let digest = hasher.update_reader(open_file(path, false)?)?.finalize();
        Ok(if file.is_packed() {
            file.has_hash(&digest)
        } else {
            digest == list.parts[file.part].digest
        })
    };
    fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() == file.length)
        && (download_stamp::has(path, name, version) || has_digest().unwrap_or(false))
}

fn is_folder(found: &DirEntry) -> bool {
    found.file_type().is_ok_and(|it| it.is_dir())
}

fn is_hard_link(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.nlink() > 1 && (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn move_to_free(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS does not support the flag. A hard link never replaces a file, and renaming a folder replaces only an empty
        // one.
        Err(Errno::INVAL | Errno::NOSYS) if fs::symlink_metadata(from)?.is_dir() => {
            fs::rename(from, to)
        }
        Err(Errno::INVAL | Errno::NOSYS) => {
            fs::hard_link(from, to).and_then(|()| fs::remove_file(from))
        }
        outcome => Ok(outcome?),
    }
}
