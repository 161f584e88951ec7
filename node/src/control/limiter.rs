//! Total and per-user limits on the connections and downloads of local callers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use dfnode_api::get::Caller;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A semaphore that also limits the permits of each user.
///
/// A freed permit wakes only the next caller in line. Waking thousands each time would delay everybody's keep-alives.
#[derive(Debug)]
pub(super) struct Limiter {
    total: Arc<Semaphore>,
    /// The limit for an untrusted user, so that no user can lock out the others.
    max_permits_per_user: usize,
    /// The semaphores of the users who have or await a permit, by user id.
    users: Mutex<BTreeMap<u32, Weak<Semaphore>>>,
}

impl Limiter {
    /// Creates a limiter with all permits available.
    pub(super) fn new(max_permits: usize, max_permits_per_user: usize) -> Arc<Self> {
        Arc::new(Self {
            total: Arc::new(Semaphore::new(max_permits)),
            max_permits_per_user,
            users: Mutex::default(),
        })
    }

    /// Takes a permit unless a limit is reached. Trusted callers are exempt from the per-user limit.
    pub(super) fn take(&self, caller: Caller, is_trusted: bool) -> Option<ConnectionPermit> {
        let own = (!is_trusted).then(|| self.of_user(caller).try_acquire_owned());
        Some(ConnectionPermit {
            _own: own.transpose().ok()?,
            _total: Arc::clone(&self.total).try_acquire_owned().ok()?,
        })
    }

    /// Waits for a permit.
    pub(super) async fn wait(&self, caller: Caller, is_trusted: bool) -> ConnectionPermit {
        let own = if is_trusted {
            None
        } else {
            Some(acquire(self.of_user(caller)).await)
        };
        ConnectionPermit {
            _own: own,
            _total: acquire(Arc::clone(&self.total)).await,
        }
    }

    fn of_user(&self, caller: Caller) -> Arc<Semaphore> {
        let mut users = self.users.lock();
        if let Some(known) = users.get(&caller.uid).and_then(Weak::upgrade) {
            return known;
        }
        users.retain(|_, semaphore| semaphore.strong_count() > 0);
        let new = Arc::new(Semaphore::new(self.max_permits_per_user));
        users.insert(caller.uid, Arc::downgrade(&new));
        new
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.acquire_owned().await;
    permit.expect("nobody closes the semaphore")
}

/// A permit that is released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    _own: Option<OwnedSemaphorePermit>,
    _total: OwnedSemaphorePermit,
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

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

    #[tokio::test]
    async fn a_freed_permit_goes_to_the_first_waiter() {
        let (limiter, root) = (Limiter::new(1, 1), Caller { uid: 0 });
        let taken = limiter.take(root, true).unwrap();
        let mut first = Box::pin(limiter.wait(root, true));
        assert!(first.as_mut().now_or_never().is_none());
        drop(taken);
        assert!(limiter.wait(root, true).now_or_never().is_none());
        assert!(first.now_or_never().is_some());
    }
}
