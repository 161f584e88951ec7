//! Makes a user's open file the task of a share's address.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::limits::Limiter;
use dfnode_base::untrusted_fd::{UntrustedFd, is_on_fuse, run_aside};
use dfnode_source::share::{DigestAddress, Key};
use dfnode_store::holds::AllowedContentLocation;
use dfnode_store::outside::{HashedFile, OfferError, ShareTaskIdentity};
use dfnode_store::whole_digest::Algorithm;
use dfnode_store::{ProtectedFrom, Store, UnsavedHold};
use dfnode_tracker::{Digest, TaskId};
use rustix::fs::{Access, MemfdFlags, access, memfd_create};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::driver::Command;

/// How long a file system has to describe itself and the file.
const STAT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an offer waits while the same content is being downloaded. A host that has lost a share keeps looking for it.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(15);
const IN_USE_PAUSE: Duration = Duration::from_millis(100);

/// A file that the cluster can have.
#[derive(Debug)]
pub struct Offered {
    /// Its address.
    pub address: DigestAddress,
    /// Its length.
    pub length: u64,
    /// Whether the node would still have it after a restart.
    pub is_lasting: bool,
    /// Keeps it from eviction.
    pub pin: UnsavedHold,
}

pub(crate) async fn offer(
    node: &HandlerContext,
    store: &Store,
    file: Arc<UntrustedFd>,
    key: Option<Key>,
    must_copy: bool,
) -> Result<Offered, OpError> {
    let unreadable = |error| OpError::failed(format!("the node cannot read it: {error}"));
    let (own, before, _) = examine(Arc::clone(&file)).await.map_err(unreadable)?;
    let hashed = HashedFile::by(Algorithm::Blake3, own, &Limiter::unlimited()).await;
    let (hashed, (_, after, can_open)) = (
        hashed.map_err(unreadable)?,
        examine(file).await.map_err(unreadable)?,
    );
    let state = |it: &Metadata| (it.len(), it.mtime(), it.mtime_nsec());
    let (&Digest::Blake3(digest), true) = (hashed.digest(), state(&before) == state(&after)) else {
        return Err(OpError::failed(
            "it has changed while it was read; share it when it is complete",
        ));
    };
    let address = DigestAddress {
        digest,
        is_folder: false,
        key,
    };
    let (url, task) = (address.url(), address.task());
    let allowed = node.policy.check_url(&url);
    let allowed = allowed.and_then(|()| node.policy.check_digest(hashed.digest()));
    allowed.map_err(|blocked| OpError::forbidden(blocked.to_string()))?;
    let hashed = hashed.shared_as(ShareTaskIdentity {
        task,
        version: address.content().version(),
        url: plain(&url),
        is_public: key.is_none(),
    });
    let pin = UnsavedHold::of(store, task, ProtectedFrom::Removal);
    let must_copy = must_copy || !store.has_spare_references();
    let is_copied = Box::pin(keep(node, store, hashed, must_copy)).await?;
    Ok(Offered {
        address,
        length: after.len(),
        is_lasting: is_copied || can_open,
        pin,
    })
}

/// Creates the task of an empty file, if `url` is the address of one. Such a file has no block, so no member counts as
/// its holder.
pub(crate) async fn make_if_empty(node: &HandlerContext, store: &Store, url: &Url) {
    let is_missing =
        |it: &DigestAddress| blake3::hash(&[]) == it.digest && !is_whole(store, it.task());
    if let Some(address) = DigestAddress::of(url).filter(is_missing)
        && let Ok(empty) = memfd_create("empty", MemfdFlags::CLOEXEC)
    {
        // After a failure the download finds no holder, and says so.
        drop(offer(node, store, Arc::new(empty.into()), address.key, true).await);
    }
}

/// Has the store hold all of `file`. Returns whether the cache has a copy.
async fn keep(
    node: &HandlerContext,
    store: &Store,
    file: HashedFile,
    mut must_copy: bool,
) -> Result<bool, OpError> {
    let task = file.task();
    let no_room = || {
        OpError::failed(
            "the cache cannot take a copy of it; free some of the disk, or raise cache-size",
        )
    };
    let mut left = add_twin(store, file).await?;
    // The store may have the content already, perhaps in a file that somebody else can change.
    if left.is_some() && copy(store, task).await {
        if store.verify_copy(task).await {
            return Ok(true);
        }
        // Other shares may rely on a copy.
        must_copy = true;
    }
    let deadline = Instant::now() + IN_USE_TIMEOUT;
    while let Some(file) = left.take() {
        let turn = node.offering.lock().await;
        // Another offer of the same content may have come first.
        let Some(file) = add_twin(store, file).await? else {
            break;
        };
        if store.has_whole(task, AllowedContentLocation::MayRefer) {
            must_copy = true;
            break;
        }
        let spare = file.try_clone().ok().filter(|_| Instant::now() < deadline);
        let offered = node.ask_driver(|reply| Command::Offer(Box::new(file), reply));
        match offered.await? {
            Ok(()) => break,
            Err(OfferError::InUse) if spare.is_some() => left = spare,
            Err(error) => return Err(OpError::failed(format!("{error}; try again"))),
        }
        drop(turn);
        sleep(IN_USE_PAUSE).await;
    }
    if must_copy && !copy(store, task).await {
        return Err(no_room());
    }
    Ok(must_copy)
}

/// Returns the file, unless it has joined other referenced files with its content.
async fn add_twin(store: &Store, file: HashedFile) -> Result<Option<HashedFile>, OpError> {
    let store = store.clone();
    let left = spawn_blocking(move || (!store.add_twin(&file)).then_some(file)).await;
    left.map_err(|_| OpError::stopping())
}

async fn copy(store: &Store, task: TaskId) -> bool {
    store.copy_outside(task).await && store.has_whole(task, AllowedContentLocation::OwnCopy)
}

fn is_whole(store: &Store, task: TaskId) -> bool {
    store.summary(task).is_some_and(|found| found.is_whole())
}

/// Returns another descriptor of a regular file, and whether the node could open it by its path. One on FUSE is
/// refused, because its user could stall the node's reads.
async fn examine(file: Arc<UntrustedFd>) -> io::Result<(File, Metadata, bool)> {
    let look = move || {
        let (file, unfit) = (file.file(), io::Error::other);
        if is_on_fuse(file)? {
            return Err(unfit("it is on FUSE"));
        }
        let found = file.metadata()?;
        if !found.is_file() {
            return Err(unfit("it is not a regular file"));
        }
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let is_it = |it: Metadata| (it.dev(), it.ino()) == (found.dev(), found.ino());
        let can_open =
            fs::metadata(&path).is_ok_and(is_it) && access(&path, Access::READ_OK).is_ok();
        Ok((file.try_clone()?, found, can_open))
    };
    let (reply, answer) = oneshot::channel();
    run_aside(move || drop(reply.send(look())));
    let answer = timeout(STAT_TIMEOUT, answer).await?;
    answer.map_err(io::Error::other)?
}
