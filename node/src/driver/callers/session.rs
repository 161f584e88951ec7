//! Turns changes of a task's state into events for one local caller. Runs outside the loop.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{CallerId, Decision, NoVersionReason, ReroutedTask};
use dfnode_api::get::{
    CacheFile, DownloadSender, Fetch, GetError, GetEvent, GetProgress, GetSummary, Gone, Started,
    UNCONFIRMED_NOTE,
};
use dfnode_api::wanted_range::takes_stream;
use dfnode_base::ambient::Clock;
use dfnode_store::Progress;
use dfnode_store::outside::DescriptorReaderGuard;
use dfnode_tracker::{Digest, MAX_SMALL_FILE_BYTES, Meta, VersionId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::background_events::Context;
use super::hub_check::{HubCheck, Verdict};
use super::last_report::LastReported;
use super::option_futures::{at, changed};
use super::range_sets::{beyond, bytes_in, clip};
use super::stream::credit_reused;
use super::verification::{UnverifiedRanges, VerificationResult};
use crate::driver::stats::BypassReason;
use crate::driver::tasks::{ReadableVersion, TaskState, same_kind, wanted};

/// Minimum interval between progress events.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);
/// A part of a small file is reported only after this long, because the rest usually follows at once.
const SMALL_FILE_DELAY: Duration = Duration::from_millis(10);

/// The version that a caller may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AdmittedVersion {
    pub(super) version: VersionId,
    /// Whether the source named it recently enough for this caller.
    pub(super) is_confirmed: bool,
    /// How long before the caller came the source last named it, if the content can have changed in between.
    pub(super) age: Option<Duration>,
}

/// One caller's stay in a task.
pub(in crate::driver) struct Session {
    pub(super) context: Context,
    pub(super) caller: CallerId,
    pub(super) request: Arc<Fetch>,
    pub(super) sender: Arc<DownloadSender>,
    pub(super) state: watch::Receiver<TaskState>,
    /// The caller gets bytes only of a version that both the decision and the admission name.
    pub(super) decision: watch::Receiver<Decision>,
    pub(super) admission: watch::Receiver<Option<AdmittedVersion>>,
    pub(super) reported: LastReported,
    pub(super) audit: UnverifiedRanges,
    pub(super) hub_check: HubCheck,
    pub(super) reader: DescriptorReaderGuard,
    /// Whether the caller has already waited for free space.
    pub(super) has_waited: bool,
    /// Whether the task's blocks go into another caller's draft, from which this one gets a stream.
    pub(super) follows_draft: bool,
}

/// How a caller leaves its task.
pub(super) enum Exit {
    /// It finished, failed or disconnected.
    Ended,
    /// It belongs to another task.
    Moved(ReroutedTask),
    /// The task has no version for it. It has not been told so, nor to discard what it has received.
    Unavailable {
        why: Box<NoVersionReason>,
        has_started: bool,
    },
    /// It continues with a direct download. If it may return to the cache later, it had received so many bytes.
    Direct(BypassReason, Option<u64>),
    /// It waits for free space for a file of this length (0 if unknown), and tries again.
    NoSpace(u64),
    /// The copy is not the file that the hub has named. Another may be right, unless the source has just sent this one.
    WrongCopy {
        error: GetError,
        is_from_source: bool,
    },
}

/// The outcome of reporting to the caller: `None` if the session goes on.
pub(super) type Step = Result<Option<Exit>, Gone>;

/// The state of the file.
enum FileState {
    /// Some of it can be read.
    Part,
    /// All of it can.
    Whole,
    /// A reported block turned out to be wrong, so the caller must discard what it has read.
    TakenBack,
    /// The rest cannot be written.
    Failed(GetError),
    /// The task was removed or restarted. A state change follows.
    Gone,
}

impl Session {
    /// Runs until the caller leaves the task.
    pub(super) async fn run(&mut self) -> Exit {
        let deadline = self.request.timeout.map(|timeout| Instant::now() + timeout);
        let mut written: Option<watch::Receiver<Progress>> = None;
        let mut failed = None;
        loop {
            match failed.take().unwrap_or_else(|| self.step()) {
                Ok(None) => {}
                Ok(Some(exit)) => return exit,
                Err(Gone) => return Exit::Ended,
            }
            if let Some(meta) = self.to_stream() {
                match Box::pin(self.stream(&meta)).await {
                    Ok(None) => continue,
                    Ok(Some(exit)) => return exit,
                    Err(Gone) => return Exit::Ended,
                }
            }
            if self.reported.started.is_none() {
                written = None;
            } else if let Some(ready) = &self.state.borrow().ready {
                // A file that was recreated between two steps has a new progress channel.
                let is_known = |known: &watch::Receiver<_>| known.same_channel(&ready.written);
                if !written.as_ref().is_some_and(is_known) {
                    written = Some(ready.written.clone());
                }
            }
            let is_closed = tokio::select! {
                biased;
                () = self.sender.gone() => return Exit::Ended,
                () = at(deadline) => {
                    self.sender.fail(GetError::Timeout);
                    return Exit::Ended;
                }
                changed = self.state.changed() => changed.is_err(),
                changed = self.decision.changed() => changed.is_err(),
                changed = self.admission.changed() => changed.is_err(),
                () = changed(&mut written) => false,
                () = self.hub_check.changed() => false,
                audited = self.audit.next(&self.sender) => {
                    match audited {
                        Ok(audited) => self.note_damage(&audited),
                        Err(error) => {
                            let space_needed = (error == GetError::NoSpace).then_some(0);
                            failed = Some(self.fail_for_lack_of_space(error, space_needed));
                        }
                    }
                    false
                }
                () = at(self.reported.next_progress) => {
                    // A step that has nothing to report must not find the timer due again.
                    self.reported.next_progress = None;
                    false
                }
            };
            if is_closed {
                return Exit::Ended;
            }
        }
    }

    /// Reports all changes since the last step.
    fn step(&mut self) -> Step {
        let state = self.state.borrow_and_update().clone();
        let decision = self.decision.borrow_and_update().clone();
        let admitted = self
            .admission
            .borrow_and_update()
            .map(|admission| admission.version);
        if let Decision::Dismissed(why) = decision {
            return self.leave(why, &state);
        }
        if let Some(error) = self.new_failure(&state) {
            return self.fail(error, &state);
        }
        if state.attempt != self.reported.attempt {
            self.restart(&state)?;
        }
        let is_complete =
            state.completions > self.reported.completions && state.completed == Some(state.attempt);
        let Some(ready) = &state.ready else {
            self.reported.next_progress = None;
            return Ok(None);
        };
        if decision != Decision::Granted(ready.meta.version) || admitted != Some(ready.meta.version)
        {
            self.reported.next_progress = None;
            return Ok(None);
        }
        let caller = (self.caller.task, &self.request);
        let is_checked = match self
            .hub_check
            .judge(&self.context, caller, ready, is_complete)
        {
            Verdict::Right => true,
            Verdict::Unchecked => false,
            Verdict::Withheld => return Ok(None),
            Verdict::Wrong(mismatch) => return self.reject(mismatch.into(), &state),
            Verdict::Failed(error) => return self.fail_for_lack_of_space(error, Some(0)),
        };
        if self.must_follow_draft(&ready.meta) {
            return Ok(None);
        }
        self.start(ready)?;
        self.progress(&state, ready, is_complete && is_checked)
    }

    pub(super) fn restart(&mut self, state: &TaskState) -> Result<(), Gone> {
        self.announce_restart()?;
        self.audit.restart();
        let completions = self.reported.completions;
        self.reported = LastReported {
            began: self.reported.began,
            completions,
            failures: self.reported.failures,
            saved: 0,
            from_parent: 0,
            ..LastReported::at(self.reported.began, state, Vec::new())
        };
        (self.reported.from_peers, self.reported.from_source) = (0, 0);
        Ok(())
    }

    /// Accounts for cached blocks that the audit found damaged.
    fn note_damage(&mut self, audited: &VerificationResult) {
        if !audited.damaged.is_empty() {
            let runs = self.audit.still_there();
            let left = |had: &Range<u64>| clip(&runs, had);
            self.reported.had = self.reported.had.iter().flat_map(left).collect();
        }
        if !audited.were_seen {
            // Each dropped block advances the epoch. This caller has read none of them, so it need not restart.
            let dropped = u32::try_from(audited.damaged.len()).unwrap_or(u32::MAX);
            self.reported.epoch = self.reported.epoch.map(|epoch| epoch.wrapping_add(dropped));
        }
    }

    fn start(&mut self, ready: &ReadableVersion) -> Result<(), Gone> {
        let length = ready.meta.layout.length();
        let is_same_file = |written: &watch::Receiver<_>| written.same_channel(&ready.written);
        if let Some(started) = &self.reported.started {
            if !self.reported.written.as_ref().is_some_and(is_same_file) {
                // The task was removed and stored again: the caller's file gets nothing more.
                self.sender.send(GetEvent::Restarted)?;
                self.reported.void();
                self.reported.had.clear();
                self.audit.restart();
            } else if started.length == length || Arc::ptr_eq(&started.file.0, &ready.file) {
                return Ok(());
            }
        }
        self.reported.written = Some(ready.written.clone());
        if self.wants_small_file(length) {
            self.reported.next_progress = Some(Instant::now() + SMALL_FILE_DELAY);
        }
        if self.request.range.is_none() {
            let invitation = self
                .reader
                .invite(&ready.meta, self.context.writes_output());
            self.sender
                .output()
                .invite(invitation, &self.context.metrics);
        }
        let file = CacheFile(Arc::clone(&ready.file));
        let started = Started {
            id: self.caller.task.short(),
            task: self.caller.task,
            version: ready.meta.version,
            length,
            file,
        };
        self.reported.started = Some(started.clone());
        self.sender.set_has_digest(ready.meta.digest.is_some());
        self.sender.send(GetEvent::Started(started))
    }

    /// Whether the caller wants all of a small file.
    fn wants_small_file(&self, length: Option<u64>) -> bool {
        self.request.range.is_none() && length.is_some_and(|it| it <= MAX_SMALL_FILE_BYTES)
    }

    fn again(&mut self, ready: &ReadableVersion) -> Step {
        self.start(ready)?;
        self.reported.next_progress = Some(Instant::now());
        Ok(None)
    }

    fn progress(&mut self, state: &TaskState, ready: &ReadableVersion, is_complete: bool) -> Step {
        let written = self.written(ready);
        match written {
            // The loop learns of this too, and then opens a window or fails the task.
            FileState::Failed(_) if takes_stream(&self.request) => {
                self.reported.next_progress = None;
                return Ok(None);
            }
            FileState::Failed(error) => {
                let bytes = ready.meta.layout.length().unwrap_or(0);
                return self.fail_for_lack_of_space(error, Some(bytes));
            }
            FileState::TakenBack => {
                self.sender.send(GetEvent::Restarted)?;
                self.reported.void();
                return self.again(ready);
            }
            FileState::Whole => {}
            FileState::Part if is_complete && self.sender.output().is_in_use() => {}
            FileState::Part => {
                // Skip the scan until a report is due, because it is linear in the number of blocks.
                let due = self.reported.next_progress;
                if due.is_some_and(|due| due > Instant::now()) {
                    return Ok(None);
                }
            }
            FileState::Gone => return Ok(None),
        }
        let length = ready.meta.layout.length();
        let wanted = wanted(self.request.range, length);
        // The outside blocks may be in the draft that the caller is about to offer.
        let may_resume = self.request.may_offer_draft() && self.sender.output().is_invited();
        if !may_resume && !self.sender.output().is_in_use() {
            self.reader.recall(&wanted);
        }
        let runs = ready.written.borrow().byte_runs();
        let runs = clip(&self.sender.output().add_placed(runs), &wanted);
        let runs = beyond(&runs, &self.audit.unseen());
        let done_bytes = bytes_in(&runs);
        let cached = bytes_in(&clip(&self.reported.had, &wanted));
        let cached = cached.saturating_sub(self.reader.lost_bytes());
        self.reported.next_progress = None;
        if done_bytes > self.reported.done_bytes {
            self.reported.next_progress = Some(Instant::now() + PROGRESS_PERIOD);
            let (from_peers, from_source) =
                self.reported
                    .split(&self.request, state, done_bytes.saturating_sub(cached));
            self.sender
                .set_parent_bytes(self.reported.parent_bytes_of(state, from_source));
            let leading = runs.first().filter(|run| run.start == wanted.start);
            self.sender.send(GetEvent::Progress(GetProgress {
                done_bytes,
                length: length.map(|_| wanted.end - wanted.start),
                from_peers,
                from_source,
                from_cache: cached,
                peers: state.peers,
                contiguous: leading.map_or(wanted.start, |run| run.end),
                runs: beyond(&runs, &self.reported.runs),
            }))?;
            (self.reported.runs, self.reported.done_bytes) = (runs, done_bytes);
        }
        // A range with a last byte needs no length, because the content may never end.
        let is_all =
            (length.is_some() || done_bytes > 0) && done_bytes == wanted.end - wanted.start;
        if is_all {
            self.sender.output().seal();
        }
        if !is_all
            || !is_complete && (self.request.range.is_none() || self.request.digest.is_some())
        {
            return Ok(None);
        }
        let is_checked = |wanted: &Digest| state.digests.iter().any(|got| same_kind(got, wanted));
        let is_small_file = self.wants_small_file(length);
        if !self.request.digest.as_ref().is_none_or(is_checked)
            || !self.audit.close(&wanted, is_small_file)
        {
            return Ok(None);
        }
        self.end(state, &ready.meta, done_bytes, cached)?;
        Ok(Some(Exit::Ended))
    }

    /// Returns the state of the file.
    fn written(&mut self, ready: &ReadableVersion) -> FileState {
        let progress = ready.written.borrow();
        if let Some(failure) = progress.failure.clone() {
            return FileState::Failed(failure.into());
        }
        if progress.gone {
            return FileState::Gone;
        }
        if progress.epoch != *self.reported.epoch.get_or_insert(progress.epoch) {
            return FileState::TakenBack;
        }
        if progress.is_whole() {
            FileState::Whole
        } else {
            FileState::Part
        }
    }

    fn end(&self, state: &TaskState, meta: &Meta, bytes: u64, cached: u64) -> Result<(), Gone> {
        let expected = self.request.digest.as_ref().or(meta.digest.as_ref());
        let found =
            expected.and_then(|wanted| state.digests.iter().find(|got| same_kind(got, wanted)));
        if let (Some(expected), Some(got)) = (&self.request.digest, found)
            && got != expected
        {
            self.sender.fail(GetError::DigestMismatch {
                expected: expected.to_string(),
                got: got.to_string(),
            });
            return Ok(());
        }
        let (from_peers, from_source) =
            self.reported
                .split(&self.request, state, bytes.saturating_sub(cached));
        let summary = GetSummary {
            bytes,
            seconds: (Clock::now() - self.reported.began).as_secs_f64(),
            from_peers,
            from_source,
            from_cache: cached,
            digest_checked: found.is_some(),
            digest: found.cloned(),
            ..GetSummary::default()
        };
        self.succeed(state, summary)
    }

    /// Adds what the task knows to `summary`, and ends the download with it.
    pub(super) fn succeed(&self, state: &TaskState, mut summary: GetSummary) -> Result<(), Gone> {
        credit_reused(&self.request, &mut summary);
        self.context.stats.from_cache.add(summary.from_cache);
        let is_confirmed = self
            .admission
            .borrow()
            .is_some_and(|admission| admission.is_confirmed && !self.request.is_unconfirmed());
        self.context.stats.unconfirmed.add(u64::from(!is_confirmed));
        summary.peers = state.peers;
        summary.note = (!is_confirmed).then(|| UNCONFIRMED_NOTE.to_owned());
        self.sender
            .set_saved(self.reported.saved_of(state, summary.from_peers));
        let age = self.admission.borrow().and_then(|admission| admission.age);
        if let Some(age) = age.filter(|_| is_confirmed) {
            self.sender
                .set_confirmation_age(age + (Clock::now() - self.reported.began));
        }
        self.sender
            .set_parent_bytes(self.reported.parent_bytes_of(state, summary.from_source));
        self.sender.set_has_parent(self.context.parents.is_some());
        self.sender.send(GetEvent::Done(summary))
    }
}
