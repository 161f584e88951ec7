//! Makes a packed file a task of its own, so that all that concerns one file needs no second implementation.
//!
//! Reading a file evicts nothing. Without spare room it stays [loose](dfnode_store::loose), and its pack keeps it. The
//! files of a pack that must go take spare room first, and then the pack's.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::get::{RemoveError, RemoveOutcome, RemoveRequest, TaskName};
use dfnode_api::policy::plain;
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_source::authority;
use dfnode_source::pack::PackedFile;
use dfnode_store::loose::Room;
use dfnode_store::packs::{InPack, Table};
use dfnode_store::whole_digest::Algorithm;
use dfnode_store::{About, Pin, Store};
use dfnode_tracker::TaskId;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tracing::warn;
use url::Url;

use super::digests::digest_of;
use crate::driver::Command;
use crate::ops::{OpError, Operations};
use crate::unpacker::Unpacked;

/// How many files of a pack are unpacked at once.
const FILES_AT_ONCE: usize = 16;
/// The files that settle within this time share one write of the index.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Says of a URL whether a removal means it.
pub type IsMeant = Arc<dyn Fn(&Url) -> bool + Send + Sync>;

/// A pack that must go with some files: it has no others, or it is in use.
#[derive(Debug, Clone)]
pub struct Singled {
    /// The pack.
    pub pack: TaskId,
    /// One of those files.
    pub file: Url,
}

/// What a file is [unpacked](unpack) for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Purpose {
    pub(super) must_stay: bool,
    pub(super) is_anonymous: bool,
}

fn store_of(node: &Operations) -> Option<Store> {
    node.store.upgrade().map(|store| Store::clone(&store))
}

/// Unpacks a file, if a pack stands for it. The version that the source has named later stays. If the file `must_stay`
/// and has no spare room, its pack is dissolved, or else others are evicted.
///
/// If the caller `is_anonymous`, a private pack stays closed, because its file would hide a public copy on a peer.
#[dfnode_base::compiled_once]
pub(super) async fn unpack(
    node: &Operations,
    task: TaskId,
    Purpose {
        must_stay,
        is_anonymous,
    }: Purpose,
) -> Option<()> {
    let store = store_of(node).filter(|store| store.may_be_in_pack(task))?;
    let own = store.clone();
    let found = spawn_blocking(move || own.find_in_pack(task)).await;
    let found = found.ok()??;
    if is_anonymous && !store.summary(found.pack)?.meta.public {
        return None;
    }
    let (pack, _in_use) = (found.pack, enter(node, &store, &found).await?);
    let (commands, own, flushing) = (node.commands.clone(), store.clone(), store.clone());
    let settle = move || {
        let is_settled = own.settle(task, Room::Spare);
        if !is_settled {
            own.touch(pack);
        }
        let left = own.files_of_pack(pack);
        (is_settled, left.is_some_and(|it| it.is_empty()))
    };
    let finishing = async move {
        let (is_settled, is_needless) = spawn_blocking(settle).await.ok()?;
        if is_needless && flushing.try_flush().await.is_ok() {
            remove_pack(&commands, pack).await;
        }
        Some(is_settled)
    };
    // The work must end even if the caller leaves.
    let is_settled = tokio::spawn(finishing.boxed()).await.ok()??;
    if must_stay && !is_settled {
        let own = store.clone();
        if spawn_blocking(move || own.can_dissolve(pack)).await.ok()? {
            dissolve(node, &store, pack).await.ok()?;
        }
        let settling = spawn_blocking(move || store.settle(task, Room::Any));
        settling.await.ok()?;
    }
    let store = Weak::clone(&node.store);
    tokio::spawn(async move {
        sleep(SAVE_DELAY).await;
        if let Some(store) = store.upgrade() {
            store.save_unpacked().await;
        }
    });
    Some(())
}

/// Makes a file a task, which stays for as long as the pin.
async fn enter(node: &Operations, store: &Store, found: &InPack) -> Option<Pin> {
    let (row, pack) = (found.row(), store.summary(found.pack)?);
    let file = PackedFile {
        path: row.path.clone(),
        length: row.length,
        tag: row.tag.clone(),
    };
    let (task, url) = (row.task, file.url(&found.table.folder.parse().ok()?));
    let in_use = store.pin(task);
    let bytes = store
        .read_bytes(pack.task, &pack.meta, found.range())
        .await?;
    let unpacked = Unpacked {
        from: (pack.task, pack.meta.version),
        task,
        meta: file.meta(pack.meta.public)?,
        about: About {
            url: Some(plain(&url)),
            // A block of this digest must still find the file.
            digest: digest_of(&bytes, Algorithm::Sha256),
            credentialed: !pack.meta.public,
            authorities: [authority(&url)].into(),
            validated_at_ms: found.table.listed_at_ms,
        },
        bytes,
    };
    let command = |reply| Command::Unpack(Box::new(unpacked), reply);
    node.ask_driver(command).await.ok()??;
    Some(in_use)
}

/// Returns whether the pack is gone, or `None` if the node is stopping.
async fn remove_pack(commands: &mpsc::Sender<Command>, pack: TaskId) -> Option<bool> {
    let (reply, removed) = oneshot::channel();
    let command = Command::Remove(Principal::Program, removal(pack), reply);
    commands.send(command).await.ok()?;
    let removed = removed.await.ok()?;
    Some(matches!(removed, Ok(_) | Err(RemoveError::NotFound)))
}

const fn removal(task: TaskId) -> RemoveRequest {
    RemoveRequest {
        what: TaskName::Id(task),
        cluster: false,
    }
}

/// Unpacks all files of a pack, and removes it. Returns whether it is gone.
pub(super) async fn dissolve(
    node: &Operations,
    store: &Store,
    pack: TaskId,
) -> Result<bool, OpError> {
    let turn = Arc::clone(&node.packs.dissolving).lock_owned().await;
    let own = store.clone();
    let find = move || {
        let table = own.pack_table(pack).filter(|_| own.has_all(pack))?;
        let found = table.rows.iter().filter_map(|it| own.find_in_pack(it.task));
        Some(found.filter(|it| it.pack == pack).collect::<Vec<_>>())
    };
    let files = spawn_blocking(find).await.ok().flatten();
    let files = files.unwrap_or_default();
    let (mut files, mut running, mut entered) = (files.iter(), FuturesUnordered::new(), Vec::new());
    loop {
        for found in files.by_ref().take(FILES_AT_ONCE - running.len()) {
            let entering =
                async move { Some((found.row().task, enter(node, store, found).await?)) };
            running.push(entering.boxed());
        }
        let Some(file) = running.next().await else {
            break;
        };
        entered.extend(file);
    }
    let (commands, store) = (node.commands.clone(), store.clone());
    let finishing = async move {
        let own = store.clone();
        let left = spawn_blocking(move || {
            entered.retain(|it| !own.settle(it.0, Room::Spare));
            entered
        });
        let left = left.await.ok()?;
        store.flush().await;
        let is_gone = remove_pack(&commands, pack).await?;
        if is_gone {
            let own = store.clone();
            let settling = spawn_blocking(move || take_room_of_pack(&own, &left));
            settling.await.ok()?;
            store.flush().await;
        }
        store.save_unpacked().await;
        drop(turn);
        Some(is_gone)
    };
    // The files would be lost if this ended with its caller.
    let is_gone = tokio::spawn(finishing.boxed()).await.ok().flatten();
    is_gone.ok_or_else(OpError::stopping)
}

/// Writes the files of a pack that has just gone to the disk. Blocking.
fn take_room_of_pack(store: &Store, files: &[(TaskId, Pin)]) {
    let mut lost = 0_usize;
    for &(task, _) in files {
        if !store.settle(task, Room::OfPack) {
            // Another pack may have an older version.
            store.note_unpacked(task);
            lost += 1;
        }
    }
    if lost > 0 {
        warn!(
            files = lost,
            "the disk cannot take all files of a dissolved pack; evicting the rest"
        );
    }
}

/// See [`Hooks::remove_alone`](crate::hooks::Hooks::remove_alone).
pub(crate) async fn remove_alone(
    node: &Operations,
    task: TaskId,
) -> Result<Result<RemoveOutcome, RemoveError>, OpError> {
    node.ask_driver(|reply| Command::Remove(Principal::Program, removal(task), reply))
        .await
}

async fn may_see(node: &Operations, who: Principal, pack: TaskId) -> Result<bool, OpError> {
    node.ask_driver(|reply| Command::MaySee(who, vec![pack], reply))
        .await
}

/// Dissolves the packs that have bytes of a file, if `who` may see them. Returns `false` if one stays, because it is in use.
#[dfnode_base::compiled_once]
pub(crate) async fn single_out_task(
    node: &Operations,
    who: Principal,
    task: TaskId,
) -> Result<bool, OpError> {
    let Some(store) = store_of(node).filter(|store| store.may_be_in_pack(task)) else {
        return Ok(true);
    };
    let (own, mut are_gone) = (store.clone(), true);
    let packs = spawn_blocking(move || own.packs_with(task)).await;
    for pack in packs.map_err(|_| OpError::stopping())? {
        if may_see(node, who, pack).await? {
            are_gone &= dissolve(node, &store, pack).await?;
        }
    }
    Ok(are_gone)
}

/// See [`Hooks::single_out`](crate::hooks::Hooks::single_out).
#[dfnode_base::compiled_once]
pub(crate) async fn single_out(
    node: &Operations,
    (who, until_ms): (Principal, u64),
    is_meant: IsMeant,
) -> Result<Vec<Singled>, OpError> {
    let store = store_of(node).ok_or_else(OpError::stopping)?;
    let own = store.clone();
    let search = move || {
        let judge = |pack| Some((pack, meant_of(&*own.pack_table(pack)?, &*is_meant)?));
        own.cached_packs()
            .into_iter()
            .filter_map(judge)
            .collect::<Vec<_>>()
    };
    let mut left = Vec::new();
    for (pack, (file, are_all)) in spawn_blocking(search).await.unwrap_or_default() {
        let stays_whole = are_all || node.removals.was_asked_for(pack, until_ms);
        if may_see(node, who, pack).await? && (stays_whole || !dissolve(node, &store, pack).await?)
        {
            left.push(Singled { pack, file });
        }
    }
    Ok(left)
}

/// The first file of a pack that is meant, and whether all are.
fn meant_of(table: &Table, is_meant: &dyn Fn(&Url) -> bool) -> Option<(Url, bool)> {
    let mut url: Url = table.folder.parse().ok()?;
    let (mut first, mut are_all) = (None, true);
    for row in &table.rows {
        url.set_path(&row.path);
        if is_meant(&url) {
            first.get_or_insert_with(|| url.clone());
        } else {
            are_all = false;
        }
    }
    Some((first?, are_all))
}
