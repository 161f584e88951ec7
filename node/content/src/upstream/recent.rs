//! A bounded map whose entries expire.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of entries. The oldest is evicted first.
const MAX_ENTRIES: usize = 4096;

/// What was learned within a fixed time.
#[derive(Debug)]
pub struct Recent<K, V = ()> {
    lifetime: Duration,
    entries: Mutex<BTreeMap<K, (Instant, V)>>,
}

impl<K: Ord + Clone, V: Clone> Recent<K, V> {
    /// Creates a map whose entries last for `lifetime`.
    pub const fn new(lifetime: Duration) -> Self {
        let entries = Mutex::new(BTreeMap::new());
        Self { lifetime, entries }
    }

    /// Returns an entry unless it has expired.
    pub fn get(&self, key: &K) -> Option<V> {
        let entries = self.entries.lock();
        let (at, value) = entries.get(key)?;
        (at.elapsed() < self.lifetime).then(|| value.clone())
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
        if entries.len() >= MAX_ENTRIES && !entries.contains_key(&key) {
            let oldest = entries.iter().min_by_key(|(_, (at, _))| *at);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                entries.remove(&oldest);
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
        let recent = Recent::new(Duration::from_secs(10));
        recent.insert(MAX_ENTRIES, ());
        tokio::time::advance(Duration::from_secs(1)).await;
        (0..MAX_ENTRIES).for_each(|key| recent.insert(key, ()));
        assert!(recent.has(&0) && !recent.has(&MAX_ENTRIES));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(recent.keys().is_empty());
    }
}
