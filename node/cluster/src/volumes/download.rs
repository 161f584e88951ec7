//! Gets a volume's files into the cache. Every pod downloads every file, so the source authorizes it like any caller.

use std::collections::BTreeMap;
use std::fmt;

use dfnode_api::get::WaitReasonCell;
use dfnode_api::policy::plain;
use dfnode_node::Handle;
use dfnode_node::get::{Caller, Fetch, GetError};
use dfnode_node::store::{ProtectedFrom, UnsavedHold};
use dfnode_source::is_web;
use dfnode_view::{counted, size};
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::capacity::ROOM_ADVICE;
use super::layout::HeldVersion;
use crate::concurrency::DownloadSemaphore;
use crate::error::{Error, printable};
use crate::fetch_and_hold::{self, FetchEvent};

/// A file's request, and its length if a listing has named that.
pub(super) type VolumeFile = (Fetch, Option<u64>);

/// How far the downloads of one volume are.
#[derive(Default)]
pub(super) struct Progress(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    /// The bytes that each file has, and its length.
    files: Vec<(u64, Option<u64>)>,
    done: usize,
    running: BTreeMap<usize, WaitReasonCell>,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.lock();
        if counts.files.is_empty() {
            return f.write_str("waiting for the list of files");
        }
        let files = counts.files.iter();
        f.write_str(&size(files.clone().map(|it| it.0).sum()))?;
        if let Some(total) = files.clone().try_fold(0, |sum, it| it.1?.checked_add(sum)) {
            write!(f, " of {}", size(total))?;
        }
        let all = counted(files.len() as u64, "file");
        write!(f, ", {} of {all}", counts.done)?;
        let retry = counts.running.values().find_map(|it| it.source()?.retry);
        retry.map_or(Ok(()), |it| {
            write!(f, " (the last read failed: {})", printable(&it.cause))
        })
    }
}

/// Downloads files, and returns them in the same order. The first failure ends all, unless too many files were in flight.
pub(super) async fn all(
    node: &Handle,
    wanted: &[VolumeFile],
    progress: &Progress,
) -> Result<Vec<HeldVersion>, Error> {
    *progress.0.lock() = Counts {
        files: wanted.iter().map(|(_, length)| (0, *length)).collect(),
        ..Counts::default()
    };
    let in_flight = &DownloadSemaphore::new(wanted.iter().any(|(request, _)| is_web(&request.url)));
    let each = (0..wanted.len()).map(|index| {
        Box::pin(async move {
            let result = loop {
                let once = Box::pin(one(node, &wanted[index], progress, index));
                let pause = match in_flight.attempt(once).await {
                    (_, Some(pause)) => pause,
                    (result, None) => break result,
                };
                sleep(pause).await;
            };
            match result {
                Ok(cached) => Ok((index, cached)),
                Err(error @ GetError::NoSpace) => {
                    Err(Error::Failed(format!("{error}; {ROOM_ADVICE}")))
                }
                Err(error) => Err(Error::Source(plain(&wanted[index].0.url), error)),
            }
        })
    });
    let running = in_flight.run(each);
    let found: BTreeMap<_, _> = running.try_collect().await?;
    Ok(found.into_values().collect())
}

async fn one(
    node: &Handle,
    (request, length): &VolumeFile,
    progress: &Progress,
    index: usize,
) -> Result<HeldVersion, GetError> {
    let watch = |step: FetchEvent<'_>| match step {
        FetchEvent::Requested(waits) => drop(progress.0.lock().running.insert(index, waits)),
        FetchEvent::Started(_) => {}
        FetchEvent::Progress(bytes, all) => {
            progress.0.lock().files[index] = (bytes, all.or(*length));
        }
    };
    let hold = Mutex::new(UnsavedHold::new(ProtectedFrom::Removal));
    let begun = fetch_and_hold::begin(node, Caller::POD, request.clone(), &watch).await?;
    let Some(fetched) = begun.finish(node, &hold, &watch).await? else {
        let what = format!(
            "a volume needs its files in the cache, but the source's response cannot be cached, or there is no space; for space, {ROOM_ADVICE}"
        );
        return Err(GetError::Internal { what });
    };
    let bytes = fetched.length;
    let mut counts = progress.0.lock();
    counts.files[index] = (bytes, Some(bytes));
    counts.running.remove(&index);
    if length.is_some_and(|listed| listed != bytes) {
        return Err(GetError::Changed);
    }
    counts.done += 1;
    Ok(HeldVersion {
        task: fetched.task,
        version: fetched.version,
        inode: fetched.inode,
        length: bytes,
        _hold: hold.into_inner(),
    })
}
