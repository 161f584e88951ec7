//! File systems of a test's own, and how to fill them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};

/// A small one, as XFS goes; the file is sparse.
const SHARING_BYTES: u64 = 1 << 30;

/// A file system of its own; unmounted on drop.
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// One of a few megabytes.
    pub(crate) fn small(path: &Path, mebibytes: usize) -> Self {
        fs::create_dir_all(path).unwrap();
        let size = format!("size={mebibytes}m");
        run_mount(&["-t", "tmpfs", "-o", &size, "tmpfs"], path);
        Self(path.to_owned())
    }

    /// One of a file system whose files can share what they hold, XFS or btrfs, made in the file `image`.
    pub(crate) fn sharing(kind: &str, path: &Path, image: &Path) -> Self {
        fs::create_dir_all(path).unwrap();
        File::create(image).unwrap().set_len(SHARING_BYTES).unwrap();
        let make = Command::new(format!("mkfs.{kind}"))
            .arg("-q")
            .arg(image)
            .status();
        assert!(make.unwrap().success());
        run_mount(&["-o", "loop", &image.to_string_lossy()], path);
        Self(path.to_owned())
    }

    /// What files take, without what XFS has set aside for writes to shared blocks and takes back when it likes.
    pub(crate) fn used_bytes(&self) -> u64 {
        rustix::fs::sync();
        let mut take_back = Command::new("xfs_spaceman");
        let taken = take_back.args(["-c", "prealloc -s"]).arg(&self.0).status();
        assert!(taken.unwrap().success());
        let found = rustix::fs::statvfs(&self.0).unwrap();
        (found.f_blocks - found.f_bfree) * found.f_frsize
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Lazily: a node that is about to be killed may still have files open there.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

pub(crate) fn run_mount(arguments: &[&str], path: &Path) {
    let mounted = Command::new("mount").args(arguments).arg(path).status();
    assert!(mounted.unwrap().success());
}

/// What one of the host's files is for a container that was given it alone.
pub(crate) fn bind_mount_file(file: &Path, at: &Path) -> Disk {
    fs::write(file, "old").unwrap();
    fs::write(at, "").unwrap();
    run_mount(&["--bind", &file.to_string_lossy()], at);
    Disk(at.to_owned())
}

/// A disk filled to the last byte; empty again on drop.
pub(crate) struct Ballast(PathBuf);

impl Ballast {
    /// Fills a disk of any size, if it can give room without writing.
    pub(crate) fn reserving(folder: &Path) -> Self {
        let path = folder.join("ballast");
        let file = File::create(&path).unwrap();
        let (mut at, mut step) = (0, 256 << 20);
        while step >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), at, step) {
                Ok(()) => at += step,
                Err(_) => step /= 2,
            }
        }
        rustix::fs::syncfs(&file).unwrap();
        Self(path)
    }

    /// Fills a small disk.
    pub(crate) fn in_folder(folder: &Path) -> Self {
        let path = folder.join("ballast");
        // Fails when the disk is full, which is what it is for.
        let _ = fs::write(&path, vec![1; 80 << 20]);
        Self(path)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        fs::remove_file(&self.0).unwrap();
    }
}
