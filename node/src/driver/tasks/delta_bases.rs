//! Chooses the earlier version against which a download asks for deltas, and finds the one that a peer names.
//!
//! The base is the first of these that is complete on the host, has over 256 KiB, and that all of the task's callers
//! may read:
//!
//! 1. The task that all callers name as the predecessor (`Fetch::after`), such as a share's last version.
//! 2. The version that the same task had before.
//! 3. The last content of the same file at a hub, in any revision.
//!
//! A base counts as just used, and ages like a regular file. It is still evicted if a download needs its room, and
//! blocks then travel whole. After the download, a task's own earlier version stays as *superseded*, out of every
//! caller's reach, until no peer has asked for a delta for five minutes. If it lies in a replaced output, the node holds
//! that file open for so long.

use std::collections::BTreeMap;

use dfnode_api::get::Fetch;
use dfnode_gossip::Now;
use dfnode_source::hubs::HubPath;
use dfnode_store::{BaseGuard, TaskSummary, version_id};
use dfnode_tracker::{BlockIndex, BlockSet, MAX_SMALL_FILE_BYTES, Meta, TaskId, Want};
use dfnode_transport::compression::{Base, BaseSearchScope, DeltaRequest};
use tracing::debug;
use url::{Position, Url};

use super::Tasks;
use super::entry::Entry;
use crate::driver::context::StateMachines;

/// After this many deltas that did not give their block, a download asks for no more.
const MAX_FAILED_DELTAS: u32 = 32;
/// The limit on hubs' files whose last content is remembered.
const MAX_HUB_FILES: usize = 4096;

/// The base of a running download.
pub(super) struct ChosenBase {
    name: Base,
    length: u64,
    /// The blocks to ask for without a delta.
    failed: BlockSet,
    /// Makes the new version's reservation evict other files first. A pin would take the room of other downloads.
    _in_use: BaseGuard,
}

/// For each large file of a hub, the task of its last content, and when that was used. Every content is another task.
#[derive(Default)]
pub(super) struct LatestHubTasks(BTreeMap<[u8; 32], (u64, TaskId)>);

impl LatestHubTasks {
    /// Records a task if it is complete and a hub's file.
    pub(super) fn note(&mut self, task: TaskId, entry: &Entry) {
        let is_base = entry.is_complete() && entry.meta.as_ref().is_some_and(has_deltas);
        let Some(file) = entry.url.for_node().filter(|_| is_base).and_then(hub_file) else {
            return;
        };
        if self.0.len() >= MAX_HUB_FILES && !self.0.contains_key(&file) {
            self.0.pop_first();
        }
        let newest = self.0.entry(file).or_insert((0, task));
        *newest = (entry.last_used_unix_ms, task).max(*newest);
    }

    fn last(&self, url: &Url) -> Option<TaskId> {
        self.0.get(&hub_file(url)?).map(|(_, task)| *task)
    }
}

/// Identifies a hub's file in all revisions, which the query and the fragment name.
fn hub_file(url: &Url) -> Option<[u8; 32]> {
    HubPath::of(url).map(|_| blake3::hash(url[..Position::AfterPath].as_bytes()).into())
}

/// Whether a version is worth deltas, or keeping as their base. A small file travels in one piece.
pub(super) fn has_deltas(meta: &Meta) -> bool {
    meta.layout.length() > Some(MAX_SMALL_FILE_BYTES)
}

impl Tasks {
    /// Chooses a task's base again, after a change of its callers, version or file.
    pub(super) fn choose_base(&mut self, now: Now, machines: &StateMachines, task: TaskId) {
        let best = self.best_base(now, machines, task);
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let Some((name, stored)) = best else {
            entry.base = None;
            return;
        };
        let known = entry.base.take().filter(|known| known.name == name);
        let base = known.unwrap_or_else(|| {
            debug!(task = %task.short(), base = %name.task.short(), "asking peers for deltas");
            Box::new(ChosenBase {
                name,
                length: stored.meta.layout.length().unwrap_or(0),
                failed: BlockSet::new(),
                _in_use: self.context.store.use_as_base(stored.task),
            })
        });
        entry.base = Some(base);
    }

    /// The first candidate that is complete here, and that the task's callers may read.
    fn best_base(
        &self,
        now: Now,
        machines: &StateMachines,
        task: TaskId,
    ) -> Option<(Base, TaskSummary)> {
        let entry = self.entries.get(&task)?;
        let is_wanted = !entry.is_complete() && self.context.settings.borrow().compresses();
        let meta = entry.meta.as_ref();
        let meta = meta.filter(|meta| is_wanted && has_deltas(meta))?;
        let mut requests = entry.requests.values();
        let first = requests.next()?;
        // The URL of a base may be a secret, so a named base is used only if all callers have named it.
        let is_agreed = requests.all(|other| Fetch::has_same_base(first, other));
        let named = first.base().filter(|_| is_agreed);
        let at_hub = self.hub_files.last(&first.url);
        let candidates = [
            named.map(|other| (other, other)),
            self.newest_earlier(task).map(|it| (task, it.task)),
            Some((task, self.superseded_of(task))),
            at_hub.map(|other| (other, other)),
        ];
        // Everybody who may see the new version also sees what a copy for no caller has saved. So if that version is
        // public, the base must be public too.
        let is_copied = entry.requests.len() > machines.access.callers_of(task).count();
        let must_be_public = is_copied && meta.public;
        let candidates = candidates.into_iter().flatten();
        candidates
            .filter(|(_, id)| *id != task)
            .find_map(|(of, id)| {
                let stored = self.context.store.summary(id)?;
                let is_fit = stored.complete
                    && has_deltas(&stored.meta)
                    && (stored.meta.public || !must_be_public)
                    && machines.access.may_all_read(now, task, of, &stored.meta);
                let name = Base {
                    task: of,
                    version: stored.meta.version,
                };
                is_fit.then_some((name, stored))
            })
    }

    /// The messages that let the block of `want` come as a delta, if this node has its base. The sender follows the
    /// last one that it understands.
    pub(in crate::driver) fn delta_requests(&self, want: &Want) -> Option<Vec<DeltaRequest>> {
        let entry = self.entries.get(&want.task)?;
        let base = entry.base.as_ref()?;
        if base.failed.contains(want.block) || base.failed.len() >= MAX_FAILED_DELTAS {
            return None;
        }
        let offset = entry.meta.as_ref()?.layout.range_of(want.block).start;
        let in_place = (offset < base.length).then_some(BaseSearchScope::InPlace);
        let request = |reach| DeltaRequest {
            task: want.task,
            block: want.block,
            base: base.name,
            reach,
        };
        let reaches = in_place.into_iter().chain([BaseSearchScope::Anywhere]);
        Some(reaches.map(request).collect())
    }

    /// Records that a delta did not give its block, so that the block is asked for without one.
    pub(in crate::driver) fn note_failed_delta(&mut self, task: TaskId, block: BlockIndex) {
        let Some(entry) = self.entries.get_mut(&task) else {
            return;
        };
        let blocks = entry.meta.as_ref().and_then(|meta| meta.layout.blocks());
        if let Some(base) = entry.base.as_mut().filter(|_| Some(block.0) < blocks) {
            debug!(task = %task.short(), %block, "a base is damaged or gone; asking for the whole block");
            base.failed.insert(block);
        }
    }

    /// The id under which the store has `base`.
    pub(in crate::driver) fn find_base(&self, base: Base) -> Option<TaskId> {
        let ids = [
            base.task,
            version_id(base.task, base.version),
            self.superseded_of(base.task),
        ];
        let is_stored = |id: &TaskId| self.context.store.length_of(*id, base.version).is_some();
        ids.into_iter().find(is_stored)
    }
}
