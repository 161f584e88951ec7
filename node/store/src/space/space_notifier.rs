//! Lets a download that bypasses a full cache notice when space becomes available.

use std::sync::Weak;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use tokio::time::Instant;

use crate::inner::Inner;

/// How often to check for space.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// This many consecutive checks must succeed, because a disk that is filling up can have space briefly.
const REQUIRED_CHECKS: u32 = 2;
/// With fewer bytes left than this, returning to the cache and the peers is not worthwhile.
pub const WORTH_BYTES: u64 = 16 * 1024 * 1024;
/// The limit on consecutive returns to the cache that gain less than [`WORTH_BYTES`].
const MAX_RETURNS: u32 = 3;

/// Creates watches without keeping the store open.
#[derive(Debug, Clone)]
pub struct SpaceWatchFactory(pub(crate) Weak<Inner>);

impl SpaceWatchFactory {
    /// Creates a watch that continues the count in `returns`. Pass `task` if it is known, because the store may still
    /// hold its reservation.
    pub fn watch(&self, task: Option<TaskId>, returns: CacheRetries) -> SpaceWatch {
        SpaceWatch {
            store: self.clone(),
            task,
            next_check: Instant::now() + CHECK_INTERVAL,
            seen: 0,
            returns,
        }
    }
}

/// Counts a download's unproductive returns to the cache.
#[derive(Debug, Clone, Copy, Default)]
pub struct CacheRetries {
    in_vain: u32,
    /// The download's progress when the count was last reset.
    reached: u64,
}

impl CacheRetries {
    /// Records that space ran out again at `reached` bytes. Sufficient progress resets the count.
    pub const fn lost(&mut self, reached: u64) {
        if reached >= self.reached.saturating_add(WORTH_BYTES) {
            *self = Self {
                in_vain: 0,
                reached,
            };
        }
    }
}

/// Periodically checks whether a download that reads the source directly can return to the cache and its peers, which
/// saves the source an extra copy.
#[derive(Debug)]
pub struct SpaceWatch {
    store: SpaceWatchFactory,
    task: Option<TaskId>,
    next_check: Instant,
    seen: u32,
    returns: CacheRetries,
}

impl SpaceWatch {
    /// The download's returns so far, to pass to its next watch.
    #[doc(hidden)]
    pub const fn returns(&self) -> CacheRetries {
        self.returns
    }

    /// Records that space ran out again at `reached` bytes.
    pub fn lost(&mut self, reached: u64) {
        self.returns.lost(reached);
    }

    /// Whether the download should return now, because all `length` bytes fit and enough are `left`. Call this whenever
    /// data arrives; it limits its own rate.
    pub async fn is_there(&mut self, length: u64, left: u64) -> bool {
        let now = Instant::now();
        if now < self.next_check || left < WORTH_BYTES || self.returns.in_vain >= MAX_RETURNS {
            return false;
        }
        self.next_check = now + CHECK_INTERVAL;
        let (store, task) = (self.store.0.upgrade(), self.task);
        let check = move || store.is_some_and(|store| store.would_fit(task, length));
        let there = spawn_blocking(check).await;
        self.seen = if there.unwrap_or(false) {
            self.seen + 1
        } else {
            0
        };
        if self.seen < REQUIRED_CHECKS {
            return false;
        }
        self.seen = 0;
        self.returns.in_vain += 1;
        true
    }
}
