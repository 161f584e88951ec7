//! The versions of objects that stores have lately given to clients.

use std::sync::Arc;

use dfnode_content::upstream::KeyedLocks;
use dfnode_http::{AUTHORIZATION_TTL, Recent};
use dfnode_tracker::VersionId;
use hyper::header::{HeaderMap, HeaderValue};

/// The version of an object that the store has given to a caller.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) etag: HeaderValue,
    pub(super) version: VersionId,
    pub(super) length: u64,
    /// The headers that hold for every range.
    pub(super) about: HeaderMap,
}

/// The grants of one listener, by [identity](super::request::identity).
#[derive(Debug)]
pub(crate) struct Grants {
    pub(super) granted: Recent<[u8; 32], Arc<Grant>>,
    pub(super) asking: KeyedLocks<[u8; 32]>,
    failures: Recent<[u8; 32]>,
}

impl Default for Grants {
    fn default() -> Self {
        Self {
            granted: Recent::new(AUTHORIZATION_TTL),
            asking: KeyedLocks::default(),
            failures: Recent::new(AUTHORIZATION_TTL),
        }
    }
}

impl Grants {
    /// Whether this failure of a node's key has not been logged lately.
    pub(super) fn is_first_failure(&self, error: &str) -> bool {
        let key = blake3::hash(error.as_bytes()).into();
        let is_first = !self.failures.has(&key);
        if is_first {
            self.failures.insert(key, ());
        }
        is_first
    }
}
