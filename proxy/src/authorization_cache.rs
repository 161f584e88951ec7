//! What registries allowed to whom, remembered for a while.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_node::ambient;
use tokio::time::Instant;

use crate::credential::Credential;
use crate::origin::Origin;

/// How long a registry's yes to one client and blob counts.
const BLOB_AGE: Duration = Duration::from_mins(1);
/// How long it counts while the registry cannot be asked.
const LONG_AGE: Duration = Duration::from_mins(10);
/// Answers remembered. Beyond, older ones make room: they are asked for again.
const MAX_AUTHORIZATIONS: usize = 64 * 1024;

/// Who wants which blob of which repository of which registry. A hash, so that no credential is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key([u8; 32]);

/// The memory.
#[derive(Debug)]
pub(crate) struct AuthorizationCache {
    key: [u8; 32],
    authorizations: Mutex<BTreeMap<Key, Authorization>>,
}

#[derive(Debug, Clone, Copy)]
struct Authorization {
    said_at: Instant,
    /// Of the blob.
    length: u64,
}

impl AuthorizationCache {
    pub(crate) fn new() -> Self {
        Self {
            key: ambient::random_bytes(),
            authorizations: Mutex::default(),
        }
    }

    /// What credentials are hashed with.
    pub(crate) const fn hash_key(&self) -> &[u8; 32] {
        &self.key
    }

    /// The name of a question. `target` is the path with its query, which may say whose mirror is asked.
    pub(crate) fn key(&self, credential: Credential, origin: &Origin, target: &str) -> Key {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(credential.as_bytes());
        for field in [origin.to_string().as_str(), target] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field.as_bytes());
        }
        Key(*hasher.finalize().as_bytes())
    }

    /// The registry said yes just now, to a blob of this length.
    pub(crate) fn add(&self, key: Key, length: u64) {
        let said_at = Instant::now();
        let mut authorizations = self.lock();
        if authorizations.len() >= MAX_AUTHORIZATIONS {
            authorizations.retain(|_, entry| said_at - entry.said_at < BLOB_AGE);
        }
        while authorizations.len() >= MAX_AUTHORIZATIONS {
            // Keys are hashes, so this is a random one.
            authorizations.pop_first();
        }
        authorizations.insert(key, Authorization { said_at, length });
    }

    /// Forgets a yes: the registry said no meanwhile.
    pub(crate) fn remove(&self, key: Key) {
        self.lock().remove(&key);
    }

    /// The blob's length, if a yes counts without asking again.
    pub(crate) fn fresh(&self, key: Key) -> Option<u64> {
        self.within(key, BLOB_AGE)
    }

    /// The blob's length, if a yes counts while the registry cannot be asked.
    pub(crate) fn known(&self, key: Key) -> Option<u64> {
        self.within(key, LONG_AGE)
    }

    fn within(&self, key: Key, age: Duration) -> Option<u64> {
        let authorizations = self.lock();
        let entry = authorizations.get(&key)?;
        (entry.said_at.elapsed() < age).then_some(entry.length)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Authorization>> {
        self.authorizations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use hyper::HeaderMap;

    use super::*;

    fn key(
        authorizations: &AuthorizationCache,
        origin: &str,
        target: &str,
        authorization: &str,
    ) -> Key {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", authorization.parse().unwrap());
        let credential = Credential::of(&headers, authorizations.hash_key());
        let origin = Origin::of_uri(&origin.parse().unwrap()).unwrap();
        authorizations.key(credential, &origin, target)
    }

    #[tokio::test(start_paused = true)]
    async fn a_yes_is_for_one_client_one_registry_and_one_repository() {
        let authorizations = AuthorizationCache::new();
        let alice = key(
            &authorizations,
            "https://r.example/",
            "/v2/a/x?ns=a",
            "alice",
        );
        authorizations.add(alice, 5);
        assert_eq!(authorizations.fresh(alice), Some(5));
        for (origin, target, who) in [
            ("https://r.example/", "/v2/a/x?ns=a", "bob"),
            ("https://r.example/", "/v2/b/x?ns=a", "alice"),
            ("https://r.example/", "/v2/a/x?ns=b", "alice"),
            ("https://r.example/", "/v2/a/x", "alice"),
            ("https://evil.example/", "/v2/a/x?ns=a", "alice"),
            ("https://r.example:5000/", "/v2/a/x?ns=a", "alice"),
            ("http://r.example:443/", "/v2/a/x?ns=a", "alice"),
        ] {
            assert_eq!(
                authorizations.known(key(&authorizations, origin, target, who)),
                None
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_yes_grows_old() {
        let authorizations = AuthorizationCache::new();
        let key = key(&authorizations, "https://r.example/", "a", "alice");
        authorizations.add(key, 5);
        tokio::time::advance(BLOB_AGE).await;
        assert_eq!(
            (authorizations.fresh(key), authorizations.known(key)),
            (None, Some(5))
        );
        tokio::time::advance(LONG_AGE).await;
        assert_eq!(authorizations.known(key), None);
        authorizations.add(key, 5);
        authorizations.remove(key);
        assert_eq!(authorizations.known(key), None);
    }
}
