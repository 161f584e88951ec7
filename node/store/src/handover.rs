//! Keeps files beyond the quota out of the way of clients that write their own copies, at any speed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use dfnode_tracker::TaskId;
use tokio::task::spawn_blocking;

use super::Store;
use super::inner::Inner;

/// The disk is measured at least this often while clients get as many bytes as it should have to spare.
const CHECKS_PER_SPARE: u64 = 16;
/// The limit on the bytes that clients get between two measurements.
const MAX_UNCHECKED_BYTES: u64 = 64 * 1024 * 1024;

/// One response on its way to a client, which may write it to the cache's disk. It does not keep the store open.
#[derive(Debug, Default)]
pub struct Handover {
    /// Empty if the quota is a hard limit.
    store: Weak<Inner>,
    bytes_per_check: u64,
    pinned: Option<TaskId>,
}

impl Store {
    /// Begins a response.
    #[doc(hidden)]
    pub fn handover(&self) -> Handover {
        let Some(spare) = self.inner().config().spare_bytes else {
            return Handover::default();
        };
        Handover {
            store: Arc::downgrade(self.inner()),
            bytes_per_check: (spare / CHECKS_PER_SPARE).min(MAX_UNCHECKED_BYTES),
            pinned: None,
        }
    }
}

impl Handover {
    /// Sets the task whose file is being read. It stays in use after its download has ended, because the client's copy
    /// still needs room, and evicting an open file frees nothing.
    pub fn read_from(&mut self, task: Option<TaskId>) {
        if task == self.pinned {
            return;
        }
        let Some(store) = self.store.upgrade() else {
            return;
        };
        if let Some(task) = task {
            store.catalog().pin(task);
        }
        if let Some(earlier) = std::mem::replace(&mut self.pinned, task) {
            store.unpin(earlier);
        }
    }

    /// Call this before the client gets `bytes`, wherever they come from. On a crowded disk, idle files beyond the quota
    /// leave first.
    pub async fn make_way(&self, bytes: u64) {
        let Some(store) = self.store.upgrade() else {
            return;
        };
        let earlier = store.unchecked_bytes.fetch_add(bytes, Relaxed);
        if earlier.saturating_add(bytes) >= self.bytes_per_check {
            store.unchecked_bytes.store(0, Relaxed);
            let _ = spawn_blocking(move || store.relieve_crowded_disk()).await;
        }
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        self.read_from(None);
    }
}
