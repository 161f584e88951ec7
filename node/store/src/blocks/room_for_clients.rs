//! Keeps idle files out of the way of clients that write their own copies, at any speed.
//!
//! The proxy has the disk measured by the bytes that it serves, at least every 64 MiB, and waits for the eviction, so a
//! fast client cannot outrun it. A file that a client is still reading does not give way.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;

use crate::Store;
use crate::inner::Inner;

/// The disk is measured this often while clients get as many bytes as its margin has.
const CHECKS_PER_MARGIN: u64 = 16;
/// Clients get at least this much between two measurements.
const MIN_UNCHECKED_BYTES: u64 = 1024 * 1024;

/// One response on its way to a client, which may write it to the cache's disk. It does not keep the store open.
#[derive(Debug, Default)]
pub struct ClientWriteGuard {
    store: Weak<Inner>,
    margin_bytes: u64,
    /// Whether files in use may exceed the quota.
    is_elastic: bool,
    pinned: Option<TaskId>,
}

impl Store {
    /// Begins a response.
    #[doc(hidden)]
    pub fn handover(&self) -> ClientWriteGuard {
        let config = self.inner().config();
        ClientWriteGuard {
            store: Arc::downgrade(self.inner()),
            margin_bytes: config.margin_bytes(),
            is_elastic: config.spare_bytes.is_some(),
            pinned: None,
        }
    }
}

impl ClientWriteGuard {
    /// Sets the task whose file is being read. It stays in use after its download has ended, because the client's copy
    /// still needs room, and evicting an open file frees nothing.
    pub fn read_from(&mut self, task: Option<TaskId>) {
        if !self.is_elastic || task == self.pinned {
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

    /// Call this before the client gets `bytes`, wherever they come from. On a crowded disk, idle files leave first.
    #[dfnode_base::compiled_once]
    pub async fn make_way(&self, bytes: u64) {
        let Some(store) = self.store.upgrade() else {
            return;
        };
        let earlier = store.unchecked_bytes.fetch_add(bytes, Relaxed);
        let margin = self.margin_bytes;
        if earlier.saturating_add(bytes) >= (margin / CHECKS_PER_MARGIN).max(MIN_UNCHECKED_BYTES) {
            store.unchecked_bytes.store(0, Relaxed);
            let _ = spawn_blocking(move || store.make_way(margin)).await;
        }
    }
}

impl Drop for ClientWriteGuard {
    fn drop(&mut self) {
        self.read_from(None);
    }
}
