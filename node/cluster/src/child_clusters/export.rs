//! Gives a child the files of exported pins, from this cluster's caches. No source is asked.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::access::must_await_digest;
use dfnode_node::get::{ContentName, GetError};
use dfnode_node::internal_api::ReplicaRequest;
use dfnode_node::store::{Pin, ReadError, Store};
use dfnode_source::authority;
use dfnode_source::parent::protocol::FallbackReason;
use dfnode_tracker::{Meta, TaskId};
use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::sleep;
use url::Url;

use super::{RequestedRange, ServedRange};
use crate::entries::job::File;
use crate::jobs::Jobs;

/// How often the store is asked for a block that is on its way from peers.
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// The exported file that a child asks for, if any.
pub(super) fn find(jobs: &Jobs, wanted: &RequestedRange) -> Option<File> {
    // An exported URL has one version, and the child has found that to be outdated.
    if wanted.wants_newest && wanted.content.is_none() {
        return None;
    }
    // Any registry can authorize a child's client for any digest, so only the pinned one counts.
    let is_from_there = |file: &File| {
        let is_there =
            |url: Url| authority(&url) == authority(&wanted.url) && url.path().starts_with("/v2/");
        wanted.content.is_none() || file.url.parse().is_ok_and(is_there)
    };
    let own = wanted.content.as_ref().map(ContentName::own_task);
    let (tasks, all) = ([Some(wanted.task()), own], jobs.all());
    let exported = all.values().filter(|job| job.spec.is_exported);
    let mut files = exported.flat_map(|job| &job.files);
    let newest = files.rfind(|file| tasks.contains(&Some(file.task)) && is_from_there(file));
    newest.cloned()
}

pub(super) async fn open(
    jobs: &Jobs,
    file: File,
    wanted: &RequestedRange,
) -> Result<ServedRange, FallbackReason> {
    let (node, task) = (jobs.cx.node.clone(), file.task);
    let store = node.hooks().store().ok_or(FallbackReason::Unavailable)?;
    let replica = ReplicaRequest {
        job: None,
        name: file.name.clone(),
        version: file.version,
        url: wanted.url.clone(),
        wants_newest: false,
        offered: None,
        base: None,
    };
    let copy = async move { node.hooks().replicate(replica).await };
    let mut reader = ExportReader {
        _pin: store.pin(task),
        store,
        task,
        copy: copy.boxed().fuse(),
    };
    let meta = loop {
        let stored = reader.store.summary(task).filter(|stored| {
            if wanted.content.is_none() {
                return stored.meta.version == file.version;
            }
            // Older releases list another registry's bytes unchecked. A copy ends only once the digest has matched.
            !must_await_digest(&wanted.fetch(), &stored.meta)
                || reader.copy.is_terminated() && stored.complete
        });
        if let Some(stored) = stored {
            break stored.meta;
        }
        reader.wait().await?;
    };
    let (version, length) = (wanted.version_of(meta.version), file.length);
    let state = (reader, meta, wanted.within(length)?);
    let chunks = stream::try_unfold(state, |(mut reader, meta, mut rest)| async move {
        if rest.is_empty() {
            return Ok(None);
        }
        let bytes = reader.read(&meta, &rest).await?;
        rest.start += bytes.len() as u64;
        Ok(Some((bytes, (reader, meta, rest))))
    });
    Ok(ServedRange {
        version,
        length,
        chunks: chunks.boxed(),
    })
}

/// Reads a file from the cache, and copies it from peers while a block is missing.
struct ExportReader {
    store: Store,
    task: TaskId,
    /// It starts when it is first polled.
    copy: Fuse<BoxFuture<'static, Result<(), GetError>>>,
    _pin: Pin,
}

impl ExportReader {
    /// The bytes of `range` in its first block.
    async fn read(&mut self, meta: &Meta, range: &Range<u64>) -> Result<Bytes, FallbackReason> {
        let block = meta.layout.block_at(range.start);
        let block = block.ok_or(FallbackReason::Unavailable)?;
        let Range { start, end } = meta.layout.range_of(block);
        let index = |offset: u64| usize::try_from(offset - start).unwrap_or(usize::MAX);
        loop {
            match self.store.read(self.task, meta.version, block).await {
                Ok(bytes) => return Ok(bytes.slice(index(range.start)..index(range.end.min(end)))),
                Err(ReadError::Absent) => self.wait().await?,
                Err(_) => return Err(FallbackReason::Unavailable),
            }
        }
    }

    /// Lets the copy go on for a moment. Fails if it has ended.
    async fn wait(&mut self) -> Result<(), FallbackReason> {
        if self.copy.is_terminated() {
            return Err(FallbackReason::Unavailable);
        }
        tokio::select! {
            copied = &mut self.copy => copied.map_err(|_| FallbackReason::Unavailable),
            () = sleep(POLL_PERIOD) => Ok(()),
        }
    }
}
