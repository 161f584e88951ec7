//! Makes a packed file a task of its own, so that all that concerns one file needs no second implementation.
//!
//! Reading a file evicts nothing. Without spare room it stays [loose](dfnode_store::in_memory_files), and its pack keeps it. The
//! files of a pack that must go take spare room first, and then the pack's. They are on the disk before the pack goes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::get::{Fetch, RemoveError, RemoveOutcome, RemoveRequest, TaskName};
use dfnode_api::policy::plain;
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_source::authority;
use dfnode_source::pack::{Pack, PackedFile};
use dfnode_store::in_memory_files::SpillPolicy;
use dfnode_store::packs::{InPack, PackContents};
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
use super::reader::FoundFile;
use crate::callbacks::packed_files::UnpackedFile;
use crate::driver::Command;
use crate::ops::{HandlerContext, OpError};

/// How many files of a pack are unpacked at once.
const FILES_AT_ONCE: usize = 16;
/// The files that settle within this time share one write of the index.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// Says of a URL whether a removal means it.
pub type UrlPredicate = Arc<dyn Fn(&Url) -> bool + Send + Sync>;

/// What happens if the disk cannot take the files of a pack beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfFull {
    /// The pack stays, and the removal fails.
    KeepPack,
    /// The pack has forbidden bytes, so it goes. The files that do not fit in its place are evicted.
    EvictFiles,
}

/// Why a pack was not dissolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnpackError {
    /// It is being downloaded.
    InUse,
    /// The disk cannot take its files.
    FullDisk,
}

impl From<UnpackError> for RemoveError {
    fn from(obstacle: UnpackError) -> Self {
        let what = "cannot remove a file that is packed with others, because the cache's disk cannot take those as \
                    separate files; free a few MiB there and try again, or remove their whole folder";
        match obstacle {
            UnpackError::InUse => Self::InUse,
            UnpackError::FullDisk => Self::Internal {
                what: what.to_owned(),
            },
        }
    }
}

/// A pack that still has some files that must go.
#[derive(Debug, Clone)]
pub struct PackBlockingRemoval {
    /// The pack.
    pub pack: TaskId,
    /// One of those files.
    pub file: Url,
    /// Why it was not dissolved, if that was tried.
    pub obstacle: Option<UnpackError>,
}

/// What a file is [unpacked](unpack) for.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnpackOptions {
    pub(super) stay: Durability,
    pub(super) is_anonymous: bool,
}

/// Whether an unpacked file must lie on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    /// Only if there is spare room.
    IfRoom,
    /// It takes the place of its pack if it must, because a hold will keep it.
    Always,
    /// Other hosts are to copy it, and its pack goes on standing for it.
    BesidePack,
}

impl Durability {
    pub(super) const fn of(request: &Fetch) -> Self {
        if request.is_preheat() {
            Self::BesidePack
        } else if request.is_to_keep() || request.is_background() {
            Self::Always
        } else {
            Self::IfRoom
        }
    }
}

fn store_of(node: &HandlerContext) -> Option<Store> {
    node.store.upgrade().map(|store| Store::clone(&store))
}

/// Unpacks a file, if a pack stands for it. The version that the source has named later stays. If the file must always
/// stay and has no spare room, its pack is dissolved, or else others are evicted. Returns the folder of the pack.
///
/// If the caller `is_anonymous`, a private pack stays closed, because its file would hide a public copy on a peer.
#[dfnode_base::compiled_once]
pub(super) async fn unpack(
    node: &HandlerContext,
    task: TaskId,
    UnpackOptions { stay, is_anonymous }: UnpackOptions,
) -> Option<Url> {
    let store = store_of(node).filter(|store| store.may_be_in_pack(task))?;
    let own = store.clone();
    let found = spawn_blocking(move || own.find_in_pack(task)).await;
    let found = found.ok()??;
    if is_anonymous && !store.summary(found.pack)?.meta.public {
        return None;
    }
    let (pack, _in_use) = (found.pack, enter(node, &store, &found).await?);
    let folder = found.table.folder.parse().ok();
    if stay == Durability::BesidePack {
        let settling = spawn_blocking(move || store.settle_beside_pack(task, pack));
        return settling.await.ok().and(folder);
    }
    let (commands, own, flushing) = (node.commands.clone(), store.clone(), store.clone());
    let settle = move || {
        let is_settled = own.settle(task, SpillPolicy::Spare);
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
    if stay == Durability::Always && !is_settled {
        let own = store.clone();
        if spawn_blocking(move || own.can_dissolve(pack)).await.ok()? {
            dissolve(node, &store, pack, IfFull::KeepPack).await.ok()?;
        }
        let settling = spawn_blocking(move || store.settle(task, SpillPolicy::Any));
        settling.await.ok()?;
    }
    let store = Weak::clone(&node.store);
    tokio::spawn(async move {
        sleep(SAVE_DELAY).await;
        if let Some(store) = store.upgrade() {
            store.save_unpacked().await;
        }
    });
    folder
}

/// Makes a file a task, which stays for as long as the pin.
async fn enter(node: &HandlerContext, store: &Store, found: &InPack) -> Option<Pin> {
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
    let unpacked = UnpackedFile {
        from: Some((pack.task, pack.meta.version)),
        task,
        meta: file.meta(pack.meta.public)?,
        about: about(&url, &bytes, pack.meta.public, found.table.listed_at_ms),
        bytes,
    };
    let command = |reply| Command::Unpack(Box::new(unpacked), reply);
    node.ask_driver(command).await.ok()??;
    Some(in_use)
}

fn about(url: &Url, bytes: &[u8], is_public: bool, validated_at_ms: u64) -> About {
    About {
        url: Some(plain(url)),
        // A block of this digest must still find the file.
        digest: digest_of(bytes, Algorithm::Sha256),
        credentialed: !is_public,
        authorities: [authority(url)].into(),
        validated_at_ms,
    }
}

/// Makes tasks of those `files` of a failed pack that the source has sent. Only an anonymous caller's can be public.
pub(super) async fn salvage(
    node: &HandlerContext,
    pack: &Pack,
    (tasks, files): (&[TaskId], &[Option<FoundFile>]),
    is_anonymous: bool,
) -> Option<()> {
    let (store, mut entered) = (store_of(node)?, Vec::new());
    for ((file, &task), found) in pack.files.iter().zip(tasks).zip(files) {
        let Some((found, sent)) = found.as_ref().and_then(|it| Some((it, it.sent?))) else {
            continue;
        };
        let (url, is_public) = (file.url(&pack.folder), is_anonymous && found.is_public);
        let sent_ms = store.clock().before(sent.elapsed());
        let unpacked = UnpackedFile {
            from: None,
            task,
            meta: file.meta(is_public)?,
            about: about(&url, &found.bytes, is_public, sent_ms),
            bytes: found.bytes.clone(),
        };
        let command = |reply| Command::Unpack(Box::new(unpacked), reply);
        entered.extend(node.ask_driver(command).await.ok()?.map(|()| task));
    }
    let settle = move || {
        for task in entered {
            store.settle(task, SpillPolicy::Spare);
        }
    };
    spawn_blocking(settle).await.ok()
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

/// Unpacks all files of a pack, and removes it. Returns why it stays, if it does.
pub(super) async fn dissolve(
    node: &HandlerContext,
    store: &Store,
    pack: TaskId,
    if_full: IfFull,
) -> Result<Option<UnpackError>, OpError> {
    let turn = Arc::clone(&node.packs.dissolving).lock_owned().await;
    let own = store.clone();
    let find = move || {
        let table = own.pack_table(pack).filter(|_| own.has_all(pack));
        let rows = table.iter().flat_map(|table| &table.rows);
        let found = rows.filter_map(|it| own.find_in_pack(it.task));
        let files: Vec<_> = found.filter(|it| it.pack == pack).collect();
        (own.leave_pack(pack, &files), files)
    };
    let (mut leaving, files) = spawn_blocking(find)
        .await
        .map_err(|_| OpError::stopping())?;
    if !leaving.has_room && if_full == IfFull::KeepPack {
        return Ok(Some(UnpackError::FullDisk));
    }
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
        let (own, has_files) = (store.clone(), !entered.is_empty());
        let copying = spawn_blocking(move || {
            entered.retain(|it| !own.settle(it.0, SpillPolicy::Spare));
            (leaving.copy(entered), leaving)
        });
        let (are_copied, leaving) = copying.await.ok()?;
        let is_flushed = store.try_flush().await.is_ok();
        let loses_files = has_files && !(are_copied && is_flushed);
        let obstacle = if loses_files && if_full == IfFull::KeepPack {
            Some(UnpackError::FullDisk)
        } else {
            (!remove_pack(&commands, pack).await?).then_some(UnpackError::InUse)
        };
        let ending = spawn_blocking(move || obstacle.is_none().then(|| leaving.finish()));
        if let Some(files @ 1..) = ending.await.ok()? {
            warn!(
                files,
                "the disk cannot take all files of a dissolved pack; evicting the rest"
            );
        }
        store.flush().await;
        store.save_unpacked().await;
        drop(turn);
        Some(obstacle)
    };
    // The work must end even if the caller leaves.
    let ended = tokio::spawn(finishing.boxed()).await.ok().flatten();
    ended.ok_or_else(OpError::stopping)
}

/// See [`Hooks::remove_alone`](crate::internal_api::Hooks::remove_alone).
pub(crate) async fn remove_alone(
    node: &HandlerContext,
    task: TaskId,
) -> Result<Result<RemoveOutcome, RemoveError>, OpError> {
    node.ask_driver(|reply| Command::Remove(Principal::Program, removal(task), reply))
        .await
}

async fn may_see(node: &HandlerContext, who: Principal, pack: TaskId) -> Result<bool, OpError> {
    node.ask_driver(|reply| Command::MaySee(who, vec![pack], reply))
        .await
}

/// Dissolves the packs that have bytes of a file, if `who` may see them. Returns why one stays, if any does.
#[dfnode_base::compiled_once]
pub(crate) async fn single_out_task(
    node: &HandlerContext,
    who: Principal,
    task: TaskId,
    if_full: IfFull,
) -> Result<Option<UnpackError>, OpError> {
    let Some(store) = store_of(node).filter(|store| store.may_be_in_pack(task)) else {
        return Ok(None);
    };
    let (own, mut obstacle) = (store.clone(), None);
    let packs = spawn_blocking(move || own.packs_with(task)).await;
    for pack in packs.map_err(|_| OpError::stopping())? {
        if may_see(node, who, pack).await? {
            obstacle = dissolve(node, &store, pack, if_full).await?.or(obstacle);
        }
    }
    Ok(obstacle)
}

/// See [`Hooks::single_out`](crate::internal_api::Hooks::single_out).
#[dfnode_base::compiled_once]
pub(crate) async fn single_out(
    node: &HandlerContext,
    who: Principal,
    until_ms: u64,
    is_meant: UrlPredicate,
    if_full: IfFull,
) -> Result<Vec<PackBlockingRemoval>, OpError> {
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
        if !may_see(node, who, pack).await? {
            continue;
        }
        let obstacle = if stays_whole {
            None
        } else {
            dissolve(node, &store, pack, if_full).await?
        };
        if stays_whole || obstacle.is_some() {
            left.push(PackBlockingRemoval {
                pack,
                file,
                obstacle,
            });
        }
    }
    Ok(left)
}

/// The first file of a pack that is meant, and whether all are.
fn meant_of(table: &PackContents, is_meant: &dyn Fn(&Url) -> bool) -> Option<(Url, bool)> {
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
