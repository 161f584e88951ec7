//! Questions about many tasks, which open none of the compact ones.

use dfnode_tracker::TaskId;

use super::url_filter::without_query;
use crate::Store;

/// A search takes this many tasks at a time.
const TASKS_PER_STEP: usize = 256;
/// How many tasks a search steps over to reach the next wanted one. Beyond that, it looks the task up by its id.
const MAX_GAP: usize = 32;

impl Store {
    /// Whether the task is stored, whole or in part.
    #[doc(hidden)]
    pub fn has_any(&self, task: TaskId) -> bool {
        self.inner().catalog().is_compact(task).is_some()
    }

    /// Whether all of the task is here. Only a whole file is compacted.
    #[doc(hidden)]
    pub fn has_all(&self, task: TaskId) -> bool {
        let is_compact = self.inner().catalog().is_compact(task);
        is_compact.is_some_and(|it| it || self.summary(task).is_some_and(|it| it.is_whole()))
    }

    /// Those of `tasks` of which something is missing. It sorts them, so that one walk finds most. Blocking.
    #[doc(hidden)]
    pub fn lacking(&self, tasks: &mut [TaskId]) -> Vec<TaskId> {
        tasks.sort_unstable_by_key(|it| {
            it.as_bytes().first_chunk().copied().map(u64::from_be_bytes)
        });
        let mut expanded = Vec::new();
        for step in tasks.chunks(TASKS_PER_STEP) {
            let catalog = self.inner().catalog();
            let mut rest = catalog.after(None);
            for &task in step {
                let near = rest.by_ref().take(MAX_GAP).find(|it| it.0 == task);
                let is_compact = if let Some((_, is_open)) = near {
                    !is_open
                } else {
                    rest = catalog.after(Some(task));
                    catalog.is_compact(task) == Some(true)
                };
                expanded.extend((!is_compact).then_some(task));
            }
        }
        expanded.retain(|task| !self.has_all(*task));
        expanded
    }

    /// The tasks with the URL `name`, or below it if it ends in `/`, each with its URL. Queries are ignored. Blocking.
    #[doc(hidden)]
    pub fn tasks_at(&self, name: &str) -> Vec<(TaskId, String)> {
        self.search(Some(name), &|url| {
            let rest = without_query(url).strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || name.ends_with('/'))
        })
    }

    /// The tasks whose URL `is_wanted`, each with that URL. This looks at every task. Blocking.
    #[doc(hidden)]
    pub fn find_urls(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(TaskId, String)> {
        self.search(None, &is_wanted)
    }

    fn search(
        &self,
        name: Option<&str>,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Vec<(TaskId, String)> {
        let (mut found, mut last) = (Vec::new(), None);
        loop {
            let catalog = self.inner().catalog();
            let may_be_compact = name.is_none_or(|name| catalog.compact_urls.may_have(name));
            let tasks: Vec<_> = catalog.after(last).take(TASKS_PER_STEP).collect();
            drop(catalog);
            let Some((end, _)) = tasks.last() else {
                return found;
            };
            last = Some(*end);
            for (task, _) in tasks
                .into_iter()
                .filter(|(_, is_open)| *is_open || may_be_compact)
            {
                let url = self.inner().catalog().peek(task, |entry| entry.about().url);
                let url = url.flatten().filter(|url| is_wanted(url));
                found.extend(url.map(|url| (task, url)));
            }
        }
    }
}
