//! The receiver's folder. A version is built beside it, and then takes its place in one step.
//!
//! `.NAME.dfnode/` beside the folder holds the draft, and the list of the present version. That list and the files'
//! [stamps](crate::stamp) show that replacing the folder loses nothing of the user's.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use dfnode_base::ambient;
use dfnode_tracker::{TaskId, VersionId};
use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use rustix::io::Errno;

use super::list::MODE_BITS;
use super::received::Received;
use super::{File, List, Unpacker, at, invalid};
use crate::destination::{HeldPath, real};
use crate::stamp;

const LIST: &str = "list";
/// The list of the version that is being put in place. While it exists, the draft may be the replaced version.
const NEXT: &str = "next";
const LOCK: &str = "lock";
const DRAFT: &str = "draft";
const OLD: &str = "old";
/// The receiver can always enter and empty a folder.
const OWNER_BITS: u32 = 0o700;

/// A folder that this process alone writes. Dropping it removes the draft.
#[derive(Debug)]
pub struct OutputFolder {
    path: PathBuf,
    /// The owner of the folder above could replace this one with a link.
    side: HeldPath,
    kept: Vec<PathBuf>,
    lock: fs::File,
    present: Option<List>,
    /// The permission bits that the user's umask leaves.
    allowed: u32,
}

/// Where a file goes, and what marks it as complete.
#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) path: PathBuf,
    pub(super) mode: u32,
    stamp: (TaskId, VersionId),
}

/// What the stamp of a complete file is made from.
pub(super) fn stamp_of(list: &List, file: &File) -> (TaskId, VersionId) {
    let bounds = [file.offset, file.length].map(u64::to_le_bytes);
    let content = [&list.parts[file.part].digest[..], bounds.as_flattened()].concat();
    let name = TaskId::from_bytes(blake3::hash(file.path.as_bytes()).into());
    (name, VersionId::derive("share", &content))
}

impl Place {
    fn of(folder: &Path, list: &List, file: &File) -> Self {
        Self {
            path: folder.join(&file.path),
            mode: file.mode,
            stamp: stamp_of(list, file),
        }
    }

    fn is_stamped(&self) -> bool {
        stamp::has(&self.path, self.stamp.0, self.stamp.1)
    }

    pub(super) fn stamp(&self) -> io::Result<()> {
        stamp::set(&self.path, self.stamp.0, self.stamp.1)
    }
}

impl OutputFolder {
    /// Takes the folder at `path`, which need not exist and must not be a link. Returns `None` while another process has it.
    ///
    /// # Errors
    /// If it cannot be replaced, or holds anything that no earlier download wrote.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        let (path, side) = locate(path)?;
        let (side, lock) = match lock(&side) {
            // The last holder has just removed the folder.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            lock => lock.map_err(at(&side))?,
        };
        let mut target = Self {
            present: None,
            path,
            side,
            lock,
            allowed: 0,
            kept: Vec::new(),
        };
        target.kept = target.clear()?;
        target.find_present()?;
        fs::create_dir(target.draft()).map_err(at(&target.draft()))?;
        target.allowed = fs::metadata(target.draft())?.mode() & MODE_BITS;
        Ok(Some(target))
    }

    /// The list of the version that the folder was given last.
    pub const fn present(&self) -> Option<&List> {
        self.present.as_ref()
    }

    /// Where the user's files are that an interrupted [switch](Self::switch) had left in the replaced version.
    pub fn kept(&self) -> &[PathBuf] {
        &self.kept
    }

    /// Whether the folder is exactly `list`.
    pub fn holds(&self, list: &List) -> bool {
        let entries = list.folders.len() + list.files.len() + list.links.len();
        self.present() == Some(list) && self.count_own_entries().ok().flatten() == Some(entries)
    }

    /// Makes the draft's folders, and links the files that the present version has too. Returns the others.
    ///
    /// # Errors
    /// If a folder cannot be made.
    pub fn begin<'a>(&self, list: &'a List) -> io::Result<Vec<&'a File>> {
        let draft = self.draft();
        for folder in &list.folders {
            let path = draft.join(&folder.path);
            let made = DirBuilder::new()
                .mode(folder.mode | OWNER_BITS)
                .create(&path);
            made.map_err(at(&path))?;
        }
        let present = self.present.as_ref().map(List::by_path).unwrap_or_default();
        let is_linked = |file: &File| {
            let has_mode = |it: fs::Metadata| it.mode() & MODE_BITS == file.mode & self.allowed;
            present.contains_key(file.path.as_str()) && {
                let old = Place::of(&self.path, list, file);
                old.is_stamped()
                    && fs::symlink_metadata(&old.path).is_ok_and(has_mode)
                    && fs::hard_link(&old.path, draft.join(&file.path)).is_ok()
            }
        };
        Ok(list.files.iter().filter(|file| !is_linked(file)).collect())
    }

    /// Where to write a file that is a part of its own.
    pub fn path_of(&self, file: &File) -> PathBuf {
        self.draft().join(&file.path)
    }

    /// Completes a file that was written to [its path](Self::path_of).
    ///
    /// # Errors
    /// If its mode or time cannot be set.
    pub fn complete(&self, list: &List, file: &File) -> io::Result<()> {
        let place = Place::of(&self.draft(), list, file);
        let mode = Permissions::from_mode(file.mode & self.allowed);
        let done = fs::set_permissions(&place.path, mode).and_then(|()| place.stamp());
        done.map_err(at(&place.path))
    }

    /// The writer of `files`, which lie in one pack.
    pub fn unpacker(&self, list: &List, files: &[&File]) -> Unpacker {
        let draft = self.draft();
        let place = |it: &&File| {
            (
                it.offset..it.offset + it.length,
                Place::of(&draft, list, it),
            )
        };
        Unpacker::new(files.iter().map(place).collect())
    }

    /// Puts the complete draft in the folder's place. Returns where the files are that the user wrote at that moment.
    ///
    /// # Errors
    /// If the user has written to the folder before, which is then unchanged, or if the disk fails.
    pub fn switch(self, list: &List) -> io::Result<Vec<PathBuf>> {
        let (draft, next) = (self.draft(), self.side.join(NEXT));
        // Links come last, so that nothing is written through one.
        for link in &list.links {
            let path = draft.join(&link.path);
            symlink(&link.target, &path).map_err(at(&path))?;
        }
        fs::write(&next, list.encode()).map_err(at(&next))?;
        // After a failure the draft has never been the user's folder.
        self.put_in_place(&draft)
            .inspect_err(|_| drop(fs::remove_file(&next)))?;
        let kept = self.clear()?;
        fs::rename(next, self.side.join(LIST))?;
        Ok(kept)
    }

    fn put_in_place(&self, draft: &Path) -> io::Result<()> {
        if !fs::read_dir(&self.path).is_ok_and(|mut entries| entries.next().is_some()) {
            // This fails if the folder has got an entry meanwhile.
            return fs::rename(draft, &self.path).map_err(at(&self.path));
        }
        // Otherwise a power failure could replace a complete version with truncated files.
        syncfs(&self.lock)?;
        self.count_own_entries()?;
        self.exchange(draft).map_err(at(&self.path))
    }

    fn read_list(&self, name: &str) -> Option<List> {
        List::parse(&fs::read(self.side.join(name)).ok()?).ok()
    }

    /// Reads the list of what the folder holds. The last process may have died just after its exchange.
    fn find_present(&mut self) -> io::Result<()> {
        let next = self.side.join(NEXT);
        self.present = self.read_list(LIST);
        let Err(refusal) = self.count_own_entries() else {
            return if next.exists() {
                fs::remove_file(next)
            } else {
                Ok(())
            };
        };
        self.present = self.read_list(NEXT);
        self.count_own_entries().map_err(|_| refusal)?;
        fs::rename(next, self.side.join(LIST))
    }

    fn exchange(&self, draft: &Path) -> io::Result<()> {
        match renameat_with(CWD, draft, CWD, &self.path, RenameFlags::EXCHANGE) {
            // NFS cannot exchange, so the folder is missing for a moment.
            Err(Errno::INVAL | Errno::NOSYS) => {
                let old = self.side.join(OLD);
                fs::rename(&self.path, &old)?;
                fs::rename(draft, &self.path).inspect_err(|_| drop(fs::rename(old, &self.path)))
            }
            outcome => Ok(outcome?),
        }
    }

    fn draft(&self) -> PathBuf {
        self.side.join(DRAFT)
    }

    /// Removes the draft and the replaced version. A program may have written to that version since it was last checked,
    /// so whatever no download wrote is moved beside the folder. Returns where.
    fn clear(&self) -> io::Result<Vec<PathBuf>> {
        let (next, mut kept) = (self.read_list(NEXT), Vec::new());
        if next.is_none() {
            // What is left is moved away below.
            let _ = fs::remove_dir_all(self.draft());
        }
        for folder in [DRAFT, OLD].map(|name| self.side.join(name)) {
            if fs::symlink_metadata(&folder).is_err() {
                continue;
            }
            let last = self.read_list(LIST);
            let received = Received::of(last.iter().chain(&next));
            if received.remove(&folder, Path::new("")).is_err() {
                let mut beside = self.path.clone().into_os_string();
                beside.push(format!(".kept-{:08x}", ambient::seed() >> 32));
                fs::rename(&folder, &beside).map_err(at(&folder))?;
                kept.push(beside.into());
            }
        }
        Ok(kept)
    }

    /// Counts the folder's entries, if it exists. Fails at one that is not of the present version.
    fn count_own_entries(&self) -> io::Result<Option<usize>> {
        let count = || Received::of(&self.present).count(&self.path);
        self.path.try_exists()?.then(count).transpose()
    }
}

impl Drop for OutputFolder {
    fn drop(&mut self) {
        // The next download clears what is left.
        if self.read_list(NEXT).is_none() {
            let _ = fs::remove_dir_all(self.draft());
        }
        if !self.side.join(LIST).exists() {
            let lock = real(&self.side.join(LOCK));
            let _ = fs::remove_file(self.side.join(LOCK))
                .and_then(|()| lock.parent().map_or(Ok(()), fs::remove_dir));
        }
    }
}

/// Makes and locks the hidden folder. NFS locks only a file that is open for writing.
fn lock(side: &Path) -> io::Result<(HeldPath, fs::File)> {
    if let Err(error) = DirBuilder::new().mode(OWNER_BITS).create(side)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(io::Error::other(error));
    }
    let foreign = || {
        let what = "it is no folder of yours; name another output with -o";
        io::Error::new(ErrorKind::InvalidInput, what)
    };
    let side = match HeldPath::of_folder(side) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Err(foreign()),
        side => side?,
    };
    if fs::metadata(side.path())?.uid() != rustix::process::geteuid().as_raw() {
        return Err(foreign());
    }
    let lock = fs::File::create(side.join(LOCK))?;
    lock.try_lock()?;
    if lock.metadata()?.nlink() == 0 {
        return Err(ErrorKind::NotFound.into());
    }
    Ok((side, lock))
}

/// The absolute path of the folder, and that of the hidden one beside it.
fn locate(given: &Path) -> io::Result<(PathBuf, PathBuf)> {
    let path: PathBuf = std::path::absolute(given)?.components().collect();
    let fixed = || {
        invalid(
            given,
            "cannot be replaced as a whole; name a folder in it with -o",
        )
    };
    let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(fixed)?;
    fs::create_dir_all(parent).map_err(at(parent))?;
    if let Ok(found) = fs::symlink_metadata(&path) {
        if !found.is_dir() {
            return Err(invalid(given, "is no folder; name another with -o"));
        }
        let is_current = std::env::current_dir().is_ok_and(|it| it.starts_with(&path));
        if is_current || found.dev() != fs::metadata(parent)?.dev() {
            return Err(fixed());
        }
    }
    let side = OsString::from_iter([".".as_ref(), name, ".dfnode".as_ref()]);
    let side = parent.join(side);
    Ok((path, side))
}
