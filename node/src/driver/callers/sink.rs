//! The destination of a download that bypasses the cache: an unlinked file, or a pipe to the caller.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_api::get::{CacheFile, GetError};
use dfnode_base::ambient;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::disk::is_full;
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;

/// The destination of a download's bytes.
pub(super) enum Sink {
    /// Keeps all bytes on disk until the caller has read them.
    File {
        written: Arc<File>,
        shown: Arc<File>,
    },
    /// Needs no disk space.
    Pipe(Pipe),
}

/// A pipe whose other end the caller holds.
pub(super) struct Pipe {
    sender: pipe::Sender,
    shown: Arc<File>,
}

impl Sink {
    /// Creates an unlinked file in `folder`. The caller gets a read-only descriptor.
    pub(super) async fn file(folder: &Path) -> Result<Self, GetError> {
        let folder = folder.to_owned();
        let made = spawn_blocking(move || unlinked_file(&folder)).await;
        let (written, shown) = made
            .map_err(io::Error::other)
            .and_then(|made| made)
            .map_err(of_disk)?;
        Ok(Self::File {
            written: Arc::new(written),
            shown: Arc::new(shown),
        })
    }

    pub(super) fn pipe() -> Result<Self, GetError> {
        let (sender, receiver) = pipe::pipe().map_err(of_disk)?;
        let shown = receiver.into_blocking_fd().map_err(of_disk)?;
        Ok(Self::Pipe(Pipe {
            sender,
            shown: Arc::new(File::from(shown)),
        }))
    }

    /// The descriptor that the caller reads from.
    pub(super) fn shown(&self) -> CacheFile {
        CacheFile(Arc::clone(match self {
            Self::File { shown, .. } => shown,
            Self::Pipe(pipe) => &pipe.shown,
        }))
    }

    /// Whether `Started` may be repeated to report a stream's final length. The reader of a pipe would start over.
    pub(super) const fn may_be_shown_again(&self) -> bool {
        matches!(self, Self::File { .. })
    }

    /// Writes `bytes` at offset `at`, which follows the last write.
    ///
    /// `tell` is called before a write to a pipe, and after a write to a file.
    pub(super) async fn write(
        &mut self,
        at: u64,
        bytes: Bytes,
        tell: impl FnOnce() -> Result<(), GetError>,
    ) -> Result<(), GetError> {
        match self {
            Self::File { written, .. } => {
                let file = Arc::clone(written);
                let written = spawn_blocking(move || file.write_all_at(&bytes, at)).await;
                written
                    .map_err(io::Error::other)
                    .and_then(|written| written)
                    .map_err(of_disk)?;
                tell()
            }
            Self::Pipe(pipe) => {
                // The caller reads only announced bytes, so announcing them after the write would deadlock.
                tell()?;
                // The write fails only if the caller has left.
                let written = pipe.sender.write_all(&bytes).await;
                written.map_err(|_| GetError::Cancelled)
            }
        }
    }
}

/// Creates an unlinked file and returns its write and read descriptors.
fn unlinked_file(folder: &Path) -> io::Result<(File, File)> {
    let path = folder.join(format!("direct-{:016x}", ambient::seed()));
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    let shown = File::open(&path);
    std::fs::remove_file(&path)?;
    Ok((written, shown?))
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn of_disk(error: io::Error) -> GetError {
    if is_full(error.kind()) {
        GetError::NoSpace
    } else {
        internal(&error)
    }
}

pub(super) fn internal(error: &impl ToString) -> GetError {
    GetError::Internal {
        what: error.to_string(),
    }
}
