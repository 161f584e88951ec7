//! Runs one download to completion, switching nodes if one is lost.

mod fetch_metadata_files;
mod from_pack;
mod resume;
mod verification;
mod write_lock;

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_content::safe_output_path::{Destination, HeldPath};
use dfnode_gossip::Now;
use dfnode_node::ambient::Clock;
use dfnode_node::control::ClientError;
use dfnode_node::disk::is_full;
use dfnode_node::get::{Fetch, GetError, GetEvent, GetProgress, GetSummary};
use dfnode_source::Pause;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::checksums::location::ChecksumLocation;
use super::context::CommandContext;
use super::node::{ActiveDownload, DownloadError};
use super::output::up_to_date_check::UpToDateCheck;
use super::output::{Lock, Output, OutputError, hold, is_draft_lost};
use super::packs::slice::PackSlice;
use super::progress::ProgressDisplay;
use super::report::Report;
use super::request::preparer::ReadyRequest;
use super::retry::RetryBudget;
use crate::checksum::Checksum;
use crate::exit::{Exit, ExitError};
use crate::interrupt::interrupted;

/// How long after the timeout this process ends the download if the node has not.
const GRACE: Duration = Duration::from_secs(5);

/// A download with its output, progress display and report.
#[derive(Debug)]
pub(super) struct Session<'a> {
    shared: &'a CommandContext,
    request: Fetch,
    /// Where the file's checksum is published.
    pub(super) sums: Option<ChecksumLocation>,
    /// The expected digest. This process checks it unless `request` names it.
    pub(super) checksum: Option<Checksum>,
    /// The digest that a hub lists, in hexadecimal.
    pub(super) listed_digest: Option<String>,
    pub(super) keep: Option<UpToDateCheck>,
    /// The content, if it has come in a pack.
    pub(super) slice: Option<PackSlice>,
    output: Option<Output>,
    /// It comes after `output`, so that a draft is removed before the next writer begins.
    lock: Option<Lock>,
    pub(super) report: Report,
    pub(super) progress: ProgressDisplay,
    stop: CancellationToken,
    started: Now,
    /// The most bytes that any attempt has had.
    reached: u64,
    /// Whether the last attempt ran in this process, whose node ends with the command.
    is_embedded: bool,
}

/// How an attempt ended without success.
pub(super) enum AttemptFailure {
    Lost(ClientError),
    /// The cached version is not the listed one.
    Outdated,
    /// The output is not of the version that a probe has found.
    Differs,
    Failed(ExitError),
}

impl From<DownloadError> for AttemptFailure {
    fn from(error: DownloadError) -> Self {
        match error {
            DownloadError::Failed(error) => Self::Failed(error.into()),
            DownloadError::Lost(error) => Self::Lost(error),
        }
    }
}

impl<'a> Session<'a> {
    pub(super) fn new(
        shared: &'a CommandContext,
        request: Fetch,
        path: &Path,
        progress: ProgressDisplay,
    ) -> Self {
        Self {
            shared,
            report: Report::new(&request.url, path),
            request,
            sums: None,
            checksum: None,
            listed_digest: None,
            keep: None,
            slice: None,
            output: None,
            lock: None,
            progress,
            stop: shared.stop.child_token(),
            started: Clock::now(),
            reached: 0,
            is_embedded: false,
        }
    }

    /// Removes any partial file, and returns the finished report.
    pub(super) fn end(mut self, outcome: &Result<Exit, ExitError>) -> (Report, ProgressDisplay) {
        let took = Clock::now().saturating_since(self.started);
        self.report.end(took.as_secs_f64(), outcome);
        (self.report, self.progress)
    }

    /// Downloads to `destination`, resuming on another node if one is lost.
    pub(super) async fn run(&mut self, destination: &Destination) -> Result<Exit, ExitError> {
        let held = hold(destination).map_err(unwritable)?;
        self.run_into(self.open_output(&destination.path, held)?)
            .await
    }

    /// Opens the output, with what [`hold`] has returned for `path`.
    pub(super) fn open_output(
        &self,
        path: &Path,
        held: Option<HeldPath>,
    ) -> Result<Output, ExitError> {
        let (range, stop) = (self.request.range, self.stop.clone());
        let output = match held {
            Some(held) => Output::of_held(held, range, stop),
            None => Output::open(path, range, stop),
        };
        output.map_err(unwritable)
    }

    /// Like [`Self::run`], for any output.
    pub(super) async fn run_into(&mut self, output: Output) -> Result<Exit, ExitError> {
        // The host of a share sends it through a pipe if it may, even when the cache has room.
        if dfnode_source::share::is_share(&self.request.url) && output.is_overwritten() {
            self.request.pipe = false;
        }
        self.output = Some(output);
        let Some(limit) = self.request.timeout else {
            return self.attempts().await;
        };
        let ended = timeout(limit + GRACE, self.attempts()).await;
        ended.unwrap_or_else(|_| {
            // Cancel any running write, so that the partial file is removed.
            self.stop.cancel();
            Err(ExitError::from(GetError::Timeout))
        })
    }

    async fn attempts(&mut self) -> Result<Exit, ExitError> {
        if let Some(slice) = self.slice.take()
            && let Some(outcome) = self.write_slice(slice).await
        {
            return outcome;
        }
        let mut retries = RetryBudget::default();
        loop {
            let (mut request, before) = (self.remaining_request()?, self.reached);
            if self.keep.as_ref().is_some_and(|keep| keep.is_probing) {
                request.range = Some((0, Some(0)));
            }
            let opened = self.open(request).await?;
            self.prepare_resuming(&opened.request).await?;
            let download = self.unless_stopped_begin(&opened.request).await?;
            self.is_embedded = matches!(download, ActiveDownload::Embedded(_));
            match self.follow(download, &mut retries).await {
                Ok(()) => return Ok(Exit::Ok),
                Err(AttemptFailure::Differs) => {}
                Err(AttemptFailure::Outdated) => self.request.max_age = Some(Duration::ZERO),
                Err(AttemptFailure::Failed(failure))
                    if opened.has_moved(&failure) && retries.may_correct() =>
                {
                    self.request.max_age = Some(Duration::ZERO);
                }
                Err(AttemptFailure::Failed(failure))
                    if is_draft_lost(&failure) && retries.may_correct() => {}
                Err(AttemptFailure::Failed(failure)) if self.may_be_outdated(&failure) => {
                    if let Some(output) = &mut self.output {
                        output.restart();
                    }
                    self.request.max_age = Some(Duration::ZERO);
                }
                Err(AttemptFailure::Failed(failure)) => {
                    let (asked, has_progressed) =
                        ((&opened.request.url, &opened), self.reached > before);
                    let verdict =
                        retries.after_failure(self.shared, asked, failure, has_progressed);
                    self.wait_out(verdict.await?).await?;
                }
                Err(AttemptFailure::Lost(error)) => {
                    let note = format!("{error}: continuing with another node");
                    retries.after_loss(error).await?;
                    self.progress.note(&note);
                }
            }
        }
    }

    /// Waits for as long as the source has asked.
    async fn wait_out(&self, pause: Option<Pause>) -> Result<(), ExitError> {
        let Some(pause) = pause else {
            return Ok(());
        };
        self.progress.show_pause(pause);
        let left = self.remaining_request()?.timeout.unwrap_or(Duration::MAX);
        let waiting = self.stop.run_until_cancelled(sleep(pause.length.min(left)));
        waiting.await.ok_or_else(interrupted)
    }

    /// Shows problems with the cluster early. Without a progress display, they are printed at the end.
    async fn note_cluster(&mut self) {
        if self.progress.is_shown() {
            for note in self.shared.finder.lock().await.take_notes().await {
                self.progress.note(&note);
            }
        }
    }

    /// Returns the request with its timeout reduced by the elapsed time.
    fn remaining_request(&self) -> Result<Fetch, ExitError> {
        let mut request = self.request.clone();
        if let Some(limit) = request.timeout {
            let passed = Clock::now().saturating_since(self.started);
            let left = limit.checked_sub(passed).filter(|left| !left.is_zero());
            request.timeout = Some(left.ok_or(GetError::Timeout)?);
        }
        Ok(request)
    }

    async fn open(&self, request: Fetch) -> Result<ReadyRequest, ExitError> {
        let opening = Box::pin(self.shared.preparer.open(request));
        self.stop
            .run_until_cancelled(opening)
            .await
            .ok_or_else(interrupted)?
    }

    async fn unless_stopped_begin(&mut self, request: &Fetch) -> Result<ActiveDownload, ExitError> {
        self.progress.waits_for_node();
        let stop = self.stop.clone();
        tokio::select! {
            biased;
            () = stop.cancelled() => Err(interrupted()),
            download = async { Box::pin(self.shared.finder.lock().await.run(request)).await } => download,
        }
    }

    async fn follow(
        &mut self,
        mut download: ActiveDownload,
        retries: &mut RetryBudget,
    ) -> Result<(), AttemptFailure> {
        let mut file = None;
        loop {
            let event = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Err(AttemptFailure::Failed(interrupted())),
                event = next_event(&mut download, &self.request.url, &self.progress) => event,
            };
            if let Some(placed) = download.take_placed()
                && let Some(draft) = self.output.as_mut().and_then(Output::draft)
            {
                draft.set_placed(placed);
            }
            match event {
                Ok(GetEvent::Done(summary)) => {
                    Box::pin(self.check_going_back(&summary)).await?;
                    let doubt = Box::pin(self.check_listed_length(&summary)).await?;
                    self.verify(file, summary.bytes)
                        .await
                        .map_err(AttemptFailure::Failed)?;
                    let output = self.done(summary).await?;
                    self.report.set_saved(download.saved());
                    (self.report.has_parent, self.report.from_parent) = download.parent();
                    self.report.confirmed_seconds_ago = download.confirmed_seconds_ago();
                    self.report.add_note(doubt);
                    if let Some(output) = output {
                        download.hand_over(&output).await;
                    }
                    if let Some(checksum) = self.own_checksum().map(ToString::to_string) {
                        self.report.verified(checksum);
                    }
                    if let Some(client) = download.into_client() {
                        self.shared.idle.keep(client);
                    }
                    return Ok(());
                }
                Ok(GetEvent::Progress(progress)) => {
                    retries.node_works();
                    let (_, from_parent) = download.parent();
                    self.progress.show_parent(from_parent.unwrap_or(0));
                    self.advance(progress).await?;
                }
                Ok(GetEvent::Started(started)) => {
                    tracing::debug!(id = started.id, task = %started.task, "download started");
                    if let Some(keep) = &mut self.keep
                        && keep.holds(started.version)?
                    {
                        return self.leave_unchanged(download, started.length).await;
                    }
                    if let (Some(length), None) = (started.length, self.request.range) {
                        self.progress.show_length(length);
                    }
                    file = self.own_checksum().is_some().then(|| started.file.clone());
                    self.note_cluster().await;
                    self.check_range(started.length)
                        .map_err(AttemptFailure::Failed)?;
                    let stamp = self.keep.as_ref().and_then(UpToDateCheck::stamp_to_put);
                    let start = move |output: &mut Output| {
                        output.stamp = stamp;
                        output.start(&started)
                    };
                    self.write(0, start).await?;
                    // This process computes its own checksum from the cache file.
                    let may_offer = download.wants_draft() && file.is_none();
                    let output = self.output.as_mut().filter(|_| may_offer);
                    let draft = output.and_then(|it| it.draft()?.offer());
                    download.offer(draft).await;
                }
                Ok(GetEvent::Restarted) => {
                    self.progress.show(&GetProgress::default());
                    if self.reached > 0 {
                        self.progress.note(
                            "the node cannot go on with the data received so far; starting over",
                        );
                    }
                    self.write(0, |output| {
                        output.restart();
                        Ok(())
                    })
                    .await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Ends a download whose output already exists. A probe still runs to its end, because its summary says whether the
    /// source is down.
    async fn leave_unchanged(
        &mut self,
        mut download: ActiveDownload,
        length: Option<u64>,
    ) -> Result<(), AttemptFailure> {
        while self.keep.as_ref().is_some_and(|keep| keep.is_probing) {
            let event = next_event(&mut download, &self.request.url, &self.progress);
            match self.stop.run_until_cancelled(event).await {
                None => return Err(AttemptFailure::Failed(interrupted())),
                Some(Ok(GetEvent::Progress(_) | GetEvent::Started(_))) => {}
                Some(Ok(GetEvent::Restarted)) => return Err(AttemptFailure::Differs),
                Some(Ok(GetEvent::Done(summary))) => {
                    self.report.doubts(&summary);
                    self.report.confirmed_seconds_ago = download.confirmed_seconds_ago();
                    break;
                }
                Some(Err(error)) => return Err(error.into()),
            }
        }
        // The node takes no file for a task that has callers.
        drop(download);
        if let Some(path) = self.keep.as_ref().map(|it| it.destination.path.clone()) {
            self.found_up_to_date(&path, length).await;
        }
        Ok(())
    }

    async fn advance(&mut self, progress: GetProgress) -> Result<(), AttemptFailure> {
        self.reached = self.reached.max(progress.done_bytes);
        self.report.progress(&progress);
        self.progress.show(&progress);
        // Only the next owner of the lock would remove a draft that has a name.
        if let Some(draft) = self
            .lock
            .as_ref()
            .and(self.output.as_mut())
            .and_then(Output::draft)
        {
            draft.make_lasting();
        }
        let readable = progress.contiguous;
        self.write(readable, move |output| output.advance(&progress))
            .await
    }

    async fn done(&mut self, summary: GetSummary) -> Result<Option<File>, AttemptFailure> {
        let draft = self.output.as_mut().and_then(Output::draft);
        let is_quick = draft.is_some_and(|draft| draft.ends_without_sync());
        // `u64::MAX` selects a blocking thread, because finishing may sync the file.
        let end = if is_quick { 0 } else { u64::MAX };
        self.write(end, move |output| {
            output.finish(&summary).map(|file| (summary, file))
        })
        .await
        .map(|(summary, file)| {
            self.report.summary(&summary);
            file
        })
    }

    /// Runs a write up to byte `end`. Slow writes use a blocking thread, so that Ctrl-C is still handled.
    async fn write<T: Send + 'static>(
        &mut self,
        end: u64,
        write: impl FnOnce(&mut Output) -> Result<T, OutputError> + Send + 'static,
    ) -> Result<T, AttemptFailure> {
        // The output is missing only if an earlier write was abandoned.
        let Some(mut output) = self.output.take() else {
            return Err(AttemptFailure::Failed(interrupted()));
        };
        let (output, outcome) = if output.is_slow(end) {
            let aside = spawn_blocking(move || {
                let outcome = write(&mut output);
                (output, outcome)
            });
            aside
                .await
                .map_err(|error| AttemptFailure::Failed(ExitError::from(error)))?
        } else {
            let outcome = write(&mut output);
            (output, outcome)
        };
        self.output = Some(output);
        outcome.map_err(|error| AttemptFailure::Failed(unwritable(error)))
    }
}

/// Waits for the next event, and tells the user why if that takes long.
async fn next_event(
    download: &mut ActiveDownload,
    url: &Url,
    progress: &ProgressDisplay,
) -> Result<GetEvent, DownloadError> {
    let reason = download.wait_reason();
    progress.wait(url, reason, download.next()).await
}

/// Maps an output error to its exit code.
pub(super) fn unwritable(error: OutputError) -> ExitError {
    let exit = match &error {
        OutputError::Changed => Exit::SourceFailed,
        OutputError::Write { source, .. } => exit_of(source.kind()),
    };
    ExitError::new(exit, error)
}

pub(super) fn exit_of(kind: io::ErrorKind) -> Exit {
    if is_full(kind) {
        Exit::NoSpace
    } else if kind == io::ErrorKind::Interrupted {
        Exit::Interrupted
    } else {
        Exit::Other
    }
}
