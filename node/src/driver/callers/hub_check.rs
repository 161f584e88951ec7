//! Compares the cached copy of a hub's file with its length and git digest, for one caller.
//!
//! The task of such a file is named by its URL, and older releases fill it with whatever they receive. Every caller
//! therefore checks for itself, and a wrong copy is removed and fetched again.
//!
//! Only the `oid` in a listing counts as a git digest, because a mirror's `ETag` may be anything. For a single file,
//! the node lists the file's folder if the response's headers are unlike the hub's own, or if the content does not
//! match the `ETag`. If no listing names the file within 8 s and 10,000 entries, as during an outage, the node compares
//! only the length. It remembers 16 such folders.
//!
//! A range is checked against the git digest only if it comes from the cache and the file has at most 16 MiB.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::{Fetch, GetError, SourcePolicy};
use dfnode_api::wanted_range::checks_git_digest;
use dfnode_base::ambient;
use dfnode_source::hubs::{Expected, Mismatch};
use dfnode_store::{Progress, ReadError};
use dfnode_tracker::{BlockIndex, Extent, Meta, TaskId};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::background_events::{CallerReport, Context};
use super::option_futures::{at, changed};
use crate::driver::tasks::ReadableVersion;

/// After this long, a caller of the whole file gets bytes as they come, and only its success waits for the check.
/// Otherwise the proxy would take a slow download for a stalled one.
const MAX_WITHHOLDING: Duration = Duration::from_secs(3);

/// What a caller may have of the copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing yet.
    #[default]
    Withheld,
    /// Its bytes, but no success yet.
    Unchecked,
    Right,
    Wrong(Mismatch),
    Failed(GetError),
}

/// The check of one caller in one task.
#[derive(Default)]
pub(super) struct HubCheck {
    /// The copy that the verdict is about, with its epoch.
    copy: Option<(ReadableVersion, u32)>,
    verdict: Verdict,
    withheld_until: Option<Instant>,
    /// It is never aborted, because it must report a block that its read has dropped as damaged.
    work: Option<JoinHandle<Verdict>>,
    /// Wakes a caller that has not started when more is written.
    written: Option<watch::Receiver<Progress>>,
}

impl HubCheck {
    /// Judges the copy in `ready`, and begins to hash it once it `is_complete`.
    pub(super) fn judge(
        &mut self,
        context: &Context,
        (task, request): (TaskId, &Arc<Fetch>),
        ready: &ReadableVersion,
        is_complete: bool,
    ) -> Verdict {
        let Some(expected) = request.expected().filter(|_| request.content.is_none()) else {
            return Verdict::Right;
        };
        let length = ready.meta.layout.length();
        if let Some(Err(mismatch)) = length.map(|length| expected.check_length(length)) {
            return Verdict::Wrong(mismatch);
        }
        if !checks_git_digest(request) {
            return Verdict::Right;
        }
        let progress = ready.written.borrow();
        let is_same = |(known, epoch): &(ReadableVersion, u32)| {
            known.written.same_channel(&ready.written) && *epoch == progress.epoch
        };
        if !self.copy.as_ref().is_some_and(is_same) {
            // Jobs and ranges get no bytes before the check. Other hosts copy whatever a job gets, and a range cannot be
            // checked afterwards.
            let may_stream = request.range.is_none() && !request.is_background();
            *self = Self {
                copy: Some((ready.clone(), progress.epoch)),
                withheld_until: may_stream.then(|| Instant::now() + MAX_WITHHOLDING),
                written: Some(ready.written.clone()),
                ..Self::default()
            };
        }
        if let Some(failure) = progress.failure.clone() {
            return Verdict::Failed(failure.into());
        }
        if is_complete && length.is_some() && self.written.take().is_some() {
            let work = check(
                context.clone(),
                task,
                Arc::clone(request),
                ready.meta.clone(),
            );
            self.work = Some(tokio::spawn(work));
            self.withheld_until = None;
        }
        self.verdict.clone()
    }

    /// Returns when the verdict may have changed.
    ///
    /// # Cancel safety
    /// The check continues in the background.
    pub(super) async fn changed(&mut self) {
        if let Some(work) = &mut self.work {
            self.verdict = work.await.unwrap_or_else(|error| failed(&error));
            self.work = None;
            if self.verdict == Verdict::Withheld {
                self.copy = None;
            }
            return;
        }
        tokio::select! {
            () = at(self.withheld_until) => (self.verdict, self.withheld_until) = (Verdict::Unchecked, None),
            () = changed(&mut self.written) => {}
        }
    }
}

/// Hashes a complete copy. Returns [`Verdict::Withheld`] if a block is lost, so that the check must be repeated.
async fn check(context: Context, task: TaskId, request: Arc<Fetch>, meta: Meta) -> Verdict {
    /// The time in which the loop learns of a lost block.
    const PAUSE: Duration = Duration::from_millis(50);
    let mut hasher = request.expected().map_or_default(Expected::hasher);
    for block in (0..meta.layout.blocks().unwrap_or(0)).map(BlockIndex) {
        let bytes = match context.store.read(task, meta.version, block).await {
            Ok(bytes) => bytes,
            Err(ReadError::Io(error)) => return failed(&error),
            Err(lost) => {
                if matches!(lost, ReadError::Damaged(_)) {
                    context.report(CallerReport::Damaged { task, block }).await;
                }
                tokio::time::sleep(PAUSE).await;
                return Verdict::Withheld;
            }
        };
        let work = spawn_blocking(move || {
            hasher.update(&bytes);
            hasher
        });
        match work.await {
            Ok(more) => hasher = more,
            Err(error) => return failed(&error),
        }
    }
    let (read, may_ask) = (
        request.for_source(Extent::Probe, Vec::new()),
        request.source != SourcePolicy::Never,
    );
    let outcome = context.source.verify(&read, &hasher, may_ask).await;
    outcome.map_or_else(Verdict::Wrong, |()| Verdict::Right)
}

fn failed(error: &impl ToString) -> Verdict {
    let what = error.to_string();
    Verdict::Failed(GetError::Internal { what })
}

/// Returns the tag under which a caller tries again after `wrong_copies` wrong copies, or `None` if it gives up.
///
/// The first retry keeps the tag, because only this host's copy may have been wrong. A member of an older release keeps
/// its wrong copy, so the second retry uses a task that only newer members know. The third reads the source in a task of
/// the caller's own.
pub(super) fn next_tag(tag: &str, wrong_copies: u32) -> Option<String> {
    match wrong_copies {
        1 => Some(tag.to_owned()),
        2 => Some(format!("{tag}/checked")),
        3 => Some(format!("{tag}/{:016x}", ambient::seed())),
        _ => None,
    }
}
