//! The report of what went past the cluster, which the proxy gives and the view of the cluster reads.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Asks a node with a proxy which content went past the cluster since it started. Losses for a lack of trust are left out
/// once that is mended.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListUnshared;

/// The requests or connections to one upstream that were not shared for one reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unshared {
    /// The upstream's host and port.
    pub host: String,
    /// The value of `reason` in `dfnode_proxy_bypasses_total`.
    pub reason: String,
    /// The reason in words.
    pub why: String,
    /// How many there were.
    pub count: u64,
    /// How long ago the last one was.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub age: Duration,
}
