//! Mounts and unmounts the daemon's trees. All of it blocks briefly.

use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::Path;
use std::{fs, io};

use dfnode_cluster::volumes::{FOLDER, LAYERS};
use nix::mount::{MntFlags, MsFlags, umount2};
use rustix::fs::{CWD, Mode, OFlags, openat};

/// What is at a mount point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MountState {
    Absent,
    Unmounted,
    Mounted,
}

pub(super) fn state(mount_point: &Path) -> io::Result<MountState> {
    let folder = match open(CWD, mount_point) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(MountState::Absent),
        opened => opened?,
    };
    // Every overlay has a device number of its own.
    let device = |folder: &OwnedFd| rustix::fs::fstat(folder).map(|it| it.st_dev);
    Ok(if device(&folder)? == device(&open(&folder, "..")?)? {
        MountState::Unmounted
    } else {
        MountState::Mounted
    })
}

/// Mounts the tree `name` of the data folder.
///
/// It is an overlay without an upper layer, which nobody can write. A runtime makes a read-only bind mount writable for a
/// pod that has not asked for `readOnly`.
pub(super) fn mount(data: &Path, name: &str, mount_point: &Path) -> io::Result<()> {
    // The daemon has fewer rights than this process, so neither its reply nor its links may lead elsewhere.
    if !name.bytes().all(|it| it.is_ascii_hexdigit()) {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    let tree = open(open(CWD, data.join(FOLDER))?, name)?;
    let layers = [open(&tree, LAYERS[0])?, open(&tree, LAYERS[1])?];
    let path = |layer: &OwnedFd| format!("/proc/self/fd/{}", layer.as_raw_fd());
    let options = format!("lowerdir={}", layers.each_ref().map(path).join(":"));
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let (source, kind) = (Some("dfnode"), Some("overlay"));
    nix::mount::mount(source, mount_point, kind, flags, Some(&*options)).map_err(Into::into)
}

/// Unmounts and removes a mount point, if it exists.
pub(super) fn remove(mount_point: &Path) -> io::Result<()> {
    let flags = MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW;
    loop {
        match state(mount_point)? {
            MountState::Absent => return Ok(()),
            MountState::Unmounted => return fs::remove_dir(mount_point),
            MountState::Mounted => umount2(mount_point, flags)?,
        }
    }
}

/// Opens a folder, but no link to one.
fn open(parent: impl AsFd, path: impl AsRef<Path>) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, path.as_ref(), flags, Mode::empty())?)
}
