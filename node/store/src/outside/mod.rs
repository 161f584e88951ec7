//! Blocks that lie in somebody else's file, which the store holds by its descriptor.
//!
//! The file's owner may change it at any time. The store therefore compares each block with its digest whenever it reads
//! one, and gives the descriptor to nobody. Readers by descriptor get the task's own file, and
//! [`crate::Progress`] lists only the blocks in that. A [`DescriptorReaderGuard`] *recalls* the others: it copies them there.
//!
//! The file is a caller's output. The store writes it while it is a draft ([`PendingDraft`]), and then only reads.
//! A caller may also bring an output or a draft that it has already (`adopt_existing_output.rs`).
//! Or the file is a *reference*: a file that had all of the content before the store came to it ([`HashedFile`]).

mod adopt_existing_output;
mod close_for_unmount;
mod copy_reasons;
mod copy_to_cache;
mod hole_filling;
mod path_check;
pub(crate) mod reference;
mod rescue_deleted;
pub(crate) mod saved_path;
mod unreserved;
mod write_to_draft;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_tracker::{BlockIndex, TaskId};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Notify;

pub use self::adopt_existing_output::{DigestedFile, MatchedFile, Refusal};
pub use self::copy_reasons::CopyReason;
pub use self::copy_to_cache::DescriptorReaderGuard;
pub use self::hole_filling::fill_holes;
pub use self::reference::{HashedFile, OfferError, ShareTaskIdentity};
pub use self::write_to_draft::{DraftPermit, PendingDraft, is_local};
use crate::entry::{Entry, OutsideMode};

/// The limit on outputs. Each is looked at every second, and its digests stay in memory.
/// `get` copies further ones from the cache, and the metric `large_outputs` counts them as `too-many`.
const MAX_OUTPUTS: usize = 4096;
/// Outputs and references each take at most one in this many of the process's descriptors.
const DESCRIPTOR_SHARE: u64 = 4;

/// `most`, or less if the process may open few files.
fn within_descriptors(most: usize) -> usize {
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    most.min(usize::try_from(descriptors / DESCRIPTOR_SHARE).unwrap_or(usize::MAX))
}

pub(crate) fn output_limit() -> usize {
    within_descriptors(MAX_OUTPUTS)
}

/// The tasks that have an outside file.
#[derive(Default)]
pub(crate) struct OutsideTasks {
    /// Locked before the catalog and before a task's state.
    lists: Mutex<Lists>,
    added: Notify,
    /// Blocks that failed verification and are not reported yet. No other lock is taken while this one is held.
    lost: Mutex<VecDeque<(Arc<Entry>, BlockIndex)>>,
    has_lost: Notify,
    /// Whether outputs get no second copy even if the cache has room.
    writes_once: AtomicBool,
    /// How often the outside files have been looked at.
    checks: AtomicU32,
}

#[derive(Default)]
struct Lists {
    entries: BTreeMap<TaskId, Arc<Entry>>,
    /// The number of [`DescriptorReaderGuard`]s of every task that has one.
    readers: BTreeMap<TaskId, usize>,
}

impl Lists {
    fn references(&self) -> impl Iterator<Item = &Arc<Entry>> {
        let all = self.entries.values();
        all.filter(|entry| entry.custody().is_some_and(OutsideMode::is_reference))
    }

    fn reference_count(&self) -> usize {
        self.entries.values().map(|it| it.reference_count()).sum()
    }

    fn has_most_outputs(&self) -> bool {
        let limit = output_limit();
        self.entries.len() >= limit && self.entries.len() - self.references().count() >= limit
    }
}

impl OutsideTasks {
    fn writes_once(&self) -> bool {
        self.writes_once.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lost(&self) -> MutexGuard<'_, VecDeque<(Arc<Entry>, BlockIndex)>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists `entry` if it has an outside file.
    pub(crate) fn add(&self, entry: &Arc<Entry>) {
        if entry.has_outside() {
            self.lock().entries.insert(entry.task, Arc::clone(entry));
            self.added.notify_one();
        }
    }

    fn entry(&self, task: TaskId) -> Option<Arc<Entry>> {
        self.lock().entries.get(&task).cloned()
    }

    /// Queues a dropped block for [`crate::Store::next_lost`].
    pub(crate) fn report_lost(&self, entry: &Arc<Entry>, block: BlockIndex) {
        self.lost().push_back((Arc::clone(entry), block));
        self.has_lost.notify_one();
    }
}
