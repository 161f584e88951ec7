//! A bounded map whose entries expire, and the lifetimes of all authorizations.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an authorization is valid before the source is asked again.
pub const AUTHORIZATION_TTL: Duration = Duration::from_mins(1);
/// How long an authorization is valid while the source cannot be asked.
pub const AUTHORIZATION_TTL_SOURCE_DOWN: Duration = Duration::from_mins(10);
/// The usual limit on entries. The oldest are evicted first.
const MAX_ENTRIES: usize = 4096;

/// What was learned within a fixed time.
#[derive(Debug)]
pub struct ExpiringMap<K, V = ()> {
    lifetime: Duration,
    limit: usize,
    entries: Mutex<BTreeMap<K, (Instant, V)>>,
}

impl<K: Ord + Clone, V: Clone> ExpiringMap<K, V> {
    /// Creates a map whose entries last for `lifetime`.
    pub const fn new(lifetime: Duration) -> Self {
        Self::with_limit(lifetime, MAX_ENTRIES)
    }

    /// Creates a map for up to `limit` entries.
    pub const fn with_limit(lifetime: Duration, limit: usize) -> Self {
        let entries = Mutex::new(BTreeMap::new());
        Self {
            lifetime,
            limit,
            entries,
        }
    }

    /// Returns an entry unless it has expired.
    pub fn get(&self, key: &K) -> Option<V> {
        self.younger_than(self.lifetime, key)
    }

    /// Returns an entry unless it has expired or reached this age.
    pub fn younger_than(&self, age: Duration, key: &K) -> Option<V> {
        let entries = self.entries.lock();
        let (at, value) = entries.get(key)?;
        (at.elapsed() < age.min(self.lifetime)).then(|| value.clone())
    }

    /// Whether a further entry would evict others.
    pub fn is_full(&self) -> bool {
        self.entries.lock().len() >= self.limit
    }

    /// Whether there is such an entry.
    pub fn has(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The keys that have not expired.
    pub fn keys(&self) -> Vec<K> {
        let mut keys: Vec<K> = self.entries.lock().keys().cloned().collect();
        keys.retain(|key| self.has(key));
        keys
    }

    /// Adds or renews an entry.
    pub fn insert(&self, key: K, value: V) {
        let mut entries = self.entries.lock();
        if entries.len() >= self.limit && !entries.contains_key(&key) {
            // Dropping many at once keeps inserts cheap.
            let mut by_age: Vec<_> = entries
                .iter()
                .map(|(key, (at, _))| (*at, key.clone()))
                .collect();
            by_age.sort_unstable();
            for (_, oldest) in by_age.iter().take(self.limit.div_ceil(16)) {
                entries.remove(oldest);
            }
        }
        entries.insert(key, (Instant::now(), value));
    }

    /// Removes an entry, and returns it unless it has expired.
    pub fn take(&self, key: &K) -> Option<V> {
        let (at, value) = self.entries.lock().remove(key)?;
        (at.elapsed() < self.lifetime).then_some(value)
    }

    /// Removes an entry.
    pub fn remove(&self, key: &K) {
        self.entries.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_the_oldest_makes_room() {
        let recent = ExpiringMap::new(Duration::from_secs(10));
        recent.insert(MAX_ENTRIES, ());
        tokio::time::advance(Duration::from_secs(1)).await;
        (0..MAX_ENTRIES).for_each(|key| recent.insert(key, ()));
        assert!(recent.has(&(MAX_ENTRIES / 16)) && !recent.has(&MAX_ENTRIES));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(recent.keys().is_empty());
    }
}
