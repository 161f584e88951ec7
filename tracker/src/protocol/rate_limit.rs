//! The message in which a registrant tells its coordinator of its rate limit, or of a disk that limits it.

use serde::{Deserialize, Serialize};

use crate::file::ids::TaskId;

/// Follows every `Register` and `LeaseReport` of a node that has a rate limit, so it may be lost. See
/// [`LocalTracker::rate_limit`](crate::LocalTracker::rate_limit).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    pub(crate) task: TaskId,
    /// The rate at which the node may receive the task, or `u64::MAX` once the limit is lifted.
    pub(crate) bytes_per_sec: u64,
    /// Whether this limit has delayed bytes.
    pub(crate) is_reached: bool,
}

/// The rate of a disk that is behind with its writes.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskLimit {
    /// What it has written per second since it fell behind.
    pub bytes_per_sec: u64,
    /// Whether it has been behind for so long that other hosts should read.
    pub is_reached: bool,
}

impl DiskLimit {
    /// A disk that has caught up.
    pub(crate) const LIFTED: Self = Self {
        bytes_per_sec: u64::MAX,
        is_reached: false,
    };

    /// Whether the difference is not worth a message. The coordinator acts on a factor of two, which two such errors
    /// do not reach.
    pub(crate) fn is_like(self, other: Self) -> bool {
        let lower = self.bytes_per_sec.min(other.bytes_per_sec);
        self.is_reached == other.is_reached
            && self.bytes_per_sec.abs_diff(other.bytes_per_sec) <= lower / 3
    }
}
