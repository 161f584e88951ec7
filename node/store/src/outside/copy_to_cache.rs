//! Brings blocks from an outside file into the cache, for callers that read by descriptor.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_tracker::{BlockIndex, Meta, TaskId, VersionId};
use tokio::task::{JoinHandle, spawn_blocking};

use super::DraftPermit;
use super::copy_reasons::CopyReason;
use crate::blocks::writer::{BlockPart, WriteJob};
use crate::entry::Entry;
use crate::inner::Inner;
use crate::{Progress, Store};

/// Smaller outputs are copies of the cache file.
const MIN_OUTPUT_BYTES: u64 = 16 * 1024 * 1024;
/// From this length on, an output gets no copy in the cache even if a restart would lose it, and so evicts nothing.
pub(super) const MIN_LARGE_BYTES: u64 = 64 * 1024 * 1024;
/// Bytes that are recalled between two waits for the writers.
const SLICE_BYTES: u64 = 8 * 1024 * 1024;
/// An output is a copy if the cache has more than its length divided by this.
const MAX_CACHED_SHARE: u64 = 4;

/// A caller that reads a task's file by descriptor. Blocks go into a draft only while its caller is the only one,
/// or the task has no reservation.
#[derive(Debug)]
pub struct DescriptorReaderGuard {
    store: Store,
    task: TaskId,
    recalling: Option<JoinHandle<()>>,
    lost_bytes: Arc<AtomicU64>,
}

impl Store {
    /// Like the current value of [`Self::progress`], but blocks in an outside file count as written.
    #[doc(hidden)]
    pub fn held(&self, task: TaskId) -> Option<Progress> {
        self.inner().entry(task).map(|entry| entry.held())
    }

    /// Waits until a task with an outside file has lost a block, which must be fetched again. Cancel safe.
    #[doc(hidden)]
    pub async fn next_lost(&self) -> (TaskId, BlockIndex) {
        let registry = &self.inner().outside;
        loop {
            let next = registry.lost().pop_front();
            match next {
                Some((entry, _)) if entry.progress.borrow().gone => {}
                Some((entry, block)) => return (entry.task, block),
                None => registry.has_lost.notified().await,
            }
        }
    }

    /// Whether a task has no room in the cache, because its blocks go into one caller's draft.
    #[doc(hidden)]
    pub fn is_unreserved(&self, task: TaskId) -> bool {
        self.inner()
            .entry(task)
            .is_some_and(|entry| entry.is_unreserved())
    }

    /// Counts a reader of `task`, which need not be in the store yet.
    #[doc(hidden)]
    pub fn reader(&self, task: TaskId) -> DescriptorReaderGuard {
        let mut lists = self.inner().outside.lock();
        *lists.readers.entry(task).or_default() += 1;
        if let Some(entry) = lists.entries.get(&task)
            && !entry.is_unreserved()
        {
            entry.seal(Some(CopyReason::SecondCaller));
        }
        DescriptorReaderGuard {
            store: self.clone(),
            task,
            recalling: None,
            lost_bytes: Arc::default(),
        }
    }

    /// Queues the outside blocks in `range` for the task's own file, and adds those that are damaged to `lost_bytes`.
    pub(super) async fn recall(
        &self,
        entry: &Arc<Entry>,
        range: Range<u64>,
        lost_bytes: &AtomicU64,
    ) {
        while !entry.to_recall(&range, 1).is_empty() {
            self.write_capacity().await;
            let _one_at_a_time = entry.auditing.lock().await;
            let blocks = entry.to_recall(&range, SLICE_BYTES);
            let (inner, entry) = (Arc::clone(self.inner()), Arc::clone(entry));
            let slice = spawn_blocking(move || {
                let mut lost = 0;
                for (block, length) in blocks {
                    let Some(bytes) = inner.read_outside(&entry, block) else {
                        lost += length;
                        continue;
                    };
                    if entry.queue_recalled(block, bytes) {
                        let (entry, part) = (Arc::clone(&entry), BlockPart::Whole);
                        inner.queue.count_waiting(length, 0);
                        inner.queue.push([WriteJob { entry, block, part }]);
                    }
                }
                lost
            });
            let Ok(lost) = slice.await else { return };
            lost_bytes.fetch_add(lost, Ordering::Relaxed);
        }
    }
}

impl Inner {
    /// Whether a task's further blocks may go into a draft. Held content must not depend on a user's file.
    pub(super) fn takes_draft(&self, entry: &Entry) -> bool {
        let is_held = self.catalog().is_held(entry.task);
        let is_new =
            !entry.has_outside() && entry.written_bytes() <= entry.whole_bytes() / MAX_CACHED_SHARE;
        !is_held && (is_new || entry.resumable().is_some())
    }
}

impl DescriptorReaderGuard {
    /// Whether this reader is the one whose draft an [unreserved](Store::is_unreserved) task gets. That holds only once.
    pub fn claim_draft(&self) -> bool {
        self.store
            .inner()
            .entry(self.task)
            .is_some_and(|entry| entry.claim_draft())
    }

    /// Lets this reader offer a draft. Call it only for a caller that may read all of the version.
    ///
    /// Returns `None` for a small file that has room in the cache, and one of unknown length.
    pub fn invite(&self, meta: &Meta, is_enabled: bool) -> Option<Result<DraftPermit, CopyReason>> {
        let entry = self.store.inner().entry(self.task);
        let needs_draft = entry.is_some_and(|it| it.awaits_draft() || it.resumable().is_some());
        (meta.layout.length()? >= MIN_OUTPUT_BYTES || needs_draft).then(|| {
            is_enabled.then_some(()).ok_or(CopyReason::Disabled)?;
            self.invitation(meta.version)
        })
    }

    pub(crate) fn invitation(&self, version: VersionId) -> Result<DraftPermit, CopyReason> {
        let inner = Arc::clone(self.store.inner());
        let entry = inner.version(self.task, version);
        let entry = entry.ok_or(CopyReason::Unfinished)?;
        if !inner.takes_draft(&entry) {
            return Err(CopyReason::Cached);
        }
        Ok(DraftPermit { inner, entry })
    }

    /// Makes sure that the outside blocks in `range` are on their way into the task's own file, which must have space
    /// for them. Must be called within a tokio runtime.
    pub fn recall(&mut self, range: &Range<u64>) {
        let is_running = |work: &JoinHandle<()>| !work.is_finished();
        let entry = self.store.inner().outside.entry(self.task);
        if let Some(entry) = entry
            && !self.recalling.as_ref().is_some_and(is_running)
            && !entry.to_recall(range, 1).is_empty()
        {
            let (store, range) = (self.store.clone(), range.clone());
            let lost_bytes = Arc::clone(&self.lost_bytes);
            let work = async move { store.recall(&entry, range, &lost_bytes).await };
            self.recalling = Some(tokio::spawn(work));
        }
    }

    /// The bytes that could not be recalled, because the file's owner has changed them.
    pub fn lost_bytes(&self) -> u64 {
        self.lost_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for DescriptorReaderGuard {
    fn drop(&mut self) {
        if let Some(work) = &self.recalling {
            work.abort();
        }
        let readers = &mut self.store.inner().outside.lock().readers;
        if let Some(count) = readers.remove(&self.task).filter(|count| *count > 1) {
            readers.insert(self.task, count - 1);
        } else if let Some(entry) = self.store.inner().entry(self.task) {
            entry.note_draft_answer();
        }
    }
}
