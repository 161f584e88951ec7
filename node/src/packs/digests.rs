//! Finds packed files by their digests.
//!
//! A host that gets a pack from peers learns no digests. It hashes the files when a block first asks for them, and saves
//! the results, so that later blocks and starts read only the packs that have a blocked file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dfnode_api::policy::Blocked;
use dfnode_base::blocking::spawn_blocking;
use dfnode_store::Store;
use dfnode_store::packs::{DigestStart, PackEntry, start_of};
use dfnode_store::whole_digest::{Algorithm, Hasher};
use dfnode_tracker::{Digest, TaskId};

use super::unpack::{IfFull, dissolve};
use crate::ops::HandlerContext;

/// See [`Hooks::blocked_in_packs`](crate::internal_api::Hooks::blocked_in_packs).
#[dfnode_base::compiled_once]
pub(crate) async fn find_blocked(
    node: &HandlerContext,
    digests: &[Digest],
) -> Vec<(Blocked, TaskId)> {
    let (mut found, mut sought) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    let Some(store) = node.store.upgrade() else {
        return found;
    };
    for digest in digests {
        let starts = sought.entry(Algorithm::of(digest)).or_default();
        starts.insert(start_of(digest));
    }
    for pack in store.cached_packs() {
        let mut blocked = Vec::new();
        for (algorithm, starts) in &sought {
            let files = candidates(&store, pack, *algorithm, starts).await;
            for (row, digest) in files.unwrap_or_default() {
                blocked.extend(node.policy.check_digest(&digest).err().map(|it| (it, row)));
            }
        }
        let stays = !blocked.is_empty()
            && dissolve(node, &store, pack, IfFull::EvictFiles)
                .await
                .is_ok_and(|obstacle| obstacle.is_some());
        for (block, row) in blocked {
            // The file's own task may have another version, which must stay.
            let alone = store.find_version(row.task, row.version());
            let tasks = alone.into_iter().chain(stays.then_some(pack));
            found.extend(tasks.map(|task| (block.clone(), task)));
        }
    }
    found
}

/// The files of a pack whose digests begin like one that is `sought`.
async fn candidates(
    store: &Store,
    pack: TaskId,
    algorithm: Algorithm,
    sought: &BTreeSet<DigestStart>,
) -> Option<Vec<(PackEntry, Digest)>> {
    let own = store.clone();
    let saved = spawn_blocking(move || own.pack_digests(pack, algorithm))
        .await
        .ok()?;
    if saved.is_some_and(|all| !all.iter().any(|it| sought.contains(it))) {
        return None;
    }
    let own = store.clone();
    let table = spawn_blocking(move || own.pack_table(pack)).await.ok()??;
    let files = read_files(store, pack, &table.rows).await?;
    let own = store.clone();
    let hash = move || {
        let digest = |bytes: Option<Bytes>| digest_of(&bytes?, algorithm);
        let digests: Vec<_> = files.into_iter().map(digest).collect();
        let starts = digests.iter().map(|it| it.as_ref().map(start_of));
        if let Some(starts) = starts.collect::<Option<Vec<_>>>() {
            own.save_pack_digests(pack, algorithm, &starts);
        }
        digests
    };
    let digests = spawn_blocking(hash).await.ok()?;
    let files = table.rows.iter().zip(digests).filter_map(|(row, digest)| {
        let digest = digest.filter(|it| sought.contains(&start_of(it)))?;
        Some((row.clone(), digest))
    });
    Some(files.collect())
}

/// The bytes of each file. An incomplete pack lacks some.
async fn read_files(store: &Store, pack: TaskId, rows: &[PackEntry]) -> Option<Vec<Option<Bytes>>> {
    let meta = store.summary(pack)?.meta;
    let whole = store
        .read_bytes(pack, &meta, 0..meta.layout.length()?)
        .await;
    let (mut files, mut end) = (Vec::new(), 0);
    for row in rows {
        let range = end..end + row.length;
        end = range.end;
        files.push(match &whole {
            Some(whole) => {
                let part =
                    whole.get(usize::try_from(range.start).ok()?..usize::try_from(end).ok()?);
                part.map(|it| whole.slice_ref(it))
            }
            None => store.read_bytes(pack, &meta, range).await,
        });
    }
    Some(files)
}

pub(super) fn digest_of(bytes: &[u8], algorithm: Algorithm) -> Option<Digest> {
    let mut hasher = Hasher::new(&[algorithm]);
    hasher.update(bytes);
    hasher.finish().pop()
}
