//! Questions about many tasks, which open none of the packed ones.

use dfnode_tracker::TaskId;

use super::Store;

/// A search takes this many tasks at a time.
const TASKS_PER_STEP: usize = 256;

impl Store {
    /// Whether the task is stored, whole or in part.
    #[doc(hidden)]
    pub fn has_any(&self, task: TaskId) -> bool {
        self.inner().catalog().is_packed(task).is_some()
    }

    /// Whether all of the task is here. Only a whole file is packed.
    #[doc(hidden)]
    pub fn has_all(&self, task: TaskId) -> bool {
        let is_packed = self.inner().catalog().is_packed(task);
        is_packed.is_some_and(|it| it || self.summary(task).is_some_and(|it| it.is_whole()))
    }

    /// The tasks whose stored URL `is_wanted`, with that URL. This looks at every task, so it is not for an event loop.
    #[doc(hidden)]
    pub fn find_urls(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(TaskId, String)> {
        let (mut found, mut last) = (Vec::new(), None);
        loop {
            let tasks: Vec<_> = self
                .inner()
                .catalog()
                .after(last)
                .take(TASKS_PER_STEP)
                .collect();
            let Some(end) = tasks.last() else {
                return found;
            };
            last = Some(*end);
            for task in tasks {
                let url = self.inner().catalog().peek(task, |entry| entry.about().url);
                found.extend(
                    url.flatten()
                        .filter(|url| is_wanted(url))
                        .map(|url| (task, url)),
                );
            }
        }
    }
}
