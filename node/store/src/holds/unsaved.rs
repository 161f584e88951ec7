//! A hold that exists only in memory.
//!
//! A pin that is still being read, a share that is being offered and a volume that is being downloaded have an *unsaved
//! hold*. It prevents eviction and `rm` alike. Only root and operators see an offered file in listings, because its
//! address lets anybody read it, and the command may still fail.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use dfnode_tracker::TaskId;

use crate::Store;
use crate::catalog::Against;
use crate::inner::Inner;

/// Holds tasks of one store until it is dropped. They need not be in the store yet.
#[derive(Default)]
pub struct UnsavedHold {
    inner: Option<Arc<Inner>>,
    tasks: BTreeSet<TaskId>,
    against: Against,
}

impl UnsavedHold {
    /// Holds nothing yet.
    pub const fn new(against: Against) -> Self {
        Self {
            inner: None,
            tasks: BTreeSet::new(),
            against,
        }
    }

    /// Holds one task.
    pub fn of(store: &Store, task: TaskId, against: Against) -> Self {
        let mut hold = Self::new(against);
        hold.add(store, task);
        hold
    }

    /// Holds a task, unless it does so already.
    pub fn add(&mut self, store: &Store, task: TaskId) {
        let inner = self.inner.get_or_insert_with(|| Arc::clone(store.inner()));
        if self.tasks.insert(task) {
            inner.catalog().add_unsaved(task, self.against);
        }
    }

    /// Whether it holds nothing.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Lets go of all tasks.
    pub fn clear(&mut self) {
        if let Some(inner) = self.inner.take() {
            for task in std::mem::take(&mut self.tasks) {
                inner.catalog().remove_unsaved(task, self.against);
            }
        }
    }
}

impl fmt::Debug for UnsavedHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UnsavedHold({} tasks)", self.tasks.len())
    }
}

impl Drop for UnsavedHold {
    fn drop(&mut self) {
        self.clear();
    }
}
