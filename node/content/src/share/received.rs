//! Tells what downloads of a shared folder have written from what belongs to the user.

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};

use super::output::stamp_of;
use super::{File, List, at, invalid};
use crate::destination::HeldPath;
use crate::stamp;

/// The entries of some versions, by their paths in the folder.
pub(super) struct Received<'a>(BTreeMap<&'a Path, Vec<Entry<'a>>>);

enum Entry<'a> {
    Folder,
    File(&'a List, &'a File),
    Link(&'a Path),
}

impl<'a> Received<'a> {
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
                .map(|it| (&it.path, Entry::Link(Path::new(&it.target))));
            for (path, entry) in folders.chain(files).chain(links) {
                entries
                    .entry(Path::new(path))
                    .or_insert_with(|| Vec::with_capacity(1))
                    .push(entry);
            }
        }
        Self(entries)
    }

    /// Counts the entries of the folder `top`. Fails at one that is the user's.
    pub(super) fn count(&self, top: &Path) -> io::Result<usize> {
        let (mut left, mut count) = (vec![PathBuf::new()], 0);
        while let Some(below) = left.pop() {
            let folder = top.join(&below);
            for found in fs::read_dir(&folder).map_err(at(&folder))? {
                let found = found?;
                let path = below.join(found.file_name());
                if !self.has(&path, &found) {
                    let what = "has been changed, or is not from an earlier download of a share, and would be lost; move it, or name another folder with -o";
                    return Err(invalid(&found.path(), what));
                }
                left.extend(found.file_type()?.is_dir().then_some(path));
                count += 1;
            }
        }
        Ok(count)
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
            Entry::File(list, file) => {
                let (name, version) = stamp_of(list, file);
                kind.is_file() && stamp::has(&found.path(), name, version)
            }
            Entry::Link(target) => fs::read_link(found.path()).is_ok_and(|it| it == *target),
        })
    }
}
