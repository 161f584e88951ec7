//! Caches Ed25519 verification results, which are the same for every node.

use std::cell::RefCell;
use std::collections::BTreeMap;

use dfnode_gossip::PeerId;
use dfnode_tracker::verify_signature;

/// Cache capacity. A file has far fewer batches.
const MAX_CACHED: usize = 1 << 20;

thread_local! {
    static CACHE: RefCell<BTreeMap<[u8; 32], bool>> = const { RefCell::new(BTreeMap::new()) };
}

/// The production signature check, memoized.
pub(crate) fn verify(signer: &PeerId, bytes: &[u8], signature: &[u8]) -> bool {
    let mut hasher = blake3::Hasher::new();
    hasher.update(signer.as_bytes());
    hasher.update(signature);
    hasher.update(bytes);
    let question = *hasher.finalize().as_bytes();
    CACHE.with_borrow_mut(|cache| {
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        *cache
            .entry(question)
            .or_insert_with(|| verify_signature(signer, bytes, signature))
    })
}

/// Clears the cache, so that heap measurements exclude it.
pub(crate) fn forget() {
    CACHE.with_borrow_mut(BTreeMap::clear);
}
