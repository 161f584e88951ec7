//! What every kind of output needs.

use std::io;
use std::path::Path;

use tokio_util::sync::CancellationToken;

/// Writes up to this size are fast enough to run on the async thread.
pub(super) const QUICK_BYTES: u64 = 1024 * 1024;

/// Returns the folder that contains `path`.
pub(in crate::get) fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

/// Fails with `Interrupted` if `stop` is cancelled.
pub(super) fn check(stop: &CancellationToken) -> io::Result<()> {
    if stop.is_cancelled() {
        Err(io::ErrorKind::Interrupted.into())
    } else {
        Ok(())
    }
}
