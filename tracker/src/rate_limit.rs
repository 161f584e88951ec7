//! The message in which a registrant tells its coordinator of its rate limit.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;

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
