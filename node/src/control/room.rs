//! Total and per-user limits on the connections and downloads of local callers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::get::Caller;

/// A semaphore that also limits the permits of each user.
#[derive(Debug)]
pub(super) struct Room {
    places: usize,
    /// The limit for an untrusted user, so that no user can lock out the others.
    places_per_user: usize,
    /// Permits in use, by user id.
    taken: Mutex<BTreeMap<u32, usize>>,
    freed: Notify,
}

impl Room {
    /// Creates a limiter with all permits available.
    pub(super) fn new(places: usize, places_per_user: usize) -> Arc<Self> {
        Arc::new(Self {
            places,
            places_per_user,
            taken: Mutex::default(),
            freed: Notify::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a permit unless a limit is reached. Trusted callers are exempt from the per-user limit.
    pub(super) fn take(
        self: &Arc<Self>,
        caller: Caller,
        is_trusted: bool,
    ) -> Option<ConnectionPermit> {
        let mut taken = self.lock();
        let all: usize = taken.values().sum();
        let own = taken.entry(caller.uid).or_default();
        if all >= self.places || !is_trusted && *own >= self.places_per_user {
            return None;
        }
        *own += 1;
        Some(ConnectionPermit {
            room: Arc::clone(self),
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
            if let Some(place) = self.take(caller, is_trusted) {
                return place;
            }
            freed.await;
        }
    }
}

/// A permit that is released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    room: Arc<Room>,
    uid: u32,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.room.lock();
        if let Some(own) = taken.get_mut(&self.uid) {
            *own -= 1;
            if *own == 0 {
                taken.remove(&self.uid);
            }
        }
        drop(taken);
        self.room.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_user_cannot_lock_the_others_out() {
        let [one, other] = [1, 2].map(|uid| Caller { uid });
        let room = Room::new(3, 2);
        let first = room.take(one, false).unwrap();
        let _second = room.take(one, false).unwrap();
        assert!(room.take(one, false).is_none());
        let _third = room.take(other, false).unwrap();
        assert!(room.take(other, true).is_none(), "all are taken");
        let waiting = tokio::spawn({
            let room = Arc::clone(&room);
            async move { room.wait(other, false).await }
        });
        tokio::task::yield_now().await;
        drop(first);
        waiting.await.unwrap();
        assert!(room.take(one, false).is_some());
    }
}
