//! Handles other users' files without waiting for their file systems.
//!
//! On FUSE or NFS even `fstat` and `close` can block for ever.

use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use rustix::fs::{AtFlags, FileType, StatxFlags, fcntl_get_seals, major, makedev, minor, statx};

/// With this many threads waiting for other users' files, the process takes no further descriptors.
const MAX_WAITING_THREADS: usize = 16;

static WAITING_THREADS: AtomicUsize = AtomicUsize::new(0);

/// A descriptor on an unknown file system. Dropping it never blocks.
#[derive(Debug)]
pub struct UntrustedFd(Option<File>);

impl UntrustedFd {
    /// Whether the process may receive another descriptor. It may not while too many threads wait for users' files.
    pub fn is_welcome() -> bool {
        WAITING_THREADS.load(Ordering::Relaxed) < MAX_WAITING_THREADS
    }

    /// The file's device and type. The kernel knows these without asking the file system's server.
    pub fn device_and_type(&self) -> Option<(u64, FileType)> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = statx(self, "", flags, StatxFlags::TYPE).ok()?;
        let device = makedev(found.stx_dev_major, found.stx_dev_minor);
        Some((device, FileType::from_raw_mode(found.stx_mode.into())))
    }

    /// Returns the file if it is on the file system of `folder`.
    pub fn beside(self, folder: &Path) -> Option<File> {
        self.on_device(fs::metadata(folder).ok()?.dev())
    }

    /// Returns the file if it is on `device`.
    pub fn on_device(mut self, device: u64) -> Option<File> {
        let is_there = self.device_and_type()?.0 == device;
        self.0.take_if(|_| is_there)
    }

    /// The file's device, if that has ext4, XFS or tmpfs. Unlike `fstatfs`, this does not ask the file system.
    pub fn local_device(&self) -> Option<u64> {
        let (device, _) = self.device_and_type()?;
        // Only files in memory have seals.
        if fcntl_get_seals(self).is_ok() {
            return Some(device);
        }
        // The table of mounts would lack those that a sandbox hides from this process.
        let link = format!("/sys/dev/block/{}:{}", major(device), minor(device));
        let disk = fs::read_link(link).ok()?;
        let name = disk.file_name()?;
        let is_in = |driver: &str| Path::new(driver).join(name).exists();
        (is_in("/sys/fs/ext4") || is_in("/sys/fs/xfs")).then_some(device)
    }

    /// The file. Any use of it may block.
    pub const fn file(&self) -> &File {
        self.0.as_ref().expect("it is taken only with `self`")
    }
}

impl AsFd for UntrustedFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file().as_fd()
    }
}

impl PartialEq for UntrustedFd {
    fn eq(&self, other: &Self) -> bool {
        self.file().as_raw_fd() == other.file().as_raw_fd()
    }
}

impl Eq for UntrustedFd {}

impl From<OwnedFd> for UntrustedFd {
    fn from(file: OwnedFd) -> Self {
        Self(Some(file.into()))
    }
}

impl Drop for UntrustedFd {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            run_aside(move || drop(file));
        }
    }
}

/// Whether a user's program serves the file's file system. This may block.
///
/// # Errors
/// If the file system does not say.
pub fn is_on_fuse(file: &File) -> std::io::Result<bool> {
    const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;
    Ok(rustix::fs::fstatfs(file)?.f_type == FUSE_SUPER_MAGIC)
}

/// Runs `work`, which may never end, on a thread of its own.
pub fn run_aside(work: impl FnOnce() + Send + 'static) {
    WAITING_THREADS.fetch_add(1, Ordering::Relaxed);
    let spawned = thread::Builder::new().spawn(move || {
        work();
        WAITING_THREADS.fetch_sub(1, Ordering::Relaxed);
    });
    if spawned.is_err() {
        WAITING_THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}
