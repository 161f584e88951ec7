//! Per-key async locks. Duplicate requests wait for the first one and then find its result in a cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// One lock per key. There are never more keys than requests in progress.
#[derive(Debug)]
pub struct KeyedLocks<K: Ord>(Mutex<BTreeMap<K, Arc<AsyncMutex<()>>>>);

/// Holds a key's lock until dropped.
#[derive(Debug)]
pub struct KeyGuard<'a, K: Ord> {
    locks: &'a KeyedLocks<K>,
    key: K,
    turn: Option<OwnedMutexGuard<()>>,
}

impl<K: Ord> Default for KeyedLocks<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone> KeyedLocks<K> {
    /// Acquires the lock for `key`.
    pub async fn enter(&self, key: K) -> KeyGuard<'_, K> {
        let turn = Arc::clone(self.0.lock().entry(key.clone()).or_default());
        let mut guard = KeyGuard {
            locks: self,
            key,
            turn: None,
        };
        guard.turn = Some(turn.lock_owned().await);
        guard
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl<K: Ord> Drop for KeyGuard<'_, K> {
    fn drop(&mut self) {
        let mut locks = self.locks.0.lock();
        drop(self.turn.take());
        // If the map holds the only reference, there are no waiters.
        if locks
            .get(&self.key)
            .is_some_and(|turn| Arc::strong_count(turn) == 1)
        {
            locks.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn locks_are_exclusive_and_cleaned_up() {
        let locks = Arc::new(KeyedLocks::<u8>::default());
        let inside = Arc::new(AtomicU32::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..20 {
            let (locks, inside) = (Arc::clone(&locks), Arc::clone(&inside));
            tasks.spawn(async move {
                let _guard = locks.enter(7).await;
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended.unwrap();
        }
        assert_eq!(locks.len(), 0);
    }

    #[tokio::test]
    async fn cancelled_waiters_leave_no_entry() {
        let locks = KeyedLocks::<u8>::default();
        let first = locks.enter(7).await;
        let second = tokio::time::timeout(std::time::Duration::from_millis(5), locks.enter(7));
        assert!(second.await.is_err());
        drop(first);
        assert_eq!(locks.len(), 0);
    }
}
