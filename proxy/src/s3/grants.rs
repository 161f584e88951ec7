//! The versions of objects that stores have lately given to clients.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::{KeyedLocks, Recent};
use dfnode_tracker::VersionId;
use hyper::header::{HeaderMap, HeaderValue};

/// How long a grant lasts.
const GRANT_TTL: Duration = Duration::from_mins(1);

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
            granted: Recent::new(GRANT_TTL),
            asking: KeyedLocks::default(),
            failures: Recent::new(GRANT_TTL),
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
