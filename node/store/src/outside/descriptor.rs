//! Handles other users' files without waiting for their file systems.
//!
//! On FUSE or NFS even `fstat` and `close` can block for ever.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use rustix::fs::{AtFlags, StatxFlags, makedev, statx};

/// With this many threads waiting for other users' files, the process takes no further descriptors.
const MAX_WAITING_THREADS: usize = 16;

static WAITING_THREADS: AtomicUsize = AtomicUsize::new(0);

/// A descriptor on an unknown file system. Dropping it never blocks.
#[derive(Debug)]
pub struct Descriptor(Option<OwnedFd>);

impl Descriptor {
    /// Whether the process may receive another one.
    pub fn is_welcome() -> bool {
        WAITING_THREADS.load(Ordering::Relaxed) < MAX_WAITING_THREADS
    }

    /// Returns the file if it is on the file system of `folder`.
    pub(super) fn beside(mut self, folder: &Path) -> Option<File> {
        // The kernel answers this without asking the file system's server.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = statx(self.0.as_ref()?, "", flags, StatxFlags::empty()).ok()?;
        let device = makedev(found.stx_dev_major, found.stx_dev_minor);
        let is_beside = fs::metadata(folder).ok()?.dev() == device;
        self.0.take_if(|_| is_beside).map(File::from)
    }
}

impl From<OwnedFd> for Descriptor {
    fn from(file: OwnedFd) -> Self {
        Self(Some(file))
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            run_aside(move || drop(file));
        }
    }
}

/// Runs `work`, which may never end, on a thread of its own.
pub(super) fn run_aside(work: impl FnOnce() + Send + 'static) {
    WAITING_THREADS.fetch_add(1, Ordering::Relaxed);
    let spawned = thread::Builder::new().spawn(move || {
        work();
        WAITING_THREADS.fetch_sub(1, Ordering::Relaxed);
    });
    if spawned.is_err() {
        WAITING_THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}
