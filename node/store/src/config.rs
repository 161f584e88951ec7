//! The store's limits.

use std::io;
use std::path::Path;
use std::time::Duration;

use dfnode_base::simulated;
use serde::{Deserialize, Serialize};

/// By default the cache may use the disk size divided by this.
const DEFAULT_SHARE: u64 = 10;
/// The free space to leave on a disk, unless the disk is small.
const DEFAULT_FLOOR_BYTES: u64 = 1 << 30;
/// On a small disk, the free space to leave is the disk size divided by this.
const FLOOR_SHARE: u64 = 50;

/// The store's limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// The quota for all tasks together. Default: 10 GiB; a node sets a tenth of the disk.
    pub cache_bytes: u64,
    /// If set, files in use may exceed `cache_bytes`, provided that the disk has space for the file, a caller's copy of
    /// it, and this many more bytes. Pinned and shared files then do not count against `cache_bytes` at all. Default:
    /// `None`; a node without a configured cache size sets a tenth of the disk.
    pub spare_bytes: Option<u64>,
    /// The free space to leave on the disk, regardless of `cache_bytes`. Default: 1 GiB.
    pub free_floor_bytes: u64,
    /// How long an unused task is kept. With `None` it stays until its space is needed. Default: `None`.
    pub idle_ttl: Option<Duration>,
    /// The number of writer threads. Only one writes to a given file at a time. Default: 2.
    pub writers: usize,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            cache_bytes: 10 << 30,
            spare_bytes: None,
            free_floor_bytes: DEFAULT_FLOOR_BYTES,
            idle_ttl: None,
            writers: 2,
        }
    }
}

impl StoreConfig {
    /// Derives the limits from the size of the disk that holds `folder`. The quota is a tenth of it.
    ///
    /// # Errors
    /// If the disk size cannot be queried.
    pub fn for_disk_of(folder: &Path) -> io::Result<Self> {
        let (total, _free) = disk_bytes(folder)?;
        Ok(Self {
            cache_bytes: total / DEFAULT_SHARE,
            spare_bytes: Some(total / DEFAULT_SHARE),
            free_floor_bytes: DEFAULT_FLOOR_BYTES.min(total / FLOOR_SHARE),
            ..Self::default()
        })
    }

    /// The free space that is kept for bytes which callers have got, but not yet written.
    pub(crate) fn margin_bytes(&self) -> u64 {
        let spare = self.spare_bytes.unwrap_or(self.free_floor_bytes);
        spare.min(DEFAULT_FLOOR_BYTES)
    }
}

/// Returns the size of the disk that holds `folder`, and the free space available to this user.
///
/// # Errors
/// If the folder is missing or `statvfs` fails.
pub fn disk_bytes(folder: &Path) -> io::Result<(u64, u64)> {
    if let Some(bytes) = simulated::host().and_then(|host| host.disk_bytes()) {
        return Ok(bytes);
    }
    let disk = rustix::fs::statvfs(folder)?;
    Ok((
        disk.f_blocks.saturating_mul(disk.f_frsize),
        disk.f_bavail.saturating_mul(disk.f_frsize),
    ))
}
