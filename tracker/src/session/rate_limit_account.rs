//! What a session has paid towards its [download limit](super::rate_limits).

use dfnode_gossip::Now;

/// The bytes that have been counted against the download limit.
#[derive(Debug, Default)]
pub(super) struct RateLimitAccount {
    /// The bytes that were paid for, and that no accepted block has used yet.
    pub(super) paid: u64,
    pub(super) last_payment: Now,
}
