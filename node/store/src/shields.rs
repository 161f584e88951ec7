//! Shields for all files of a job.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_tracker::TaskId;

use super::Store;
use super::inner::Inner;

/// [Shields](Store::shield) tasks of one store until it is dropped, in less than half the memory of a pin for each.
#[derive(Default)]
pub struct Shields {
    inner: Option<Arc<Inner>>,
    tasks: BTreeSet<TaskId>,
    is_promise: bool,
}

impl Shields {
    /// With `is_promise` the tasks count as [promised](Store::is_promised). The default only prevents their eviction.
    pub const fn new(is_promise: bool) -> Self {
        Self {
            inner: None,
            tasks: BTreeSet::new(),
            is_promise,
        }
    }

    /// From now on it only prevents eviction.
    pub fn end_promise(&mut self) {
        if let (true, Some(inner)) = (std::mem::take(&mut self.is_promise), &self.inner) {
            for task in &self.tasks {
                let mut catalog = inner.catalog();
                catalog.shield(*task, false);
                catalog.unshield(*task, true);
            }
        }
    }

    /// Shields a task, unless it does so already.
    pub fn add(&mut self, store: &Store, task: TaskId) {
        let inner = self.inner.get_or_insert_with(|| Arc::clone(store.inner()));
        if self.tasks.insert(task) {
            inner.catalog().shield(task, self.is_promise);
        }
    }

    /// Whether it shields nothing.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Ends all shields.
    pub fn clear(&mut self) {
        if let Some(inner) = self.inner.take() {
            for task in std::mem::take(&mut self.tasks) {
                inner.catalog().unshield(task, self.is_promise);
            }
        }
    }
}

impl Drop for Shields {
    fn drop(&mut self) {
        self.clear();
    }
}
