//! The tracker's configuration and its defaults.

use dfnode_gossip::Zone;

use crate::file::digest_ledger::{Verify, verify_signature};

/// The configuration of a [`LocalTracker`](crate::LocalTracker).
#[derive(Debug, Clone)]
pub struct Config {
    /// Maximum number of concurrent source readers per task. Default: 16. More help only if the source has high
    /// latency.
    pub source_readers: usize,
    /// Maximum number of concurrent block uploads, over all tasks. Default: 12. With distant peers a node uses up to
    /// four times as many, in both directions.
    ///
    /// On busy hosts an offer takes 5 to 20 ms to be answered, and other uploads must fill the link meanwhile. 4 slots
    /// leave a quarter of a 100 Mbit/s link idle, 8 a few percent; more than 12 only lengthen the queues.
    pub upload_slots: usize,
    /// Maximum number of concurrent block downloads, over all tasks. Default: 12. Keep it equal to `upload_slots`, or
    /// hosts starve.
    pub download_slots: usize,
    /// Whether this node never uploads. Default: `false`.
    pub leech: bool,
    /// This node's zone. Blocks are fetched within the zone where possible. Default: the unnamed zone.
    pub zone: Zone,
    /// The signature verifier. Default: [`verify_signature`]. Large simulations substitute a caching one.
    pub verify: Verify,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            source_readers: 16,
            upload_slots: 12,
            download_slots: 12,
            leech: false,
            zone: Zone::default(),
            verify: verify_signature,
        }
    }
}
