//! Begins the download of one file of a job, and keeps what its attempts have found.

use std::time::Duration;

use dfnode_api::get::WaitReasonCell;
use dfnode_api::policy::plain;
use dfnode_content::File as Wanted;
use dfnode_node::get::{Caller, Download, Fetch, GetError, GetEvent, Started, WaitReason};
use dfnode_tracker::{TaskId, VersionId};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::retries::Attempt;
use super::{Jobs, region};

/// How often a file that has not begun is asked what it waits for.
const START_POLL: Duration = Duration::from_secs(1);
/// The limit on the length of a listed URL.
const MAX_URL_BYTES: usize = 2048;

pub(super) struct Begun {
    pub(super) download: Download,
    /// `None` while the file comes from another authority, and has yet to match its digest.
    pub(super) started: Option<Started>,
    pub(super) url: String,
}

/// What the attempts at one file have found.
#[derive(Default)]
pub(super) struct Reading {
    /// The version that the job's list has, so that a retry does not add it again.
    pub(super) listed: Option<(TaskId, VersionId)>,
    /// The most bytes that any attempt had.
    pub(super) bytes: u64,
    /// Whether any attempt has failed.
    pub(super) is_retry: bool,
    /// Whether an attempt has failed since the last progress.
    is_failing: bool,
    pub(super) wait: Option<WaitReasonCell>,
}

impl Reading {
    pub(super) const fn advance(&mut self, bytes: u64) {
        if bytes > self.bytes {
            self.bytes = bytes;
            self.is_failing = false;
        }
    }

    pub(super) fn end_attempt(&mut self) -> Attempt {
        self.is_retry = true;
        self.is_failing = true;
        Attempt {
            bytes: self.bytes,
            is_final: self.wait.take().is_some_and(|it| it.has_final_failure()),
        }
    }

    /// The journal of downloads notices any other stall.
    pub(super) fn bytes_while_failing(&self) -> Option<u64> {
        self.is_failing.then_some(self.bytes)
    }
}

pub(super) async fn begin(
    jobs: &Jobs,
    caller: Caller,
    wanted: &Wanted,
    reading: &Mutex<Reading>,
) -> Result<Begun, GetError> {
    let fetch = wanted.request().await?;
    match Box::pin(begin_with(jobs, caller, fetch.clone(), reading)).await {
        Err(error) => {
            let fetch = region::corrected(&fetch, &error).ok_or(error)?;
            Box::pin(begin_with(jobs, caller, fetch, reading)).await
        }
        begun => begun,
    }
}

async fn begin_with(
    jobs: &Jobs,
    caller: Caller,
    fetch: Fetch,
    reading: &Mutex<Reading>,
) -> Result<Begun, GetError> {
    let mut url = plain(&fetch.url);
    url.truncate(url.floor_char_boundary(MAX_URL_BYTES));
    let mut download = Box::pin(jobs.cx.node.fetch(caller, fetch.in_background())).await?;
    reading.lock().wait = Some(download.wait_reason());
    let started = loop {
        match timeout(START_POLL, start_of(&mut download)).await {
            Ok(started) => break Some(started?),
            Err(_) if download.wait_reason().get() == Some(WaitReason::Digest) => break None,
            Err(_) => {}
        }
    };
    Ok(Begun {
        download,
        started,
        url,
    })
}

pub(super) async fn start_of(download: &mut Download) -> Result<Started, GetError> {
    loop {
        if let GetEvent::Started(started) =
            download.next().await.unwrap_or(Err(GetError::Cancelled))?
        {
            return Ok(started);
        }
    }
}
