//! Keeps a complete version under another task id, so that its successor can take its place.
//!
//! For a file that is named by its URL, a pin's hold lists the version id beside the task. The version therefore stays
//! held when another takes its place. Its file gets the new name as a hard link, and loses the old one after the
//! commit. After a crash in between, the start removes the name that the index does not list. If no link can be made,
//! the file is renamed, and such a crash loses this host's copy.

use std::{fs, io};

use dfnode_gossip::PeerId;
use dfnode_tracker::eviction::EvictionClass;
use dfnode_tracker::{SignedBatch, TaskId, VersionId};
use tracing::warn;

use super::entry::Entry;
use super::inner::Inner;
use super::{ReserveError, Store, StoredTask, StoredTasks, TaskSummary};
use crate::blocks::files::unlink;

/// The ids of a task's versions begin with so many equal bytes, so that they are neighbours in the catalog.
const PREFIX_BYTES: usize = 16;

/// The id under which every host keeps `version` once another has taken its place in `task`.
pub fn version_id(task: TaskId, version: VersionId) -> TaskId {
    let both = [*task.as_bytes(), *version.as_bytes()];
    let hash = blake3::derive_key("dfnode 1 version of a task", both.as_flattened());
    with_prefix(task, hash)
}

fn with_prefix(task: TaskId, mut id: [u8; 32]) -> TaskId {
    id[..PREFIX_BYTES].copy_from_slice(&task.as_bytes()[PREFIX_BYTES..]);
    TaskId::from_bytes(id)
}

#[doc(hidden)]
impl Store {
    /// The [ids](version_id) of the versions of `task` that lie aside, whole or in part.
    pub fn versions_aside(&self, task: TaskId) -> Vec<TaskId> {
        let catalog = self.inner().catalog();
        let [first, last] = [0, u8::MAX].map(|it| with_prefix(task, [it; 32]));
        let is_version = |id: &TaskId| {
            catalog.peek(*id, |entry| version_id(task, entry.meta().version)) == Some(*id)
        };
        let ids = catalog.after(Some(first)).map(|(id, _)| id);
        ids.take_while(|id| *id <= last)
            .filter(is_version)
            .collect()
    }

    /// `task`, and the ids of its versions that lie aside.
    pub fn ids_of(&self, task: TaskId) -> impl Iterator<Item = TaskId> + use<> {
        std::iter::once(task).chain(self.versions_aside(task))
    }

    /// The whole versions of `task`, the last confirmed first.
    pub fn whole_versions(&self, task: TaskId) -> Vec<TaskSummary> {
        let stored = self.ids_of(task).filter_map(|id| self.summary(id));
        let mut whole: Vec<_> = stored.filter(TaskSummary::is_whole).collect();
        whole.sort_by_cached_key(|it| self.clock().age_of(it.about.validated_at_ms));
        whole
    }

    /// The id under which all of a version lies, if it is here.
    pub fn find_version(&self, task: TaskId, version: VersionId) -> Option<TaskId> {
        let is_it = |stored: TaskSummary| stored.meta.version == version && stored.is_whole();
        let mut ids = [task, version_id(task, version)].into_iter();
        ids.find(|id| self.summary(*id).is_some_and(is_it))
    }

    /// Whether the version of `task` that lies aside as `id` is there a second time, held and secured as `task`.
    pub fn is_duplicate(&self, task: TaskId, id: TaskId) -> bool {
        let catalog = self.inner().catalog();
        let current = catalog.peek(task, |entry| version_id(task, entry.meta().version));
        current == Some(id) && catalog.is_secured(task)
    }

    /// Gives their ids to the versions that releases up to 0.3.0 have set aside as `previous_of` their tasks, and adds
    /// those to the holds of the tasks. Blocking.
    pub fn adopt_previous(
        &self,
        stored: &mut StoredTasks,
        previous_of: impl Fn(TaskId) -> TaskId,
        signer: PeerId,
        sign: impl Fn(&[u8]) -> [u8; 64],
    ) {
        let holds = self.holds();
        let catalog = self.inner().catalog();
        let held = holds.iter().flat_map(|hold| hold.tasks.iter().copied());
        let tasks = catalog.after(None).map(|(task, _)| task).chain(held);
        let with_id = |task| {
            catalog.peek(previous_of(task), |it| {
                (task, version_id(task, it.meta().version))
            })
        };
        let pairs: Vec<_> = tasks.filter_map(with_id).collect();
        drop(catalog);
        if !pairs.is_empty() {
            self.inner().extend_holds(&pairs);
        }
        for (task, id) in pairs {
            let old = previous_of(task);
            if let Some(moved) = self.set_aside_signed(old, id, signer, &sign) {
                stored.moved.insert(old, moved);
            }
        }
    }

    /// Like [`Self::set_aside`], for a version that peers may fetch. The signatures of its blocks must cover the new id.
    pub fn set_aside_signed(
        &self,
        task: TaskId,
        to: TaskId,
        signer: PeerId,
        sign: impl Fn(&[u8]) -> [u8; 64],
    ) -> Option<StoredTask> {
        self.move_task(task, to, |batch| {
            let bytes =
                SignedBatch::signing_bytes(&to, &batch.version, batch.first, &batch.digests);
            batch.signer = signer;
            batch.signature = sign(&bytes).to_vec();
        })
    }

    /// Moves `task` to the id `to` if it is complete, and makes it the first to be evicted. Replaces what `to` held.
    ///
    /// If a hold keeps `to`, the file has both names until the next commit, so a crash leaves it under one of the ids.
    /// Any other version is lost by such a crash.
    pub fn set_aside(&self, task: TaskId, to: TaskId) -> Option<StoredTask> {
        self.move_task(task, to, |_| {})
    }

    fn move_task(
        &self,
        task: TaskId,
        to: TaskId,
        adapt: impl Fn(&mut SignedBatch),
    ) -> Option<StoredTask> {
        let inner = self.inner();
        let old = inner.entry(task);
        let old = old.filter(|entry| entry.is_complete() && !entry.is_loose())?;
        let mut batches = inner.batches(&old).ok()?;
        let have = old.held().written;
        if old.meta().layout.blocks() != Some(have.len()) {
            return None;
        }
        batches.iter_mut().for_each(adapt);
        inner.remove(to);
        let generation = inner.catalog().take_generation();
        let path = inner.path_of(to, generation);
        // Some file systems have no hard links.
        let is_linked = self.is_kept(to) && fs::hard_link(&old.path, &path).is_ok();
        let new = {
            let mut catalog = inner.catalog();
            let oldest = catalog.least_used().map(|first| first.used_at_ms);
            let Some((_, charge)) = catalog.take(task) else {
                drop(catalog);
                unlink(&path);
                return None;
            };
            let new = catalog.enter(|_, unwritten| {
                old.moved(to, (generation, path), unwritten, batches.clone())
            });
            if is_linked {
                new.set_former_path(old.path.clone());
            }
            let used_at_ms = oldest.unwrap_or_else(|| old.used_at_ms());
            catalog.set_used_at_ms(to, used_at_ms.saturating_sub(1));
            catalog.set_standing(to, EvictionClass::SPARE);
            catalog.admit(to, charge);
            new
        };
        if is_linked {
            inner.retire(&old, ReserveError::Gone);
            // In this order, no commit removes the old rows before the index has the new ones.
            inner.committer.touch(&new, 0);
            inner.committer.schedule_removal(task);
        } else {
            let renamed = fs::rename(&old.path, &new.path);
            inner.delete(&old, ReserveError::Gone);
            if let Err(error) = renamed {
                warn!(task = %task.short(), %error, "cannot keep the previous version of a file");
                inner.remove(to);
                return None;
            }
            inner.committer.touch(&new, 0);
        }
        inner.outside.add(&new);
        if self.is_kept(to) {
            inner.committer.ask();
        }
        Some(StoredTask {
            task: to,
            meta: new.meta(),
            about: new.about(),
            have,
            batches,
            complete: true,
            used_at_ms: new.used_at_ms(),
        })
    }
}

impl Inner {
    /// All signed batches of a task, some perhaps twice. Blocks briefly.
    pub(super) fn batches(&self, entry: &Entry) -> io::Result<Vec<SignedBatch>> {
        // A commit may move batches to the index meanwhile, so those in memory are taken first.
        let mut batches = entry.uncommitted_batches();
        batches.extend(self.index.batches(entry.task)?);
        Ok(batches)
    }
}
