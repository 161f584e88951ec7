//! Disk errors and limits.

use std::io::ErrorKind;

use rustix::process::{Resource, getrlimit};

/// Whether the error means a full disk or an exceeded quota.
pub const fn is_full(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// The largest file that this process may write (`ulimit -f`).
pub(crate) fn largest_file() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}
