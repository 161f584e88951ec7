//! The receiver's folder. A version is built beside it, and then takes its place in one step.
//!
//! `.NAME.dfnode/` beside the folder holds the draft, and the list of the present version. That list tells the
//! user's files from the received ones. The user's move into the next version, or beside it if they have no place there.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfnode_base::ambient;
use dfnode_tracker::{TaskId, VersionId};
use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use rustix::io::Errno;

use super::downloaded_files::{ReceivedEntries, is_intact, stamp_of};
use super::file_list::MODE_BITS;
use super::path_encoding::on_disk;
use super::{File, List, Unpacker, at, invalid};
use crate::download_stamp;
use crate::overwrite_check::{OWNER_BITS, check, copy_permissions};
use crate::safe_output_path::{HeldPath, real};

const LIST: &str = "list";
/// The list of the version that is being put in place. While it exists, the draft may be the replaced version.
const NEXT: &str = "next";
const LOCK: &str = "lock";
const DRAFT: &str = "draft";
const OLD: &str = "old";

/// A folder that this process alone writes. Dropping it removes the draft.
#[derive(Debug)]
pub struct OutputFolder {
    path: PathBuf,
    /// The owner of the folder above could replace this one with a link.
    side: HeldPath,
    kept: Vec<PathBuf>,
    lock: fs::File,
    present: Option<List>,
    /// The draft's links to files of the present version, with their times of modification.
    linked: Vec<(PathBuf, SystemTime)>,
    /// The permission bits that the user's umask, or the default ACL, leaves in the top folder and in each replaced one.
    allowed: BTreeMap<PathBuf, u32>,
}

/// Where a file goes, and what marks it as complete.
#[derive(Debug, Clone)]
pub(super) struct FileDestination {
    pub(super) path: PathBuf,
    pub(super) mode: u32,
    stamp: (TaskId, VersionId),
}

impl FileDestination {
    fn of(folder: &Path, list: &List, file: &File) -> Self {
        Self {
            path: folder.join(on_disk(&file.path)),
            mode: file.mode,
            stamp: stamp_of(list, file),
        }
    }

    /// Sets the stamp, a second before the file's time.
    pub(super) fn stamp(&self) {
        // Without it the file is recognized by its digest.
        let _ = download_stamp::set(&self.path, self.stamp.0, self.stamp.1);
    }
}

impl OutputFolder {
    /// Takes the folder at `path`, which need not exist and must not be a link. Returns `None` while another process has it.
    ///
    /// # Errors
    /// If it cannot be replaced, or is neither empty nor from an earlier download.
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
            linked: Vec::new(),
            path,
            side,
            lock,
            allowed: BTreeMap::new(),
            kept: Vec::new(),
        };
        target.kept = target.clear()?;
        target.find_present()?;
        target.check_replaceable()?;
        fs::create_dir(target.draft()).map_err(at(&target.draft()))?;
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

    /// Whether the folder has all of `list`, and besides only what the user has added.
    pub fn holds(&self, list: &List) -> bool {
        let entries = list.folders.len() + list.files.len() + list.links.len();
        self.present() == Some(list) && ReceivedEntries::of([list]).count(&self.path) == entries
    }

    /// Makes the draft's folders, and links the files that the present version has too. Returns the others.
    ///
    /// # Errors
    /// If a folder cannot be made, or cannot be given the permissions of the one that it replaces.
    pub fn begin<'a>(&mut self, list: &'a List) -> io::Result<Vec<&'a File>> {
        let (draft, mut replaced) = (self.draft(), BTreeSet::new());
        // Each folder has its group and its default ACL before anything is made in it.
        self.keep_permissions(PathBuf::new(), 0, &mut replaced)?;
        let allowed = allowed_in(&draft).map_err(at(&draft))?;
        self.allowed.insert(PathBuf::new(), allowed);
        let closed = self.closed_bits(list);
        for (folder, closed) in list.folders.iter().zip(closed) {
            let below = on_disk(&folder.path);
            let path = draft.join(&below);
            let made = DirBuilder::new()
                .mode(folder.mode | OWNER_BITS)
                .create(&path);
            made.map_err(at(&path))?;
            self.keep_permissions(below.clone(), closed, &mut replaced)?;
            if replaced.contains(&below) {
                let allowed = allowed_in(&path).map_err(at(&path))?;
                self.allowed.insert(below, allowed);
            }
        }
        let Some(present) = &self.present else {
            return Ok(list.files.iter().collect());
        };
        let (by_path, mut linked) = (present.by_path(), Vec::new());
        let mut link = |file: &File| {
            let path = on_disk(&file.path);
            let (old, new) = (self.path.join(&path), draft.join(&path));
            let (listed, found) = (
                by_path.get(file.path.as_str())?,
                fs::symlink_metadata(&old).ok()?,
            );
            let time = found.modified().ok()?;
            let is_linked = stamp_of(present, listed) == stamp_of(list, file)
                && found.mode() & MODE_BITS == self.mode_of(file)
                && is_intact(&old, list, file)
                && fs::hard_link(&old, new).is_ok();
            is_linked.then(|| linked.push((path, time)))
        };
        let missing = list.files.iter().filter(|file| link(file).is_none());
        let missing = missing.collect();
        self.linked.extend(linked);
        Ok(missing)
    }

    /// Where to write a file that is a part of its own.
    pub fn path_of(&self, file: &File) -> PathBuf {
        self.draft().join(on_disk(&file.path))
    }

    /// Completes a file that was written to [its path](Self::path_of).
    ///
    /// # Errors
    /// If its mode cannot be set.
    pub fn complete(&self, list: &List, file: &File) -> io::Result<()> {
        let place = FileDestination::of(&self.draft(), list, file);
        let mode = Permissions::from_mode(self.mode_of(file));
        place.stamp();
        match fs::set_permissions(&place.path, mode) {
            // The file system has no modes.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::Unsupported
                ) =>
            {
                Ok(())
            }
            done => done.map_err(at(&place.path)),
        }
    }

    /// The writer of `files`, which lie in one pack.
    pub fn unpacker(&self, list: &List, files: &[&File]) -> Unpacker {
        let draft = self.draft();
        let place = |it: &&File| {
            (
                it.offset..it.offset + it.length,
                FileDestination::of(&draft, list, it),
            )
        };
        Unpacker::new(files.iter().map(place).collect())
    }

    /// Puts the complete draft in the folder's place. Returns where the user's files are that have no place in it.
    ///
    /// # Errors
    /// If the user has meanwhile written into a file that both versions have, or if the disk fails.
    pub fn switch(self, list: &List) -> io::Result<Vec<PathBuf>> {
        let (draft, next) = (self.draft(), self.side.join(NEXT));
        self.separate_times(list);
        // Links come last, so that nothing is written through one.
        for link in &list.links {
            let path = draft.join(on_disk(&link.path));
            symlink(on_disk(&link.target), &path).map_err(at(&path))?;
        }
        // The user may have closed a folder during the download.
        let mut replaced = BTreeSet::new();
        self.keep_permissions(PathBuf::new(), 0, &mut replaced)?;
        for (folder, closed) in list.folders.iter().zip(self.closed_bits(list)) {
            self.keep_permissions(on_disk(&folder.path), closed, &mut replaced)?;
        }
        // After a failure the draft has never been the user's folder.
        fs::write(&next, list.encode())
            .map_err(at(&next))
            .and_then(|()| self.put_in_place(&draft))
            .inspect_err(|_| drop(fs::remove_file(&next)))?;
        let kept = self.clear()?;
        fs::rename(next, self.side.join(LIST))?;
        Ok(kept)
    }

    /// The mode that `file` gets in its folder.
    fn mode_of(&self, file: &File) -> u32 {
        let path = on_disk(&file.path);
        let allowed = path.ancestors().skip(1).find_map(|it| self.allowed.get(it));
        file.mode & allowed.copied().unwrap_or(0)
    }

    /// For each folder of `list`, the rights that the sharer has taken from group and others since the present version.
    fn closed_bits(&self, list: &List) -> Vec<u32> {
        let folders = self.present.iter().flat_map(|it| &it.folders);
        let before: BTreeMap<_, _> = folders.map(|it| (&it.path, it.mode)).collect();
        let modes = list
            .folders
            .iter()
            .map(|it| (before.get(&it.path), it.mode));
        modes
            .map(|(before, now)| before.map_or(0, |before| before & !now & !OWNER_BITS))
            .collect()
    }

    /// Gives the draft's folder at `below` the owner and the permissions of the one that it replaces, without the `closed`
    /// ones. `replaced` has the folders above that replace one, so that no link leads to the old folder.
    fn keep_permissions(
        &self,
        below: PathBuf,
        closed: u32,
        replaced: &mut BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let old: PathBuf = self.path.join(&below).components().collect();
        // Another user's folder inside a sticky output is skipped: its permissions are not copied, and it does not fail
        // the download.
        let passes_on = |found: fs::Metadata| {
            found.is_dir() && (below.parent().is_none() || check(&old, &found).is_ok())
        };
        if below.parent().is_none_or(|above| replaced.contains(above))
            && fs::symlink_metadata(&old).is_ok_and(passes_on)
        {
            let keep = || -> io::Result<()> {
                let new = fs::File::open(self.draft().join(&below))?;
                copy_permissions(&new, &old)?;
                if closed != 0 {
                    // Some file systems have fixed permissions.
                    let _ = new
                        .set_permissions(Permissions::from_mode(new.metadata()?.mode() & !closed));
                }
                Ok(())
            };
            keep().map_err(at(&old))?;
            replaced.insert(below);
        }
        Ok(())
    }

    /// Makes each new file's modification time differ, in whole seconds, from that of the file that it replaces. Python
    /// would otherwise keep using the bytecode that it compiled from the old file.
    fn separate_times(&self, list: &List) {
        let draft = self.draft();
        for file in &list.files {
            if let Ok(old) = fs::symlink_metadata(self.path.join(on_disk(&file.path)))
                && let place = FileDestination::of(&draft, list, file)
                && let Ok(new) = fs::symlink_metadata(&place.path)
                && new.nlink() == 1
                && new.mtime() == old.mtime()
            {
                place.stamp();
            }
        }
    }

    fn has_entries(&self) -> bool {
        fs::read_dir(&self.path).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Fails if the folder has entries but is not from an earlier download, or if the user has changed a file that the
    /// draft shares with the folder by a hard link.
    fn check_replaceable(&self) -> io::Result<()> {
        if self.present.is_none() && self.has_entries() {
            let what = "is not empty, and is not from an earlier download of a share; move it, or name another folder with -o";
            return Err(invalid(&self.path, what));
        }
        for (path, time) in &self.linked {
            if fs::symlink_metadata(self.draft().join(path))?.modified()? != *time {
                let what = "it was changed during the download; run the same command again";
                return Err(at(&self.path.join(path))(io::Error::other(what)));
            }
        }
        Ok(())
    }

    fn put_in_place(&self, draft: &Path) -> io::Result<()> {
        if !self.has_entries() {
            // This fails if the folder has got an entry meanwhile.
            return fs::rename(draft, &self.path).map_err(at(&self.path));
        }
        // Otherwise a power failure could replace a complete version with truncated files.
        syncfs(&self.lock)?;
        self.check_replaceable()?;
        self.exchange(draft).map_err(at(&self.path))
    }

    fn read_list(&self, name: &str) -> Option<List> {
        List::parse(&fs::read(self.side.join(name)).ok()?).ok()
    }

    /// Reads the list of what the folder holds. The last process may have died just after its exchange.
    fn find_present(&mut self) -> io::Result<()> {
        let next = self.side.join(NEXT);
        self.present = self.read_list(LIST);
        if !next.exists() {
            return Ok(());
        }
        let later = self.read_list(NEXT);
        if ReceivedEntries::of(&later).count(&self.path)
            <= ReceivedEntries::of(&self.present).count(&self.path)
        {
            return fs::remove_file(next);
        }
        self.present = later;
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

    /// Removes the draft and the replaced version. Whatever no download wrote there is moved into the folder,
    /// or else beside it. Returns the places beside it.
    fn clear(&self) -> io::Result<Vec<PathBuf>> {
        let (next, mut kept) = (self.read_list(NEXT), Vec::new());
        if !self.side.join(NEXT).exists() {
            // What is left is moved away below.
            let _ = fs::remove_dir_all(self.draft());
        }
        for folder in [DRAFT, OLD].map(|name| self.side.join(name)) {
            if fs::symlink_metadata(&folder).is_err() {
                continue;
            }
            let last = self.read_list(LIST);
            let received = ReceivedEntries::of(last.iter().chain(&next));
            if next.is_some() {
                // What is left is moved away below.
                let _ = received.carry_over(&folder, &self.path, Path::new(""));
            }
            if received.remove(&folder, Path::new("")).is_err() {
                let mut beside = self.path.clone().into_os_string();
                beside.push(format!(".kept-{:08x}", ambient::seed() >> 32));
                fs::rename(&folder, &beside).map_err(at(&folder))?;
                kept.push(beside.into());
            }
        }
        Ok(kept)
    }
}

impl Drop for OutputFolder {
    fn drop(&mut self) {
        // The next download clears what is left.
        if !self.side.join(NEXT).exists() {
            let _ = fs::remove_dir_all(self.draft());
        }
        if !self.side.join(LIST).exists() {
            let lock = real(&self.side.join(LOCK));
            let _ = fs::remove_file(self.side.join(LOCK))
                .and_then(|()| lock.parent().map_or(Ok(()), fs::remove_dir));
        }
    }
}

/// The permission bits that a new entry of an empty folder can get.
fn allowed_in(folder: &Path) -> io::Result<u32> {
    let probe = folder.join("probe");
    fs::create_dir(&probe)?;
    let mode = fs::metadata(&probe)?.mode();
    fs::remove_dir(probe).map(|()| mode & MODE_BITS)
}

/// Makes and locks the hidden folder, which keeps all other users from the draft. NFS locks only a file that is open for writing.
fn lock(side: &Path) -> io::Result<(HeldPath, fs::File)> {
    if let Err(error) = DirBuilder::new().mode(OWNER_BITS).create(side)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(io::Error::other(error));
    }
    let foreign = || {
        let what = "it is not a folder that you own; name another output with -o";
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
            return Err(invalid(given, "is not a folder; name another with -o"));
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
