//! Temporary file systems, and ways to fill them.

pub mod journal;
pub mod one_disk;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};

/// The size of a disk image: small for XFS. The file is sparse.
const SHARING_BYTES: u64 = 1 << 30;

/// A temporary mount; unmounted on drop.
pub struct Disk(PathBuf);

impl Disk {
    /// Mounts a tmpfs of the given size.
    pub fn small(path: &Path, mebibytes: usize) -> Self {
        fs::create_dir_all(path).unwrap();
        let size = format!("size={mebibytes}m");
        run_mount(&["-t", "tmpfs", "-o", &size, "tmpfs"], path);
        Self(path.to_owned())
    }

    /// Creates and mounts a file system with reflinks, XFS or btrfs, in the file `image`.
    pub fn sharing(kind: &str, path: &Path, image: &Path) -> Self {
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

    /// Returns the space in use, after releasing XFS's speculative copy-on-write preallocations.
    pub fn used_bytes(&self) -> u64 {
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
        // Unmount lazily: a node that is about to be killed may still have files open there.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

pub fn run_mount(arguments: &[&str], path: &Path) {
    let mounted = Command::new("mount").args(arguments).arg(path).status();
    assert!(mounted.unwrap().success());
}

/// Bind-mounts a single file, as container engines do.
pub fn bind_mount_file(file: &Path, at: &Path) -> Disk {
    fs::write(file, "old").unwrap();
    fs::write(at, "").unwrap();
    run_mount(&["--bind", &file.to_string_lossy()], at);
    Disk(at.to_owned())
}

/// A file that fills its disk completely; removed on drop.
pub struct Ballast(PathBuf);

impl Ballast {
    /// Fills a disk of any size that supports `fallocate`.
    pub fn reserving(folder: &Path) -> Self {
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
    pub fn in_folder(folder: &Path) -> Self {
        let path = folder.join("ballast");
        // The write is expected to fail once the disk is full.
        let _ = fs::write(&path, vec![1; 80 << 20]);
        Self(path)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        fs::remove_file(&self.0).unwrap();
    }
}
