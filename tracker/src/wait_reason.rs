//! The reasons for which a download waits.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a download needs next. The tracker knows the first four reasons; the node adds the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WaitReason {
    /// The coordinator has named neither an extent to read nor a peer to download from.
    Lease,
    /// The source must confirm the cached version or authorize a caller.
    Validation,
    /// This node is reading the source.
    Source,
    /// Other nodes hold or are reading the missing blocks.
    Peers,
    /// The cache must free space, or the disk must catch up with its writes.
    Room,
    /// A rate limit, or the limit on concurrent downloads, applies.
    Limit,
    /// The file comes from another source than the caller's, and must match its digest before the caller gets any of it.
    Digest,
    /// A reason that a newer node sent.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for WaitReason {
    /// Completes the phrase "waiting for".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lease => "a lease",
            Self::Validation => "validation",
            Self::Source => "the source",
            Self::Peers => "peers",
            Self::Room => "room in the cache",
            Self::Limit => "a limit",
            Self::Digest => "another source's copy to arrive and match its digest",
            Self::Unknown => "the node",
        })
    }
}
