//! The spare index: a second database with the rows of held tasks only, so that damage to one index loses none of them.

use std::path::Path;
use std::sync::Mutex;

use dfnode_tracker::TaskId;
use redb::{ReadTransaction, ReadableDatabase as _, ReadableTable as _};
use tracing::warn;

use super::{BATCHES, Changes, HAVE, Index, IndexError, IndexedTask, TASKS, guarded, indexed};
use crate::blocks::files::unlink;
use crate::record::unframe;

const SPARE_FILE: &str = "holds.index";

impl Index {
    /// The spare index in `folder`. The first change creates its file.
    pub(crate) fn spare(folder: &Path) -> Self {
        Self {
            path: folder.join(SPARE_FILE),
            slot: Mutex::default(),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// All tasks, or none if the file cannot be read.
    pub(crate) fn tasks(&self) -> Vec<TaskId> {
        self.read_or_discard(|transaction| {
            let (table, mut tasks) = (transaction.open_table(TASKS)?, Vec::new());
            for row in table.iter()? {
                tasks.push(TaskId::from_bytes(*row?.0.value()));
            }
            Ok(tasks)
        })
    }

    /// One task, if all of its rows are intact.
    pub(crate) fn get(&self, task: TaskId) -> Option<IndexedTask> {
        self.read_or_discard(|transaction| {
            let key = task.as_bytes();
            let (tasks, have) = (
                transaction.open_table(TASKS)?,
                transaction.open_table(HAVE)?,
            );
            let Some((record, have)) = tasks.get(key)?.zip(have.get(key)?) else {
                return Ok(None);
            };
            let (table, mut batches) = (transaction.open_table(BATCHES)?, Vec::new());
            for row in table.range((key, 0)..=(key, u64::MAX))? {
                let (key, batch) = row?;
                batches.push((key.value().1, unframe(batch.value())));
            }
            let count = batches.len();
            let found = indexed(task, record.value(), have.value(), batches).ok();
            Ok(found.filter(|it| it.batches.len() == count))
        })
    }

    /// Like [`Self::apply`], but deletes a damaged file, so that the next attempt succeeds.
    pub(crate) fn apply_or_discard(&self, changes: &Changes) -> Result<(), IndexError> {
        self.apply(changes).inspect_err(|it| self.discard_after(it))
    }

    fn read_or_discard<T: Default>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<T, IndexError>,
    ) -> T {
        let mut slot = self.lock();
        if slot.database.is_none() && !self.exists() {
            return T::default();
        }
        let found = guarded(|| {
            let database = slot.take(&self.path)?;
            let found = read(&database.begin_read()?)?;
            slot.database = Some(database);
            Ok(found)
        });
        found
            .inspect_err(|it| self.discard_after(it))
            .unwrap_or_default()
    }

    fn discard_after(&self, error: &IndexError) {
        if error.is_damage() {
            warn!(index = %self.path.display(), %error, "the spare index of the cache is damaged; starting a new one");
            unlink(&self.path);
        }
    }
}
