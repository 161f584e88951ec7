//! What there is only so much of for local callers, and what of it each user has.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::get::Caller;

/// So many places, and how many users have which.
#[derive(Debug)]
pub(super) struct Room {
    places: usize,
    /// For one user whom nothing is kept from the others by, so that no one locks them out.
    places_per_user: usize,
    /// By user id.
    taken: Mutex<BTreeMap<u32, usize>>,
    freed: Notify,
}

impl Room {
    /// An empty one.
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

    /// A place for `caller`, unless all are taken, or all that this user may have; whoever is trusted may have any.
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

    /// The same, as soon as there is one.
    pub(super) async fn wait(
        self: &Arc<Self>,
        caller: Caller,
        is_trusted: bool,
    ) -> ConnectionPermit {
        loop {
            let mut freed = pin!(self.freed.notified());
            // From here on nobody leaves unnoticed.
            freed.as_mut().enable();
            if let Some(place) = self.take(caller, is_trusted) {
                return place;
            }
            freed.await;
        }
    }
}

/// A place, free again when dropped.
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
