//! A short-lived cache of registries' authorizations.

use std::time::Duration;

use dfnode_base::metrics::Metrics;
use dfnode_http::origin::Origin;
use dfnode_http::{AUTHORIZATION_TTL, AUTHORIZATION_TTL_SOURCE_DOWN, ExpiringMap};
use dfnode_node::ambient;

use crate::upstream::credential::CredentialFingerprint;

/// Maximum number of entries. The oldest are evicted first.
const MAX_AUTHORIZATIONS: usize = 64 * 1024;

/// Identifies a credential, registry, repository and blob. It is a hash, so that no credential is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key([u8; 32]);

/// Recent authorizations by [`Key`].
#[derive(Debug)]
pub struct AuthorizationCache {
    key: [u8; 32],
    /// The length of each authorized blob.
    lengths: ExpiringMap<Key, u64>,
    metrics: Metrics,
}

impl AuthorizationCache {
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self {
            key: ambient::random_bytes(),
            lengths: ExpiringMap::with_limit(AUTHORIZATION_TTL_SOURCE_DOWN, MAX_AUTHORIZATIONS),
            metrics,
        }
    }

    /// Returns the key for hashing credentials.
    pub const fn hash_key(&self) -> &[u8; 32] {
        &self.key
    }

    /// Computes a cache key. `target` is the path with its query, which may select the registry behind a mirror.
    pub fn key(&self, credential: CredentialFingerprint, origin: &Origin, target: &str) -> Key {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(credential.as_bytes());
        for field in [origin.to_string().as_str(), target] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field.as_bytes());
        }
        Key(*hasher.finalize().as_bytes())
    }

    /// Records an authorization for a blob of this length.
    pub(crate) fn add(&self, key: Key, length: u64) {
        if self.lengths.is_full() && !self.lengths.has(&key) {
            self.metrics.add_table_full("authorizations", 1);
        }
        self.lengths.insert(key, length);
    }

    /// Removes an authorization that the registry no longer confirms.
    pub fn remove(&self, key: Key) {
        self.lengths.remove(&key);
    }

    /// Returns the blob's length if the authorization needs no new check, and is younger than `max_age`.
    pub(crate) fn fresh(&self, key: Key, max_age: Duration) -> Option<u64> {
        self.lengths
            .younger_than(max_age.min(AUTHORIZATION_TTL), &key)
    }

    /// Returns the blob's length if the authorization is still valid during a registry outage.
    pub(crate) fn known(&self, key: Key) -> Option<u64> {
        self.lengths.get(&key)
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
        let credential = CredentialFingerprint::of(&headers, authorizations.hash_key());
        let origin = Origin::of_uri(&origin.parse().unwrap()).unwrap();
        authorizations.key(credential, &origin, target)
    }

    #[tokio::test(start_paused = true)]
    async fn authorizations_are_per_client_registry_and_repository() {
        let authorizations = AuthorizationCache::new(Metrics::new());
        let alice = key(
            &authorizations,
            "https://r.example/",
            "/v2/a/x?ns=a",
            "alice",
        );
        authorizations.add(alice, 5);
        assert_eq!(authorizations.fresh(alice, Duration::MAX), Some(5));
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
    async fn authorizations_expire() {
        let authorizations = AuthorizationCache::new(Metrics::new());
        let key = key(&authorizations, "https://r.example/", "a", "alice");
        authorizations.add(key, 5);
        tokio::time::advance(AUTHORIZATION_TTL).await;
        assert_eq!(
            (
                authorizations.fresh(key, Duration::MAX),
                authorizations.known(key)
            ),
            (None, Some(5))
        );
        tokio::time::advance(AUTHORIZATION_TTL_SOURCE_DOWN).await;
        assert_eq!(authorizations.known(key), None);
        authorizations.add(key, 5);
        authorizations.remove(key);
        assert_eq!(authorizations.known(key), None);
    }
}
