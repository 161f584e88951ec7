//! Tracks the space that tasks have reserved but not yet written.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use dfnode_tracker::Meta;
use tokio::sync::watch;

use crate::blocks::progress::Progress;

/// Reserved but unwritten bytes, summed over all tasks of a store.
#[derive(Debug, Default)]
pub(crate) struct TotalUnwrittenBytes(AtomicU64);

impl TotalUnwrittenBytes {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One task's progress and reservation. Every change to either updates [`TotalUnwrittenBytes`].
pub(crate) struct TaskSpaceAccount {
    progress: watch::Sender<Progress>,
    total: Arc<TotalUnwrittenBytes>,
    counted: Mutex<CountedBytes>,
}

#[derive(Default)]
struct CountedBytes {
    /// Reserved bytes.
    charge: u64,
    /// This task's contribution to the total.
    unwritten: u64,
}

impl TaskSpaceAccount {
    pub(super) fn new(meta: &Meta, total: Arc<TotalUnwrittenBytes>) -> Self {
        Self {
            progress: watch::Sender::new(Progress::new(meta)),
            total,
            counted: Mutex::default(),
        }
    }

    pub(crate) fn borrow(&self) -> watch::Ref<'_, Progress> {
        self.progress.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    pub(super) fn is_watched(&self) -> bool {
        self.progress.receiver_count() > 0
    }

    /// Updates the progress and notifies readers if `change` returns `true`. Returns that result.
    pub(super) fn change(&self, change: impl FnOnce(&mut Progress) -> bool) -> bool {
        let should_notify = self.progress.send_if_modified(change);
        self.count(|_| {});
        should_notify
    }

    pub(super) fn charge(&self) -> u64 {
        self.count(|_| {})
    }

    pub(super) fn set_charge(&self, bytes: u64) {
        self.count(|charge| *charge = bytes);
    }

    fn count(&self, change: impl FnOnce(&mut u64)) -> u64 {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut counted.charge);
        // Read under the lock, so that the later of two concurrent updates sees both changes.
        let unwritten = counted
            .charge
            .saturating_sub(self.progress.borrow().written_bytes());
        let more = unwritten.wrapping_sub(counted.unwritten);
        self.total.0.fetch_add(more, Ordering::Relaxed);
        counted.unwritten = unwritten;
        counted.charge
    }
}
