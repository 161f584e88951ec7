//! Holds the tasks of the index while the node starts.
//!
//! They lie encoded in one buffer, which shrinks as they are taken. As separate values they would take several times
//! the memory of the running node, and the allocator could not give it back.

use std::collections::BTreeMap;
use std::fmt;

use dfnode_tracker::{Holds, TaskId};

use crate::StoredTask;
use crate::index::IndexedTask;
use crate::record::{PartialBlocksRecord, Record, TaskRecord};

/// The buffer gives memory back in steps of this size.
const SHRINK_BYTES: usize = 1024 * 1024;

/// A stack of tasks.
#[derive(Default)]
pub(crate) struct EncodedTaskStack {
    bytes: Vec<u8>,
    tasks: usize,
}

impl EncodedTaskStack {
    pub(crate) fn push(&mut self, found: &IndexedTask) {
        for batch in found.batches.iter().rev() {
            self.push_record(batch);
        }
        self.bytes.extend(found.batches.len().to_le_bytes());
        self.push_record(&PartialBlocksRecord {
            generation: found.record.generation,
            blocks: found.begun.clone(),
        });
        self.push_record(&Holds::pack(&found.have, found.record.meta.layout.blocks()));
        self.push_record(&found.record);
        self.bytes.extend(found.next_batch.to_le_bytes());
        self.bytes.extend(found.task.as_bytes());
        self.tasks += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<IndexedTask> {
        self.tasks = self.tasks.checked_sub(1)?;
        let task = TaskId::from_bytes(self.pop_array());
        let next_batch = u64::from_le_bytes(self.pop_array());
        let record: TaskRecord = self.pop_record();
        let have = self.pop_record::<Holds>();
        let have = have.unpack(record.meta.layout.blocks()).unwrap_or_default();
        let begun = self.pop_record::<PartialBlocksRecord>().blocks;
        let batches = usize::from_le_bytes(self.pop_array());
        let batches = (0..batches).map(|_| self.pop_record()).collect();
        if self.bytes.capacity() - self.bytes.len() >= SHRINK_BYTES {
            self.bytes.shrink_to_fit();
        }
        Some(IndexedTask {
            task,
            record,
            have,
            begun,
            batches,
            next_batch,
        })
    }

    fn push_record(&mut self, record: &impl Record) {
        let body = record.body();
        self.bytes.extend(&body);
        self.bytes.extend(body.len().to_le_bytes());
    }

    fn pop_record<R: Record>(&mut self) -> R {
        let length = usize::from_le_bytes(self.pop_array());
        let start = self.bytes.len() - length;
        let record = R::from_body(R::VERSION, &self.bytes[start..]);
        self.bytes.truncate(start);
        record.expect("this process encoded the record")
    }

    fn pop_array<const N: usize>(&mut self) -> [u8; N] {
        let array = *self.bytes.last_chunk().expect("it was pushed");
        self.bytes.truncate(self.bytes.len() - N);
        array
    }
}

/// The tasks that were found on disk, in id order.
pub struct StoredTasks {
    pub(crate) found: EncodedTaskStack,
    /// Those that have got another id since, by their ids on disk.
    pub(crate) moved: BTreeMap<TaskId, StoredTask>,
}

impl Iterator for StoredTasks {
    type Item = StoredTask;

    fn next(&mut self) -> Option<StoredTask> {
        let found = self.found.pop()?;
        if let Some(moved) = self.moved.remove(&found.task) {
            return Some(moved);
        }
        Some(StoredTask {
            task: found.task,
            meta: found.record.meta,
            about: found.record.about,
            have: found.have,
            batches: found.batches,
            complete: found.record.complete,
            used_at_ms: found.record.used_at_ms,
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.found.tasks, Some(self.found.tasks))
    }
}

impl ExactSizeIterator for StoredTasks {}

impl fmt::Debug for StoredTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StoredTasks").field(&self.len()).finish()
    }
}
