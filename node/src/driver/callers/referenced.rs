//! Serves a share from its sharer's file, so that a reader on that host takes no room in the cache.
//!
//! The store verifies each block. The caller gets a pipe or an unlinked file, and never the sharer's descriptor.

use std::time::Duration;

use dfnode_api::get::{Caller, GetError, GetEvent, GetProgress, GetSummary, Started};
use dfnode_base::ambient::Clock;
use dfnode_source::share::Address;
use dfnode_store::ReadError;
use dfnode_store::whole_digest::Algorithm;
use dfnode_tracker::{BlockIndex, Meta, TaskId};
use tokio::time::sleep;

use super::direct_sink::Sink;
use super::job::DownloadJob;
use crate::driver::context::DriverContext;
use crate::driver::tasks::wanted;

/// The version that the caller gets in this way, if any. Whoever knows a share's whole address may read it.
pub(super) fn find(context: &DriverContext, job: &DownloadJob) -> Option<Meta> {
    let request = &job.request;
    // Jobs and volumes need the file in the cache. So does a range with a digest, which can only be checked there.
    let needs_cache = request.is_background()
        || job.caller.uid == Caller::POD.uid
        || request.range.is_some() && request.digest.is_some();
    let address = Address::of(&request.url).filter(|_| !needs_cache)?;
    context.store.referenced(address.task())
}

/// Serves one caller. Returns whether it must begin again, because the file has lost a block.
pub(super) async fn run(
    context: &DriverContext,
    job: &DownloadJob,
    task: TaskId,
    meta: &Meta,
) -> bool {
    let (_in_use, sender) = (context.store.pin(task), &job.sender);
    let ended = tokio::select! {
        biased;
        () = sender.gone() => return false,
        () = context.stop.cancelled() => return false,
        () = sleep(job.request.timeout.unwrap_or(Duration::MAX)) => Err(GetError::Timeout),
        ended = serve(context, job, task, meta) => ended,
    };
    match ended {
        // The caller may have left.
        Ok(Some(summary)) => drop(sender.send(GetEvent::Done(summary))),
        Ok(None) => return sender.send(GetEvent::Restarted).is_ok(),
        Err(error) => sender.fail(error),
    }
    false
}

/// Returns `None` if a block is lost.
async fn serve(
    context: &DriverContext,
    job: &DownloadJob,
    task: TaskId,
    meta: &Meta,
) -> Result<Option<GetSummary>, GetError> {
    let (began, request, layout) = (Clock::now(), &job.request, meta.layout);
    let tell = |event| job.sender.send(event).map_err(|_| GetError::Cancelled);
    let mut sink = if request.pipe {
        Sink::pipe(request.digest.as_ref())?
    } else {
        Sink::file(&context.data).await?
    };
    tell(GetEvent::Started(Started {
        id: task.short(),
        task,
        version: meta.version,
        length: layout.length(),
        file: sink.shown(),
    }))?;
    let wanted = wanted(request.range, layout.length());
    let bytes = wanted.end - wanted.start;
    for block in (0..layout.blocks().unwrap_or(0)).map(BlockIndex) {
        let place = layout.range_of(block);
        let fresh = place.start.max(wanted.start)..place.end.min(wanted.end);
        if fresh.is_empty() {
            continue;
        }
        context.policy.check_request(request)?;
        let read = match context.store.read(task, meta.version, block).await {
            Ok(read) => read,
            Err(ReadError::Io(error)) => {
                let what = error.to_string();
                return Err(GetError::Internal { what });
            }
            Err(ReadError::Absent | ReadError::Damaged(_)) => return Ok(None),
        };
        let index = |at: u64| usize::try_from(at - place.start).unwrap_or(usize::MAX);
        let (at, part) = (
            fresh.start,
            read.slice(index(fresh.start)..index(fresh.end)),
        );
        let progress = GetEvent::Progress(GetProgress {
            done_bytes: fresh.end - wanted.start,
            length: Some(bytes),
            from_cache: fresh.end - wanted.start,
            contiguous: fresh.end,
            runs: vec![fresh],
            ..GetProgress::default()
        });
        sink.write(at, part, || tell(progress)).await?;
    }
    if let Some(expected) = &request.digest {
        let got = sink.digest(Algorithm::of(expected), wanted.end).await?;
        if got != *expected {
            let (expected, got) = (expected.to_string(), got.to_string());
            return Err(GetError::DigestMismatch { expected, got });
        }
    }
    context.stats.from_cache.add(bytes);
    let digest = request.digest.as_ref().or(meta.digest.as_ref()).cloned();
    Ok(Some(GetSummary {
        bytes,
        seconds: (Clock::now() - began).as_secs_f64(),
        from_cache: bytes,
        digest_checked: digest.is_some(),
        digest,
        ..GetSummary::default()
    }))
}
