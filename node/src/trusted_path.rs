//! Whether a file was put where it is by somebody whom this process trusts.
//!
//! Keys, settings and certificates say whom a node believes, so no other user may have prepared them. The modes of the
//! folders alone do not tell: `/tmp` and the volumes of many containers are open to everybody. The owners do. Root and
//! this process's own user are trusted. What belongs to somebody else is trusted where only trusted users can write to
//! the folder that holds it: one of them put it there or gave it away. Its owner is then trusted from there on down, as
//! a user is in the home that root made for him.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, PROC_SUPER_MAGIC, Stat, fstat, fstatfs, open as open_path,
    openat, readlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::ambient;

/// As many links as the kernel follows on one path.
const MAX_LINKS: usize = 40;
/// With a list of rights, the group's bit stands for all whom the list names.
const WRITE_BY_OTHERS: u32 = 0o022;
/// The owner that the kernel shows for users without a number in this process's user namespace.
const OVERFLOW_USER: u32 = 65534;
/// The map of a namespace in which every user has a number.
const ALL_USERS: [&str; 3] = ["0", "0", "4294967295"];

/// Fails if another user may have put `path` where it is, or a link or folder that leads to it.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`], with what to do about it; or why the path cannot be followed.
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
    // Somebody may have put another file there in between.
    if (opened.st_dev, opened.st_ino) != (checked.st_dev, checked.st_ino) {
        return Err(io::Error::other(
            "it was replaced while it was opened; try again",
        ));
    }
    Ok(file)
}

/// A folder on the way, or what lies at its end.
struct PathComponent {
    fd: OwnedFd,
    path: PathBuf,
    /// Whether others than its owner can put files there.
    is_common: bool,
}

impl PathComponent {
    fn new(fd: OwnedFd, path: PathBuf, found: &Stat) -> Self {
        Self {
            fd,
            path,
            is_common: found.st_mode & WRITE_BY_OTHERS != 0,
        }
    }

    /// What is called `name` there, without following a link.
    fn look_up(&self, name: &OsStr) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // As a folder first: that mounts what is mounted on demand.
        let folder = openat(&self.fd, name, flags | OFlags::DIRECTORY, Mode::empty());
        match folder {
            Err(Errno::NOTDIR | Errno::LOOP) => Ok(openat(&self.fd, name, flags, Mode::empty())?),
            opened => Ok(opened?),
        }
    }

    /// Whether files that this process makes there belong to `owner`: network shares take root for nobody.
    fn gives_files_to(&self, owner: u32) -> bool {
        let name = format!(".dfnode-{:016x}", ambient::seed());
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let Ok(made) = openat(&self.fd, &name, flags, Mode::RUSR | Mode::WUSR) else {
            return false;
        };
        let is_same = fstat(&made).is_ok_and(|made| made.st_uid == owner);
        // It is empty, and nobody else knows its name.
        let _ = unlinkat(&self.fd, &name, AtFlags::empty());
        is_same
    }
}

/// Follows `path` folder by folder, each looked up in the one that was judged before, so that nobody can swap one.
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
        judge(&last, &path, &found, &mut trusted)?;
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
            // Such a link leads to what a process has open, as a shell's `<(…)` does: often that has no path.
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

/// The names in `path`, the first one at the end.
fn names_backwards(path: &Path) -> Vec<OsString> {
    let names = path.components().rev().filter_map(|part| match part {
        Component::Normal(_) | Component::ParentDir => Some(part.as_os_str().to_owned()),
        Component::Prefix(_) | Component::RootDir | Component::CurDir => None,
    });
    names.collect()
}

/// Fails unless `path`, which lies in `folder` and was `found` there, was put there by one of `trusted`.
fn judge(
    folder: &PathComponent,
    path: &Path,
    found: &Stat,
    trusted: &mut Vec<u32>,
) -> io::Result<()> {
    let owner = found.st_uid;
    if trusted.contains(&owner) {
        return Ok(());
    }
    if folder.is_common && !folder.gives_files_to(owner) {
        let (path, folder) = (path.display(), folder.path.display());
        let remedy = if FileType::from_raw_mode(found.st_mode) == FileType::Socket {
            // A node makes its socket anew at each start.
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
    // One number for many users vouches for none of them.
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
