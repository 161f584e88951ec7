//! Enters a file that was read from a pack as a task of its own.

use dfnode_gossip::Now;
use dfnode_store::{StoredTask, version_id};
use dfnode_tracker::{BlockDigest, BlockIndex, BlockSet, SignedBatch};
use futures::future::BoxFuture;

use super::Tasks;
use crate::driver::context::Machines;
use crate::unpacker::Unpacked;

impl Tasks {
    /// Returns `None` if the file must stay in its pack, because its task is in use. Otherwise the future says whether
    /// the task has the file or a later version. If not, the task must be removed.
    pub(in crate::driver) fn enter_unpacked(
        &mut self,
        now: Now,
        machines: &mut Machines,
        file: Unpacked,
    ) -> Option<BoxFuture<'static, bool>> {
        let Unpacked {
            from,
            task,
            meta,
            about,
            bytes,
        } = file;
        let (context, version) = (self.context.clone(), meta.version);
        let (store, clock) = (&context.store, context.store.clock());
        if let Some(stored) = store.summary(task) {
            let is_same = stored.meta.version == version;
            let is_later =
                clock.age_of(stored.about.validated_at_ms) < clock.age_of(about.validated_at_ms);
            if is_same && stored.is_whole() || !is_same && is_later {
                machines.access.inherit(from, (task, version));
                return Some(Box::pin(async { true }));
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
        store.remove(task);
        self.forget(now, machines, task);
        let count = meta.layout.blocks()?;
        let reserved = store.reserve(task, &meta, about.clone());
        let (mut rest, mut digests, mut is_put) = (bytes, Vec::new(), true);
        for block in (0..count).map(BlockIndex) {
            let bytes = rest.split_to(rest.len().min(meta.layout.block_bytes() as usize));
            digests.push(BlockDigest::of(&bytes));
            is_put &= store.put(task, version, block, bytes).is_ok();
        }
        let first = BlockIndex(0);
        let signed = SignedBatch::signing_bytes(&task, &version, first, &digests);
        let batch = SignedBatch {
            version,
            signer: context.me,
            first,
            digests,
            signature: context.identity.sign(&signed).to_vec(),
        };
        if !is_put || store.put_batch(task, batch.clone()).is_err() {
            store.remove(task);
            return None;
        }
        store.complete(task);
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
        machines.access.inherit(from, (task, version));
        machines.tracker.register_held(now, &task);
        let progress = store.progress(task);
        Some(Box::pin(async move {
            let (Ok(()), Some(mut progress)) = (reserved.await, progress) else {
                return false;
            };
            let written = progress.wait_for(|it| it.is_whole() || it.failure.is_some());
            written.await.is_ok_and(|it| it.is_whole())
        }))
    }
}
