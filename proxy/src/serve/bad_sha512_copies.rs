//! Remembers the wrong copies of blobs that are named by sha512, which the node cannot check.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of digests that are remembered.
const MAX_CORRUPT_BLOBS: usize = 256;

/// The digests for which the cluster has other bytes. Their requests are relayed. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct CorruptBlobs(Arc<Mutex<BTreeSet<String>>>);

impl CorruptBlobs {
    pub(crate) fn contains(&self, digest: &str) -> bool {
        self.0.lock().contains(digest)
    }

    pub(crate) fn add(&self, digest: String) {
        let mut digests = self.0.lock();
        if digests.len() >= MAX_CORRUPT_BLOBS {
            digests.pop_first();
        }
        digests.insert(digest);
    }
}
