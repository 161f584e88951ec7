//! Total and per-user limits on the connections and downloads of local callers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use dfnode_api::get::Caller;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A semaphore that also limits the permits of each user.
#[derive(Debug)]
pub(super) struct Limiter {
    max_permits: usize,
    /// The limit for an untrusted user, so that no user can lock out the others.
    max_permits_per_user: usize,
    /// Permits in use, by user id.
    taken: Mutex<BTreeMap<u32, usize>>,
    freed: Notify,
}

impl Limiter {
    /// Creates a limiter with all permits available.
    pub(super) fn new(max_permits: usize, max_permits_per_user: usize) -> Arc<Self> {
        Arc::new(Self {
            max_permits,
            max_permits_per_user,
            taken: Mutex::default(),
            freed: Notify::new(),
        })
    }

    /// Takes a permit unless a limit is reached. Trusted callers are exempt from the per-user limit.
    pub(super) fn take(
        self: &Arc<Self>,
        caller: Caller,
        is_trusted: bool,
    ) -> Option<ConnectionPermit> {
        let mut taken = self.taken.lock();
        let all: usize = taken.values().sum();
        let own = taken.entry(caller.uid).or_default();
        if all >= self.max_permits || !is_trusted && *own >= self.max_permits_per_user {
            return None;
        }
        *own += 1;
        Some(ConnectionPermit {
            limiter: Arc::clone(self),
            uid: caller.uid,
        })
    }

    /// Waits for a permit.
    pub(super) async fn wait(
        self: &Arc<Self>,
        caller: Caller,
        is_trusted: bool,
    ) -> ConnectionPermit {
        loop {
            let mut freed = pin!(self.freed.notified());
            // Register before checking, so that no release is missed.
            freed.as_mut().enable();
            if let Some(permit) = self.take(caller, is_trusted) {
                return permit;
            }
            freed.await;
        }
    }
}

/// A permit that is released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<Limiter>,
    uid: u32,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.limiter.taken.lock();
        if let Some(own) = taken.get_mut(&self.uid) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.uid);
            }
        }
        drop(taken);
        self.limiter.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_user_cannot_lock_the_others_out() {
        let [one, other] = [1, 2].map(|uid| Caller { uid });
        let limiter = Limiter::new(3, 2);
        let first = limiter.take(one, false).unwrap();
        let _second = limiter.take(one, false).unwrap();
        assert!(limiter.take(one, false).is_none());
        let _third = limiter.take(other, false).unwrap();
        assert!(limiter.take(other, true).is_none(), "all are taken");
        let waiting = tokio::spawn({
            let limiter = Arc::clone(&limiter);
            async move { limiter.wait(other, false).await }
        });
        tokio::task::yield_now().await;
        drop(first);
        waiting.await.unwrap();
        assert!(limiter.take(one, false).is_some());
    }
}
