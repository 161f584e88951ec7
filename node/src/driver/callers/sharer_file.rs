//! Serves a share from its sharer's file, so that a reader on that host takes no room in the cache.
//!
//! The store verifies each block. The caller gets a pipe or an unlinked file, and never the sharer's descriptor.

use dfnode_api::get::{Caller, GetError, GetEvent, GetSummary};
use dfnode_source::share::DigestAddress;
use dfnode_store::ReadError;
use dfnode_tracker::{Meta, TaskId};

use super::caller_request::DownloadJob;
use super::sink::internal;
use super::stream::{ByteOrigin, Recipient};
use crate::driver::context::SharedHandles;

/// The version that the caller gets in this way, if any. Whoever knows a share's whole address may read it.
pub(super) fn find(context: &SharedHandles, job: &DownloadJob) -> Option<Meta> {
    let request = &job.request;
    // Jobs and volumes need the file in the cache. So does a range with a digest, which can only be checked there.
    let needs_cache = request.is_background()
        || job.caller.uid == Caller::POD.uid
        || request.range.is_some() && request.digest.is_some();
    let address = DigestAddress::of(&request.url).filter(|_| !needs_cache)?;
    context.store.referenced(address.task())
}

/// Serves one caller. Returns whether it must begin again, because the file has lost a block.
pub(super) async fn run(
    context: &SharedHandles,
    job: &DownloadJob,
    task: TaskId,
    meta: &Meta,
) -> bool {
    let (_in_use, sender) = (context.store.pin(task), &job.sender);
    let to = job.recipient(context, task);
    match to.attend(serve(to, meta)).await {
        // The caller may have left.
        Ok(Some(summary)) => drop(sender.send(GetEvent::Done(summary))),
        Ok(None) => return sender.send(GetEvent::Restarted).is_ok(),
        Err(error) => sender.fail(error),
    }
    false
}

/// Returns `None` if a block is lost.
async fn serve(to: Recipient<'_>, meta: &Meta) -> Result<Option<GetSummary>, GetError> {
    let Recipient {
        context, request, ..
    } = to;
    // This host has made the blocks' digests and the version's own from the same bytes, so the latter needs no check.
    let without_digest = Meta {
        digest: None,
        ..meta.clone()
    };
    let mut stream = to.start(without_digest, request.range, to.sink().await?)?;
    while let Some(block) = stream.next_block() {
        context.policy.check_request(request)?;
        let bytes = match context.store.read(to.task, meta.version, block).await {
            Ok(bytes) => bytes,
            Err(ReadError::Io(error)) => return Err(internal(&error)),
            Err(ReadError::Absent | ReadError::Damaged(_)) => return Ok(None),
        };
        let next = stream.take(meta.layout.range_of(block).start, &bytes, ByteOrigin::Cache);
        stream.send(next).await?;
    }
    stream.verify()?;
    let mut summary = stream.summary();
    summary.digest = summary.digest.or_else(|| meta.digest.clone());
    summary.digest_checked = summary.digest.is_some();
    context.stats.from_cache.add(summary.bytes);
    Ok(Some(summary))
}
