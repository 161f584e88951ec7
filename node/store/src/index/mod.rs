//! The persistent index of tasks and their durable blocks. Only this module uses redb.

mod database;
mod load;
mod spare;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dfnode_base::disk::is_full;
use dfnode_base::private_file;
use dfnode_tracker::{BlockSet, Holds, SignedBatch, TaskId};
use redb::backends::FileBackend;
use redb::{ReadableDatabase, ReadableTable as _, StorageError, TableDefinition, WriteTransaction};
use tracing::warn;

use self::database::Database;
pub(super) use self::load::indexed;
use self::load::load;
use super::record::{
    PartialBlock, PartialBlocksRecord, SpareCopyRecord, TaskRecord, frame, unframe,
};
use crate::recovery::startup_tasks::EncodedTaskStack;

const INDEX_FILE: &str = "index.redb";
/// A damaged index is kept under this name for diagnosis.
const ASIDE_FILE: &str = "index.damaged";
/// Memory that the index may use for its pages. The kernel caches the others.
const PAGE_CACHE_BYTES: usize = 4 * 1024 * 1024;
/// The same for the spare index, which is rarely read.
const SPARE_PAGE_CACHE_BYTES: usize = 512 * 1024;

const TASKS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("tasks");
const HAVE: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("have");
const BATCHES: TableDefinition<'_, (&[u8; 32], u64), &[u8]> = TableDefinition::new("batches");
/// Created by the first commit rather than on open, so that an index without this table opens on a full disk.
const BEGUN: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("begun");
/// Created like [`BEGUN`].
const SPARE_COPIES: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("spare-copies");

/// The index on disk. One thread uses it at a time, which suffices because it is off the hot path of transfers.
pub(super) struct Index {
    path: PathBuf,
    slot: Mutex<DatabaseSlot>,
}

/// Holds the open database.
#[derive(Default)]
struct DatabaseSlot {
    /// `None` after a disk error. The next use reopens the database.
    database: Option<Database>,
    /// Whether the store is closed, which prevents reopening.
    is_closed: bool,
}

impl DatabaseSlot {
    fn take(&mut self, path: &Path) -> Result<Database, IndexError> {
        match self.database.take() {
            Some(database) => Ok(database),
            None if self.is_closed => Err(IndexError::Closed),
            None => open_database(path),
        }
    }
}

/// A task as loaded from the index.
pub(super) struct IndexedTask {
    pub(super) task: TaskId,
    pub(super) record: TaskRecord,
    pub(super) have: BlockSet,
    pub(super) begun: Vec<PartialBlock>,
    pub(super) batches: Vec<SignedBatch>,
    /// The number that the next batch gets.
    pub(super) next_batch: u64,
}

/// The contents of the index when it is opened.
#[derive(Default)]
pub(super) struct LoadedIndex {
    pub(super) tasks: EncodedTaskStack,
    /// Tasks that a newer release stored, in records that this one cannot read.
    pub(super) newer: Vec<TaskId>,
    /// Tasks with damaged or orphaned records.
    pub(super) remains: Vec<TaskId>,
    pub(super) spare_copies: BTreeMap<TaskId, SpareCopyRecord>,
}

/// The changes of one commit. Removals are applied first.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) removed: Vec<TaskId>,
    pub(super) tasks: Vec<TaskChange>,
}

/// The new state of a task.
pub(super) struct TaskChange {
    pub(super) task: TaskId,
    pub(super) record: TaskRecord,
    pub(super) have: BlockSet,
    pub(super) begun: PartialBlocksRecord,
    /// How often this host has used the task, if that is a spare copy.
    pub(super) spare_uses: Option<u8>,
    /// The number of the first of `batches`.
    pub(super) first_batch: u64,
    pub(super) batches: Vec<SignedBatch>,
}

/// Why an operation failed. The index is unchanged.
#[derive(Debug, thiserror::Error)]
pub(super) enum IndexError {
    /// The database's own error.
    #[error("{0}")]
    Database(#[source] Box<redb::Error>),
    /// redb panicked, which indicates a damaged file.
    #[error("the file is damaged")]
    Panicked,
    /// Its store is closed.
    #[error("the store is closed")]
    Closed,
    /// A record exceeds the size limit.
    #[error("a record is too large")]
    TooLarge,
}

impl<E: Into<redb::Error>> From<E> for IndexError {
    fn from(error: E) -> Self {
        Self::Database(Box::new(error.into()))
    }
}

impl From<IndexError> for io::Error {
    fn from(error: IndexError) -> Self {
        Self::new(
            error.no_room().unwrap_or(io::ErrorKind::Other),
            error.to_string(),
        )
    }
}

impl IndexError {
    /// Returns the I/O error kind if the cause is a full disk.
    pub(super) fn no_room(&self) -> Option<io::ErrorKind> {
        let Self::Database(error) = self else {
            return None;
        };
        let redb::Error::Io(error) = error.as_ref() else {
            return None;
        };
        Some(error.kind()).filter(|kind| is_full(*kind))
    }

    /// Whether the file is corrupt, as opposed to inaccessible.
    fn is_damage(&self) -> bool {
        let Self::Database(error) = self else {
            return !matches!(self, Self::Closed);
        };
        if let redb::Error::Io(error) = error.as_ref() {
            return matches!(
                error.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            );
        }
        // `PreviousIo` does not reveal the original cause.
        !matches!(
            error.as_ref(),
            redb::Error::PreviousIo
                | redb::Error::DatabaseAlreadyOpen
                | redb::Error::LockProtocolMismatch
                | redb::Error::Unsupported
        )
    }
}

impl Index {
    /// Opens the index in `folder`. A damaged index is moved aside and replaced by an empty one. An I/O error leaves
    /// the file untouched.
    pub(super) fn open(folder: &Path) -> Result<(Self, LoadedIndex), IndexError> {
        let path = folder.join(INDEX_FILE);
        let open = || -> Result<_, IndexError> {
            let database = open_database(&path)?;
            let loaded = guarded(|| load(&database))?;
            Ok((database, loaded))
        };
        // Retry once, because a single transient I/O error makes the database handle unusable.
        let (database, loaded) = match open().or_else(|_| open()) {
            Ok(loaded) => loaded,
            Err(error) if !error.is_damage() => return Err(error),
            Err(error) => {
                warn!(index = %path.display(), %error, "the index of the cache is damaged; the cache starts empty, except for pins and shares");
                // Both fail if there is no file. Opening reports any remaining problem.
                let _ = fs::rename(&path, folder.join(ASIDE_FILE));
                let _ = fs::remove_file(&path);
                (open_database(&path)?, LoadedIndex::default())
            }
        };
        Ok((
            Self {
                path,
                slot: Mutex::new(DatabaseSlot {
                    database: Some(database),
                    is_closed: false,
                }),
            },
            loaded,
        ))
    }

    /// Closes the database even if references to the index remain.
    pub(super) fn close(&self) {
        let closed = DatabaseSlot {
            database: None,
            is_closed: true,
        };
        drop(std::mem::replace(&mut *self.lock(), closed));
    }

    /// The signed batches of a task.
    pub(super) fn batches(&self, task: TaskId) -> Result<Vec<SignedBatch>, IndexError> {
        let mut slot = self.lock();
        let database = slot.take(&self.path)?;
        let database = &*slot.database.insert(database);
        guarded(|| {
            let key = task.as_bytes();
            let table = database.begin_read()?.open_table(BATCHES)?;
            let mut batches = Vec::new();
            for row in table.range((key, 0)..=(key, u64::MAX))? {
                let (_, record) = row?;
                batches.extend(unframe::<SignedBatch>(record.value()).ok());
            }
            Ok(batches)
        })
    }

    /// Commits `changes` atomically and durably.
    pub(super) fn apply(&self, changes: &Changes) -> Result<(), IndexError> {
        let mut slot = self.lock();
        let database = slot.take(&self.path)?;
        guarded(|| commit(&database, changes))?;
        slot.database = Some(database);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, DatabaseSlot> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs `work` and turns a panic into an error, because redb can panic on a corrupt file.
fn guarded<T>(work: impl FnOnce() -> Result<T, IndexError>) -> Result<T, IndexError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(IndexError::Panicked))
}

fn open_database(path: &Path) -> Result<Database, IndexError> {
    guarded(|| {
        let file = private_file::open(path).map_err(StorageError::from)?;
        let database = redb::Database::builder()
            .set_cache_size(if path.ends_with(INDEX_FILE) {
                PAGE_CACHE_BYTES
            } else {
                SPARE_PAGE_CACHE_BYTES
            })
            .create_with_backend(FileBackend::new(file))
            .map(Database::from)?;
        if !has_tables(&database) {
            let transaction = begin(&database)?;
            transaction.open_table(TASKS)?;
            transaction.open_table(HAVE)?;
            transaction.open_table(BATCHES)?;
            transaction.commit()?;
        }
        Ok(database)
    })
}

/// Checks for the tables without writing, so that the index opens on a full disk.
fn has_tables(database: &Database) -> bool {
    database.begin_read().is_ok_and(|transaction| {
        transaction.open_table(TASKS).is_ok()
            && transaction.open_table(HAVE).is_ok()
            && transaction.open_table(BATCHES).is_ok()
    })
}

fn begin(database: &Database) -> Result<WriteTransaction, IndexError> {
    let mut transaction = database.begin_write()?;
    // So that opening after a crash does not walk the whole index.
    transaction.set_quick_repair(true);
    Ok(transaction)
}

fn commit(database: &Database, changes: &Changes) -> Result<(), IndexError> {
    let transaction = begin(database)?;
    {
        let mut tasks = transaction.open_table(TASKS)?;
        let mut have = transaction.open_table(HAVE)?;
        let mut batches = transaction.open_table(BATCHES)?;
        let mut begun = transaction.open_table(BEGUN)?;
        let mut spare_copies = transaction.open_table(SPARE_COPIES)?;
        for task in &changes.removed {
            let key = task.as_bytes();
            tasks.remove(key)?;
            have.remove(key)?;
            begun.remove(key)?;
            spare_copies.remove(key)?;
            batches.retain_in((key, 0)..=(key, u64::MAX), |_, _| false)?;
        }
        for change in &changes.tasks {
            let key = change.task.as_bytes();
            let holds = Holds::pack(&change.have, change.record.meta.layout.blocks());
            tasks.insert(
                key,
                frame(&change.record)
                    .ok_or(IndexError::TooLarge)?
                    .as_slice(),
            )?;
            have.insert(key, frame(&holds).ok_or(IndexError::TooLarge)?.as_slice())?;
            if change.begun.blocks.is_empty() {
                begun.remove(key)?;
            } else {
                let record = frame(&change.begun).ok_or(IndexError::TooLarge)?;
                begun.insert(key, record.as_slice())?;
            }
            if let Some(uses) = change.spare_uses {
                let generation = change.record.generation;
                let record = frame(&SpareCopyRecord { generation, uses });
                spare_copies.insert(key, record.ok_or(IndexError::TooLarge)?.as_slice())?;
            } else {
                spare_copies.remove(key)?;
            }
            for (number, batch) in (change.first_batch..).zip(&change.batches) {
                batches.insert(
                    (key, number),
                    frame(batch).ok_or(IndexError::TooLarge)?.as_slice(),
                )?;
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{Meta, SourceHead, Validators};

    use super::super::source_metadata::About;
    use super::*;
    use crate::record::Unreadable;

    #[test]
    fn batch_number_overflow_counts_as_damage() {
        let head = SourceHead {
            length: Some(10),
            validators: Validators::default(),
            ranges: false,
            digest: None,
            authority: None,
            public: true,
            ..SourceHead::default()
        };
        let record = TaskRecord {
            generation: 1,
            used_at_ms: 0,
            complete: false,
            meta: Meta::of(&head, [1; 32]).unwrap(),
            about: About::default(),
        };
        let record = frame(&record).unwrap();
        let holds = frame(&Holds::Nothing).unwrap();
        let next = |number| {
            let task = TaskId::from_bytes([1; 32]);
            indexed(
                task,
                &record,
                &holds,
                vec![(number, Err(Unreadable::Damaged))],
            )
            .map(|indexed| indexed.next_batch)
        };
        assert_eq!(next(7), Ok(8));
        assert_eq!(next(u64::MAX), Err(Unreadable::Damaged));
    }
}
