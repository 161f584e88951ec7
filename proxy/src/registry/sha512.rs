//! Checks blobs that are named by sha512, which the node cannot do.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use ring::digest::{Context, SHA512};
use tracing::warn;

use crate::body::{Body, BodyError};

/// Maximum number of digests that are remembered.
const MAX_CORRUPT_BLOBS: usize = 256;

/// The digests for which the cluster has other bytes. Their requests are relayed. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct CorruptBlobs(Arc<Mutex<BTreeSet<String>>>);

impl CorruptBlobs {
    pub(crate) fn contains(&self, digest: &str) -> bool {
        self.lock().contains(digest)
    }

    /// Passes on a whole blob of `length` bytes, but fails instead of its last chunk if it does not have `digest`.
    pub(crate) fn check(&self, body: Body, digest: String, length: u64) -> Body {
        let (corrupt, mut hash, mut seen) = (self.clone(), Context::new(&SHA512), 0);
        let frames = body.into_data_stream().map(move |chunk| {
            let chunk = chunk?;
            hash.update(&chunk);
            seen += chunk.len() as u64;
            if seen >= length && digest != format!("sha512:{}", hex::encode(hash.clone().finish()))
            {
                warn!(
                    digest,
                    "a blob does not match its digest; relaying further requests for it"
                );
                corrupt.add(digest.clone());
                return Err(BodyError::from("the blob does not match its digest"));
            }
            Ok(Frame::data(chunk))
        });
        StreamBody::new(frames).boxed_unsync()
    }

    fn add(&self, digest: String) {
        let mut digests = self.lock();
        if digests.len() >= MAX_CORRUPT_BLOBS {
            digests.pop_first();
        }
        digests.insert(digest);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
