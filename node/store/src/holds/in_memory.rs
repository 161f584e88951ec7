//! A hold that exists only in memory.
//!
//! A pin that is still being read, a share that is being offered and a volume that is being downloaded have an *unsaved
//! hold*. It prevents eviction and `rm` alike. Only root and operators see an offered file in listings, because its
//! address lets anybody read it, and the command may still fail.

use std::fmt;
use std::sync::Arc;

use dfnode_tracker::TaskId;

use crate::Store;
use crate::catalog::ProtectedFrom;
use crate::inner::Inner;

/// Holds tasks of one store until it is dropped. They need not be in the store yet.
#[derive(Default)]
pub struct UnsavedHold {
    inner: Option<Arc<Inner>>,
    /// A set would need much more memory. Each entry counts in the catalog, and duplicates go before the list grows.
    tasks: Vec<TaskId>,
    against: ProtectedFrom,
}

impl UnsavedHold {
    /// Holds nothing yet.
    pub const fn new(against: ProtectedFrom) -> Self {
        Self {
            inner: None,
            tasks: Vec::new(),
            against,
        }
    }

    /// Holds one task.
    pub fn of(store: &Store, task: TaskId, against: ProtectedFrom) -> Self {
        let mut hold = Self::new(against);
        hold.add(store, task);
        hold
    }

    /// Holds a task.
    pub fn add(&mut self, store: &Store, task: TaskId) {
        let inner = self.inner.get_or_insert_with(|| Arc::clone(store.inner()));
        if self.tasks.len() == self.tasks.capacity() {
            self.tasks.sort_unstable();
            for pair in self.tasks.windows(2).filter(|pair| pair[0] == pair[1]) {
                inner.catalog().remove_unsaved(pair[0], self.against);
            }
            self.tasks.dedup();
            self.tasks.reserve(self.tasks.len());
        }
        self.tasks.push(task);
        inner.catalog().add_unsaved(task, self.against);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::open;

    #[tokio::test]
    async fn repeated_tasks_take_no_room_and_are_all_let_go() {
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path()).store;
        let tasks = [1, 2, 3].map(|byte| TaskId::from_bytes([byte; 32]));
        let mut hold = UnsavedHold::new(ProtectedFrom::Removal);
        for task in tasks.iter().cycle().take(1000) {
            hold.add(&store, *task);
        }
        assert!(hold.tasks.capacity() < 20);
        assert_eq!(tasks.map(|task| store.is_promised(task)), [true; 3]);
        hold.clear();
        assert_eq!(tasks.map(|task| store.is_promised(task)), [false; 3]);
    }
}
