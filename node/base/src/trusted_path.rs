//! Checks that no untrusted user can have planted a file.
//!
//! Keys, settings and certificates determine whom a node trusts. Folder modes alone cannot protect them, because `/tmp`
//! and many container volumes are world-writable, so the check looks at owners.
//!
//! Root and the process's own user are trusted. Another user's file is trusted if only trusted users can write to its
//! folder, since one of them must have put it there. Its owner is then trusted for the rest of the path, as with a home
//! folder that root created.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, PROC_SUPER_MAGIC, Stat, fstat, fstatfs, open as open_path,
    openat, readlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::{Warning, WarningKind, ambient};

/// The kernel's limit on symlinks in one path.
const MAX_LINKS: usize = 40;
/// With an ACL, the group bit is the mask and covers every user in the ACL.
const WRITE_BY_OTHERS: u32 = 0o022;
/// The uid that the kernel reports for users not mapped in this user namespace.
const OVERFLOW_USER: u32 = 65534;
/// The `uid_map` of a namespace that maps all users.
const ALL_USERS: [&str; 3] = ["0", "0", "4294967295"];

/// Fails if an untrusted user may have planted `path`, or a link or folder that leads to it.
///
/// # Errors
///
/// [`io::ErrorKind::PermissionDenied`] with a suggested fix, or the error from resolving the path.
pub fn check(path: &Path) -> io::Result<()> {
    follow(path).map(drop)
}

/// Opens a file to read it, if [`check`] allows its path.
///
/// # Errors
/// As [`check`], and if it cannot be opened.
pub fn open(path: &Path) -> io::Result<File> {
    let checked = fstat(follow(path)?)?;
    let file = File::open(path)?;
    let opened = fstat(&file)?;
    // The file may have been swapped after the check.
    if (opened.st_dev, opened.st_ino) != (checked.st_dev, checked.st_ino) {
        return Err(io::Error::other(
            "it was replaced while it was opened; try again",
        ));
    }
    Ok(file)
}

/// Warns if users other than its owner can write the key file at `path`.
pub fn writable_key(path: &Path) -> Option<Warning> {
    let found = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let (path, mode) = (path.display(), found.mode() & 0o777);
    (mode & WRITE_BY_OTHERS != 0).then(|| Warning {
        kind: WarningKind::Other,
        problem: format!("other users can write the key {path} (mode {mode:03o})"),
        remedy: format!("check that it is still the right key, and run `chmod 600 {path}`"),
    })
}

/// An opened component of a path.
struct PathComponent {
    fd: OwnedFd,
    path: PathBuf,
    /// Whether users other than the owner can write to it.
    is_shared: bool,
}

impl PathComponent {
    fn new(fd: OwnedFd, path: PathBuf, found: &Stat) -> Self {
        Self {
            fd,
            path,
            is_shared: found.st_mode & WRITE_BY_OTHERS != 0,
        }
    }

    /// Opens the entry `name` without following a symlink.
    fn look_up(&self, name: &OsStr) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // Try `O_DIRECTORY` first, which triggers automounts.
        let folder = openat(&self.fd, name, flags | OFlags::DIRECTORY, Mode::empty());
        match folder {
            Err(Errno::NOTDIR | Errno::LOOP) => Ok(openat(&self.fd, name, flags, Mode::empty())?),
            opened => Ok(opened?),
        }
    }

    /// Whether files that this process creates here belong to `owner`, as with NFS root squashing.
    fn gives_files_to(&self, owner: u32) -> bool {
        let name = format!(".dfnode-{:016x}", ambient::seed());
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let Ok(made) = openat(&self.fd, &name, flags, Mode::RUSR | Mode::WUSR) else {
            return false;
        };
        let is_same = fstat(&made).is_ok_and(|made| made.st_uid == owner);
        // A leftover is harmless: the file is empty and has a random name.
        let _ = unlinkat(&self.fd, &name, AtFlags::empty());
        is_same
    }
}

/// Resolves `path` one component at a time, relative to the checked parent, so that none can be swapped.
fn follow(path: &Path) -> io::Result<OwnedFd> {
    let root = open_path("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let found = fstat(&root)?;
    let mut last = PathComponent::new(root, PathBuf::from("/"), &found);
    let mut above: Vec<PathComponent> = Vec::new();
    let mut trusted = vec![0, rustix::process::geteuid().as_raw()];
    let mut names = names_backwards(&std::path::absolute(path)?);
    let mut links = 0;
    while let Some(name) = names.pop() {
        if name == ".." {
            last = above.pop().unwrap_or(last);
            continue;
        }
        let mut fd = last.look_up(&name)?;
        let mut found = fstat(&fd)?;
        let path = last.path.join(&name);
        check_owner(&last, &path, &found, &mut trusted)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Symlink {
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP.into());
            }
            if fstatfs(&last.fd)?.f_type != PROC_SUPER_MAGIC {
                let target = readlinkat(&fd, "", Vec::new())?.into_bytes();
                let target = PathBuf::from(OsString::from_vec(target));
                if target.is_absolute() {
                    above.push(last);
                    last = above.swap_remove(0);
                    above.clear();
                }
                names.extend(names_backwards(&target));
                continue;
            }
            // A `/proc` link, as from a shell's `<(…)`, refers to an open file that often has no path.
            fd = openat(
                &last.fd,
                &name,
                OFlags::PATH | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            found = fstat(&fd)?;
        }
        above.push(std::mem::replace(
            &mut last,
            PathComponent::new(fd, path, &found),
        ));
    }
    Ok(last.fd)
}

/// Returns the components of `path` in reverse order.
fn names_backwards(path: &Path) -> Vec<OsString> {
    let names = path.components().rev().filter_map(|part| match part {
        Component::Normal(_) | Component::ParentDir => Some(part.as_os_str().to_owned()),
        Component::Prefix(_) | Component::RootDir | Component::CurDir => None,
    });
    names.collect()
}

/// Fails unless a `trusted` user put `path`, whose metadata is `found`, into `folder`.
fn check_owner(
    folder: &PathComponent,
    path: &Path,
    found: &Stat,
    trusted: &mut Vec<u32>,
) -> io::Result<()> {
    let owner = found.st_uid;
    if trusted.contains(&owner) {
        return Ok(());
    }
    if folder.is_shared && !folder.gives_files_to(owner) {
        let (path, folder) = (path.display(), folder.path.display());
        let remedy = if FileType::from_raw_mode(found.st_mode) == FileType::Socket {
            // A node recreates its socket at each start, so the folder has to be fixed.
            format!("`chown {owner} {folder} && chmod 755 {folder}`, as a pod's init container can")
        } else {
            let me = rustix::process::geteuid().as_raw();
            format!("`chown -h {me} {path}`")
        };
        let what = format!(
            "{path} belongs to user {owner}, who may have prepared it for others: {folder} is open to other users. Use a copy or \
             a folder of your own; or, if that user is to be trusted here, have root run {remedy}"
        );
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    }
    // The overflow uid stands for all unmapped users, so it never becomes trusted.
    if owner != OVERFLOW_USER || has_all_users() {
        trusted.push(owner);
    }
    Ok(())
}

fn has_all_users() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| map.split_whitespace().eq(ALL_USERS))
}

#[cfg(test)]
mod tests;
