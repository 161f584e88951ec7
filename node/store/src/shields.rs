//! Shields for all files of a job.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_tracker::TaskId;

use super::Store;
use super::catalog::Against;
use super::inner::Inner;

/// [Shields](Store::shield) tasks of one store until it is dropped, in less than half the memory of a pin for each.
#[derive(Default)]
pub struct Shields {
    inner: Option<Arc<Inner>>,
    tasks: BTreeSet<TaskId>,
    against: Against,
}

impl Shields {
    /// Shields nothing yet.
    pub const fn new(against: Against) -> Self {
        Self {
            inner: None,
            tasks: BTreeSet::new(),
            against,
        }
    }

    /// Lets these tasks be removed on request. The shields still prevent their eviction.
    pub fn allow_removal(&mut self) {
        let before = std::mem::replace(&mut self.against, Against::Eviction);
        if let Some(inner) = self.inner.as_ref().filter(|_| before == Against::Removal) {
            for task in &self.tasks {
                let mut catalog = inner.catalog();
                catalog.shield(*task, Against::Eviction);
                catalog.unshield(*task, Against::Removal);
            }
        }
    }

    /// Shields a task, unless it does so already.
    pub fn add(&mut self, store: &Store, task: TaskId) {
        let inner = self.inner.get_or_insert_with(|| Arc::clone(store.inner()));
        if self.tasks.insert(task) {
            inner.catalog().shield(task, self.against);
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
                inner.catalog().unshield(task, self.against);
            }
        }
    }
}

impl Drop for Shields {
    fn drop(&mut self) {
        self.clear();
    }
}
