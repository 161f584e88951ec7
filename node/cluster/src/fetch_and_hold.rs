//! Reads a file into the cache and holds it there, for a job or a volume.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use dfnode_api::get::WaitReasonCell;
use dfnode_node::Handle;
use dfnode_node::get::{Caller, Download, Fetch, GetError, GetEvent, Started, WaitReason};
use dfnode_node::store::{ProtectedFrom, UnsavedHold, version_id};
use dfnode_tracker::{TaskId, VersionId};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::jobs::creation::bucket_region_redirect;

/// How often a file that has not begun is asked what it waits for.
const START_POLL: Duration = Duration::from_secs(1);

/// What a download has just done.
pub(crate) enum FetchEvent<'a> {
    /// It was requested. The cell says what it waits for.
    Requested(WaitReasonCell),
    /// It has begun to bring a version into the cache.
    Started(&'a Started),
    /// It has so many bytes, of so many.
    Progress(u64, Option<u64>),
}

/// Hears of each step.
pub(crate) type Watcher<'a> = &'a (dyn Fn(FetchEvent<'_>) + Sync);

/// A download that its source has accepted.
pub(crate) struct StartedFetch {
    caller: Caller,
    pub(crate) request: Fetch,
    download: Download,
    /// `None` while the file comes from another authority, and has yet to match its digest.
    started: Option<Started>,
    /// A small file may be whole before its job is written, and a full cache would evict it meanwhile.
    _early_hold: UnsavedHold,
}

/// A version that is in the cache.
pub(crate) struct CachedVersion {
    pub(crate) task: TaskId,
    /// The task of its file. It differs from `task` if the version lies aside.
    pub(crate) file_task: TaskId,
    pub(crate) version: VersionId,
    /// The inode of its file. An empty version may have none.
    pub(crate) inode: Option<u64>,
    pub(crate) length: u64,
}

/// Begins a download, in the region that its store names.
pub(crate) async fn begin(
    node: &Handle,
    caller: Caller,
    request: Fetch,
    watch: Watcher<'_>,
) -> Result<StartedFetch, GetError> {
    match Box::pin(begin_once(node, caller, request.clone(), watch)).await {
        Err(error) => {
            let request = bucket_region_redirect::corrected(&request, &error).ok_or(error)?;
            Box::pin(begin_once(node, caller, request, watch)).await
        }
        begun => begun,
    }
}

async fn begin_once(
    node: &Handle,
    caller: Caller,
    request: Fetch,
    watch: Watcher<'_>,
) -> Result<StartedFetch, GetError> {
    let mut download = Box::pin(node.fetch(caller, request.clone().for_keeping())).await?;
    watch(FetchEvent::Requested(download.wait_reason()));
    let started = loop {
        match timeout(START_POLL, start_of(&mut download)).await {
            Ok(started) => break Some(started?),
            Err(_) if download.wait_reason().get() == Some(WaitReason::Digest) => break None,
            Err(_) => {}
        }
    };
    let mut hold = UnsavedHold::new(ProtectedFrom::Eviction);
    if let Some((started, store)) = started.as_ref().zip(node.hooks().store()) {
        hold.add(&store, started.task);
    }
    Ok(StartedFetch {
        caller,
        request,
        download,
        started,
        _early_hold: hold,
    })
}

async fn start_of(download: &mut Download) -> Result<Started, GetError> {
    loop {
        if let GetEvent::Started(started) =
            download.next().await.unwrap_or(Err(GetError::Cancelled))?
        {
            return Ok(started);
        }
    }
}

impl StartedFetch {
    /// Adds the version to `hold`, and waits until it is whole. Returns `None` if the file does not go into the cache.
    pub(crate) async fn finish(
        self,
        node: &Handle,
        hold: &Mutex<UnsavedHold>,
        watch: Watcher<'_>,
    ) -> Result<Option<CachedVersion>, GetError> {
        let (caller, request) = (self.caller, self.request.clone());
        if let Some(fetched) = Box::pin(self.follow(node, hold, watch)).await? {
            return Ok(Some(fetched));
        }
        // A download that has fallen back to a plain request leaves nothing in the cache, but the next one may.
        let again = Box::pin(begin_once(node, caller, request, watch)).await?;
        Box::pin(again.follow(node, hold, watch)).await
    }

    async fn follow(
        mut self,
        node: &Handle,
        hold: &Mutex<UnsavedHold>,
        watch: Watcher<'_>,
    ) -> Result<Option<CachedVersion>, GetError> {
        watch(FetchEvent::Requested(self.download.wait_reason()));
        let mut current = None;
        loop {
            let event = match self.started.take() {
                Some(started) => GetEvent::Started(started),
                None => self
                    .download
                    .next()
                    .await
                    .unwrap_or(Err(GetError::Cancelled))?,
            };
            match event {
                GetEvent::Started(started) => {
                    let store = node.hooks().store().ok_or(GetError::Cancelled)?;
                    let (task, version) = (started.task, started.version);
                    hold.lock().add(&store, task);
                    if self.request.content.is_none() {
                        hold.lock().add(&store, version_id(task, version));
                    }
                    let found = started.file.0.metadata().ok();
                    let inode = found.filter(|it| it.nlink() > 0).map(|it| it.ino());
                    if inode.is_none()
                        && started.length != Some(0)
                        && store.find_version(task, version).is_none()
                    {
                        return Ok(None);
                    }
                    watch(FetchEvent::Started(&started));
                    current = Some((task, version, inode));
                }
                GetEvent::Progress(so_far) => {
                    watch(FetchEvent::Progress(so_far.done_bytes, so_far.length));
                }
                GetEvent::Restarted => watch(FetchEvent::Progress(0, None)),
                GetEvent::Done(summary) => {
                    return Ok(current.map(|(task, version, inode)| CachedVersion {
                        file_task: self.download.file_task().unwrap_or(task),
                        task,
                        version,
                        inode,
                        length: summary.bytes,
                    }));
                }
            }
        }
    }
}
