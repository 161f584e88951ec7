//! Reads the tasks of an index, and sets aside those whose records are damaged or of a newer release.

use std::collections::BTreeMap;

use dfnode_tracker::{BlockIndex, Holds, SignedBatch, TaskId};
use redb::{
    ReadTransaction, ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError,
};
use tracing::warn;

use super::database::Database;
use super::{BATCHES, BEGUN, HAVE, IndexError, IndexedTask, LoadedIndex, SPARE_COPIES, TASKS};
use crate::record::{PartialBlock, PartialBlocksRecord, Record, TaskRecord, Unreadable, unframe};

pub(super) fn load(database: &Database) -> Result<LoadedIndex, IndexError> {
    let transaction = database.begin_read()?;
    let have = transaction.open_table(HAVE)?;
    let signed = transaction.open_table(BATCHES)?;
    let mut begun = load_optional::<PartialBlocksRecord>(&transaction, BEGUN)?;
    let mut loaded = LoadedIndex {
        spare_copies: load_optional(&transaction, SPARE_COPIES)?,
        ..LoadedIndex::default()
    };
    for row in transaction.open_table(TASKS)?.iter()? {
        let (key, record) = row?;
        let task = TaskId::from_bytes(*key.value());
        let holds = have.get(key.value())?;
        let holds = holds.as_ref().map_or_default(redb::AccessGuard::value);
        let mut batches = Vec::new();
        for row in signed.range((key.value(), 0)..=(key.value(), u64::MAX))? {
            let (key, record) = row?;
            batches.push((key.value().1, unframe(record.value())));
        }
        let begun = begun.remove(&task);
        match indexed(task, record.value(), holds, batches) {
            Ok(mut indexed) => {
                indexed.begun =
                    begun.map_or_else(Vec::new, |begun| indexed.valid_partial_blocks(begun));
                loaded.tasks.push(&indexed);
            }
            Err(Unreadable::Newer) => loaded.newer.push(task),
            Err(error @ Unreadable::Damaged) => {
                warn!(task = %task.short(), %error, "dropping a cached file, because its entry in the index is damaged");
                loaded.remains.push(task);
            }
        }
    }
    loaded.remains.extend(begun.into_keys());
    Ok(loaded)
}

/// Loads a table that an index may lack. Damaged records are skipped, because no task depends on them.
fn load_optional<R: Record>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, &[u8; 32], &[u8]>,
) -> Result<BTreeMap<TaskId, R>, IndexError> {
    let table = match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(BTreeMap::new()),
        opened => opened?,
    };
    let mut records = BTreeMap::new();
    for row in table.iter()? {
        let (key, record) = row?;
        if let Ok(record) = unframe(record.value()) {
            records.insert(TaskId::from_bytes(*key.value()), record);
        }
    }
    Ok(records)
}

impl IndexedTask {
    /// Returns the partial blocks that belong to this task's file, fit its layout and are not yet complete.
    fn valid_partial_blocks(&self, begun: PartialBlocksRecord) -> Vec<PartialBlock> {
        if begun.generation != self.record.generation {
            return Vec::new();
        }
        let layout = self.record.meta.layout;
        let fits = |begun: &PartialBlock| {
            let block = BlockIndex(begun.block);
            let range = layout.range_of(block);
            !self.have.contains(block) && u64::from(begun.bytes) <= range.end - range.start
        };
        begun.blocks.into_iter().filter(fits).collect()
    }
}

/// A signed batch and the number that it was stored under.
pub(crate) type NumberedBatch = (u64, Result<SignedBatch, Unreadable>);

/// Assembles a task from its records. Any record of a newer version makes the whole task unreadable.
pub(crate) fn indexed(
    task: TaskId,
    record: &[u8],
    holds: &[u8],
    batches: Vec<NumberedBatch>,
) -> Result<IndexedTask, Unreadable> {
    let record = unframe::<TaskRecord>(record);
    let holds = unframe::<Holds>(holds);
    let is_newer = record == Err(Unreadable::Newer)
        || holds == Err(Unreadable::Newer)
        || batches
            .iter()
            .any(|(_, batch)| *batch == Err(Unreadable::Newer));
    if is_newer {
        return Err(Unreadable::Newer);
    }
    let (record, holds) = (record?, holds?);
    if !record.meta.is_sound() {
        return Err(Unreadable::Damaged);
    }
    let have = holds
        .unpack(record.meta.layout.blocks())
        .ok_or(Unreadable::Damaged)?;
    let next_batch = match batches.last() {
        Some((number, _)) => number.checked_add(1).ok_or(Unreadable::Damaged)?,
        None => 0,
    };
    // A damaged batch affects only its own blocks, whose digests are requested again after the restore.
    let batches = batches
        .into_iter()
        .filter_map(|(_, batch)| batch.ok())
        .collect();
    Ok(IndexedTask {
        task,
        record,
        have,
        begun: Vec::new(),
        batches,
        next_batch,
    })
}
