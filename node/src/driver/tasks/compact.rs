//! The compact form of a complete task without callers. Its version and URL are left to the store.

use dfnode_api::names::{Privacy, TaskUrl};
use dfnode_tracker::compact::Compact;
use dfnode_tracker::{Digest, TaskId};
use serde::{Deserialize, Serialize};

use super::entry::{Completion, Entry, FileState};
use super::{Context, Tasks};

#[derive(Serialize, Deserialize)]
pub(super) struct CompactEntry {
    pub(super) last_used_unix_ms: u64,
    pub(super) is_public: bool,
    pub(super) privacy: Privacy,
    named: Option<Digest>,
    digests: Vec<Digest>,
    compression_saved: u64,
}

impl Tasks {
    /// Compacts the entries that have been idle since the last call.
    pub(in crate::driver) fn compact(&mut self) {
        self.entries.sweep(|task, entry| {
            let is_idle = entry.requests.is_empty()
                && (entry.file, entry.completion) == (FileState::Absent, Completion::Complete)
                && entry.in_use.is_none()
                && entry.disputed.is_none()
                && entry.state.receiver_count() == 0
                && self.context.store.summary(task).map(|stored| stored.meta) == entry.meta;
            is_idle.then(|| CompactEntry {
                last_used_unix_ms: entry.last_used_unix_ms,
                is_public: entry.is_public(),
                privacy: entry.url.privacy().clone(),
                named: entry.named.clone(),
                digests: entry.state.borrow().digests.clone(),
                compression_saved: entry.compression_saved,
            })
        });
    }
}

impl Compact for Entry {
    type Compacted = CompactEntry;
    type Shared = Context;

    fn expand(task: TaskId, compacted: CompactEntry, context: &Context) -> Self {
        let mut entry = Self::new(TaskUrl::default(), context.limits.task.rate());
        // The store may have evicted the task, and its event is then on the way.
        if let Some(stored) = context.store.summary(task) {
            entry.url = TaskUrl::unpack(&stored.about, compacted.privacy);
            (entry.meta, entry.completion) = (Some(stored.meta), Completion::Complete);
            entry
                .state
                .send_modify(|state| state.digests = compacted.digests);
        }
        entry.named = compacted.named;
        entry.last_used_unix_ms = compacted.last_used_unix_ms;
        entry.compression_saved = compacted.compression_saved;
        entry
    }
}
