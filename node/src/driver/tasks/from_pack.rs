//! Enters a file that was read from a pack as a task of its own.

use dfnode_gossip::Now;
use dfnode_store::{ImportedTask, StoredTask, version_id};
use dfnode_tracker::{BlockDigest, BlockIndex, BlockSet, SignedBatch};

use super::Tasks;
use crate::callbacks::packed_files::UnpackedFile;
use crate::driver::context::StateMachines;

impl Tasks {
    /// Returns `None` if the file must stay in its pack, because its task is in use. Otherwise the task has a later
    /// version or the file, which may be [loose](dfnode_store::in_memory_files).
    pub(in crate::driver) fn enter_unpacked(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        file: UnpackedFile,
    ) -> Option<()> {
        let UnpackedFile {
            from,
            task,
            meta,
            about,
            bytes,
        } = file;
        let (context, version) = (self.context.clone(), meta.version);
        let (store, clock) = (&context.store, context.store.clock());
        let inherit = |machines: &mut StateMachines| {
            if let Some(from) = from {
                machines.access.inherit(from, (task, version));
            }
        };
        if let Some(stored) = store.summary(task) {
            let is_same = stored.meta.version == version;
            let is_later =
                clock.age_of(stored.about.validated_at_ms) < clock.age_of(about.validated_at_ms);
            if is_same && stored.is_whole() || !is_same && is_later {
                inherit(machines);
                return Some(());
            }
        }
        // The event of an eviction may be on its way, and would make the tracker forget the new task.
        let is_evicted = self.is_complete(task) && !store.has_any(task);
        if self.has_callers(task) || is_evicted {
            return None;
        }
        if let Some(kept) = store.summary(task).filter(|_| store.is_kept(task)) {
            self.set_aside(now, machines, task);
            if !store.has_all(version_id(task, kept.meta.version)) {
                return None;
            }
        }
        let count = meta.layout.blocks()?;
        let blocks = bytes.chunks(meta.layout.block_bytes() as usize);
        let digests: Vec<_> = blocks.map(BlockDigest::of).collect();
        let first = BlockIndex(0);
        let signed = SignedBatch::signing_bytes(&task, &version, first, &digests);
        let batch = SignedBatch {
            version,
            signer: context.me,
            first,
            digests,
            signature: context.identity.sign(&signed).to_vec(),
        };
        let named = ImportedTask {
            task,
            meta: meta.clone(),
            about: about.clone(),
        };
        store.add_loose(named, batch.clone(), bytes).ok()?;
        self.forget(now, machines, task);
        let stored = StoredTask {
            task,
            meta,
            about,
            have: BlockSet::all(count),
            batches: vec![batch],
            complete: true,
            used_at_ms: dfnode_base::ambient::unix_millis(),
        };
        self.restore(now, machines, stored);
        inherit(machines);
        // Otherwise an outage would fail the task, whatever grants its callers have.
        machines.tracker.note_authorized(&task);
        machines.tracker.register_held(now, &task);
        self.release_loose(now, machines);
        Some(())
    }

    /// Takes the loose files out of memory that are too many or too old.
    pub(in crate::driver) fn release_loose(&mut self, now: Now, machines: &mut StateMachines) {
        for task in self.context.store.take_surplus_loose() {
            self.context.store.release_loose(task);
            self.forget(now, machines, task);
        }
    }
}
