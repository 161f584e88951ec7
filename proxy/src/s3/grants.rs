//! The versions of objects that stores have lately given to clients.

use std::sync::Arc;

use dfnode_content::upstream::KeyedLocks;
use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap};
use dfnode_tracker::VersionId;
use hyper::header::{HeaderMap, HeaderValue};
use url::Url;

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
    pub(super) granted: ExpiringMap<[u8; 32], Arc<Grant>>,
    pub(super) asking: KeyedLocks<[u8; 32]>,
    /// The folders in which a request without a credential has failed. That saves a refused request for each of their objects.
    closed: ExpiringMap<[u8; 32]>,
    failures: ExpiringMap<[u8; 32]>,
}

impl Default for Grants {
    fn default() -> Self {
        Self {
            granted: ExpiringMap::new(AUTHORIZATION_TTL),
            asking: KeyedLocks::default(),
            closed: ExpiringMap::new(AUTHORIZATION_TTL),
            failures: ExpiringMap::new(AUTHORIZATION_TTL),
        }
    }
}

fn folder_of(object: &Url) -> [u8; 32] {
    let folder = object.path().rsplit_once('/').map(|it| it.0);
    let name = format!("{:?}", (object.host_str(), folder, object.query()));
    blake3::hash(name.as_bytes()).into()
}

impl Grants {
    /// The key of the grant that a request without a credential has got for `object`.
    pub(super) fn key_of_public(object: &Url) -> [u8; 32] {
        blake3::hash(object.as_str().as_bytes()).into()
    }

    pub(super) fn close(&self, object: &Url) {
        self.closed.insert(folder_of(object), ());
    }

    pub(super) fn is_closed(&self, object: &Url) -> bool {
        self.closed.has(&folder_of(object))
    }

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
