//! Tasks that a newer release stored, and this one cannot read.
//!
//! The cache survives a downgrade: such a task is left unchanged, counts against the quota and is evicted like any
//! other. It is replaced only if the same task is requested from this release.
//!
//! The files of a held task that cannot be restored are kept in the same way.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The unit of the blocks that `stat` counts.
const DISK_BLOCK_BYTES: u64 = 512;

/// The files of an unreadable task.
pub(crate) struct NewerTask {
    pub(crate) files: BTreeSet<PathBuf>,
    /// Their disk usage. Incomplete files are sparse.
    pub(crate) bytes: u64,
    /// Their modification time in milliseconds since 1970. It stands in for the unreadable last-use time.
    pub(crate) used_at_ms: u64,
}

impl NewerTask {
    pub(crate) fn of(files: BTreeSet<PathBuf>) -> io::Result<Self> {
        let (mut bytes, mut used_at_ms) = (0, 0);
        for file in &files {
            let found = fs::symlink_metadata(file)?;
            bytes += found.len().min(found.blocks() * DISK_BLOCK_BYTES);
            let written = u64::try_from(found.mtime()).unwrap_or_default() * 1000;
            used_at_ms = used_at_ms.max(written);
        }
        Ok(Self {
            files,
            bytes,
            used_at_ms,
        })
    }

    /// The highest generation that names one of the files.
    pub(crate) fn generation(&self) -> u64 {
        let generation = |path: &PathBuf| {
            let name = path.extension()?.to_str()?;
            u64::from_str_radix(name, 16).ok()
        };
        self.files
            .iter()
            .filter_map(generation)
            .max()
            .unwrap_or_default()
    }
}
