//! The socket file: created atomically, and removed when the node stops.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use dfnode_base::disk::is_full;
use rustix::fs::{Mode, OFlags};
use tokio::net::UnixListener;

/// The local users who may connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guests {
    /// Every user. Each request is authorized by the caller's user id.
    Everybody,
    /// Only the node's user and root. Used by a node that runs for a single download.
    Owner,
}

impl Guests {
    const fn mode(self) -> u32 {
        match self {
            Self::Everybody => 0o666,
            Self::Owner => 0o600,
        }
    }
}

/// The longest socket path that the kernel accepts, excluding the terminating NUL.
const MAX_SOCKET_PATH: usize = 107;

/// Why the socket could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The folder is missing or not writable.
    #[error("cannot make the control socket {path}")]
    Io {
        /// The socket's path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A listening control socket. Dropping it removes the file.
#[derive(Debug)]
pub struct ControlListener {
    pub(super) inner: UnixListener,
    path: PathBuf,
    file: Option<(u64, u64)>,
}

impl ControlListener {
    /// Creates the socket at `path`, replacing any existing file.
    ///
    /// The caller must hold the folder's lock, which guarantees that an existing file is stale.
    ///
    /// # Errors
    ///
    /// [`ListenError`] if the file cannot be made; nothing is left behind.
    pub fn bind(path: &Path, guests: Guests) -> Result<Self, ListenError> {
        let failed = |source| ListenError::Io {
            path: path.to_owned(),
            source,
        };
        // Commands look for this name in `/proc/net/unix`, to see whether a daemon has started.
        let draft = path.with_extension(format!("sock.{}", std::process::id()));
        // A crashed process with the same process id may have left this file.
        let _ = fs::remove_file(&draft);
        let bind = || with_short_path(&draft, |short| UnixListener::bind(short));
        let inner = match bind() {
            Err(error) if is_full(error.kind()) => {
                // On a full disk, removing the stale socket may free just enough space.
                let _ = fs::remove_file(path);
                bind().map_err(failed)?
            }
            bound => bound.map_err(failed)?,
        };
        fs::set_permissions(&draft, Permissions::from_mode(guests.mode()))
            .and_then(|()| fs::rename(&draft, path))
            .map_err(|source| {
                let _ = fs::remove_file(&draft);
                failed(source)
            })?;
        Ok(Self {
            inner,
            path: path.to_owned(),
            file: identity(path),
        })
    }

    /// The socket's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ControlListener {
    fn drop(&mut self) {
        // Another node may have replaced the socket with its own.
        if self.file.is_some() && identity(&self.path) == self.file {
            // The file may already be gone.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns the device and inode numbers of the file at `path`.
fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::symlink_metadata(path)
        .ok()
        .map(|seen| (seen.dev(), seen.ino()))
}

/// Runs `with` on a path to the same file that is short enough for a socket.
pub(super) fn with_short_path<T>(
    path: &Path,
    with: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    if path.as_os_str().len() <= MAX_SOCKET_PATH {
        return with(path);
    }
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return with(path);
    };
    let folder: OwnedFd = rustix::fs::open(
        folder,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    with(
        &Path::new("/proc/self/fd")
            .join(folder.as_raw_fd().to_string())
            .join(name),
    )
}
