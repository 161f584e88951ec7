//! What a node knows about the hosts that have packs of a bucket. `holders` reads and uses it.

use std::sync::atomic::{AtomicBool, AtomicU32};

use dfnode_gossip::{Member, PeerId};
use tokio::sync::Mutex;

/// What the keepers have said of a bucket, and how true that has been.
#[derive(Default)]
pub(super) struct Hints {
    /// The hash of each folder, and its host.
    pub(super) folders: Vec<(String, PeerId)>,
    pub(super) misses: AtomicU32,
    /// Whether a hinted host has had a file, so that one which it lacks is probably in no pack.
    pub(super) has_hit: AtomicBool,
    /// Held while further members are asked.
    pub(super) search: Mutex<SearchStats>,
}

/// How many files were sought among further members, and the last member that had one.
#[derive(Default)]
pub(super) struct SearchStats {
    pub(super) count: u32,
    pub(super) found: Option<Member>,
}
