//! Finds packed files by their digests. No table has those, because a host that gets a pack from peers learns none.

use std::sync::Arc;

use dfnode_api::policy::Blocked;
use dfnode_base::blocking::spawn_blocking;
use dfnode_store::Store;
use dfnode_store::whole_digest::{Algorithm, Hasher};
use dfnode_tracker::TaskId;

use crate::ops::Operations;

/// See [`Hooks::blocked_in_packs`](crate::hooks::Hooks::blocked_in_packs).
#[dfnode_base::compiled_once]
pub(crate) async fn find_blocked(
    node: &Arc<Operations>,
    algorithms: &[Algorithm],
) -> Vec<(Blocked, TaskId)> {
    let mut found = Vec::new();
    if let Some(store) = node.store.upgrade().filter(|_| !algorithms.is_empty()) {
        for pack in store.cached_packs() {
            found.extend(
                blocked_in(node, &store, pack, algorithms)
                    .await
                    .unwrap_or_default(),
            );
        }
    }
    found
}

async fn blocked_in(
    node: &Arc<Operations>,
    store: &Store,
    pack: TaskId,
    algorithms: &[Algorithm],
) -> Option<Vec<(Blocked, TaskId)>> {
    let (own, meta) = (store.clone(), store.summary(pack)?.meta);
    let table = spawn_blocking(move || own.pack_table(pack)).await.ok()??;
    let whole = store
        .read_bytes(pack, &meta, 0..meta.layout.length()?)
        .await;
    let (mut files, mut end) = (Vec::new(), 0);
    for row in &table.rows {
        let range = end..end + row.length;
        end = range.end;
        let bytes = match &whole {
            Some(whole) => {
                let part =
                    whole.get(usize::try_from(range.start).ok()?..usize::try_from(end).ok()?);
                part.map(|it| whole.slice_ref(it))
            }
            None => store.read_bytes(pack, &meta, range).await,
        };
        // The file's own task may have a later version, which must stay.
        let alone = store.summary(row.task);
        let is_other = alone.is_some_and(|it| it.meta.version != row.version());
        files.extend(bytes.map(|bytes| (if is_other { pack } else { row.task }, bytes)));
    }
    let (node, fresh) = (Arc::clone(node), Hasher::new(algorithms));
    let judge = move |(task, bytes): (TaskId, bytes::Bytes)| {
        let mut hasher = fresh.clone();
        hasher.update(&bytes);
        let mut digests = hasher.finish().into_iter();
        Some((
            digests.find_map(|it| node.policy.check_digest(&it).err())?,
            task,
        ))
    };
    let hashing = spawn_blocking(move || files.into_iter().filter_map(judge).collect());
    hashing.await.ok()
}
