//! Turns changes of a task's state into events for one local caller. Runs outside the loop.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{
    CallerId, Decision, Destination, Dismissal, Separation, is_in_common_task,
};
use dfnode_api::get::{
    CacheFile, ContentName, DownloadSender, Fetch, GetError, GetEvent, GetProgress, GetSummary,
    Gone, Role, SourcePolicy, Started, UNCONFIRMED_NOTE,
};
use dfnode_base::ambient::Clock;
use dfnode_http::Incident;
use dfnode_store::Progress;
use dfnode_store::outside::Reader;
use dfnode_tracker::{Digest, Extent, MAX_SMALL_FILE_BYTES, Meta, VersionId};
use tokio::sync::watch;
use tokio::time::Instant;

use super::audit::{Audit, Audited};
use super::hub_check::{HubCheck, Verdict};
use super::report::Context;
use super::reported::LastReported;
use super::runs::{beyond, bytes_in, clip};
use super::waits::{at, changed};
use crate::driver::stats::Bypass;
use crate::driver::tasks::{Ready, TaskState, same_kind, wanted};

/// Minimum interval between progress events.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);
/// A part of a small file is reported only after this long, because the rest usually follows at once.
const SMALL_FILE_DELAY: Duration = Duration::from_millis(10);

/// The version that a caller may get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Admission {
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
    pub(super) admission: watch::Receiver<Option<Admission>>,
    pub(super) reported: LastReported,
    pub(super) audit: Audit,
    pub(super) hub_check: HubCheck,
    pub(super) reader: Reader,
    /// Whether the caller has already waited for free space.
    pub(super) has_waited: bool,
}

/// How a caller leaves its task.
pub(super) enum Exit {
    /// It finished, failed or disconnected.
    Ended,
    /// It belongs to another task.
    Moved(Destination),
    /// It continues with a direct download. If it may return to the cache later, it had received so many bytes.
    Direct(Bypass, Option<u64>),
    /// It waits for free space for a file of this length (0 if unknown), and tries again.
    NoSpace(u64),
    /// The copy is not the file that the hub has named. Another may be right, unless the source has just sent this one.
    WrongCopy {
        error: GetError,
        is_from_source: bool,
    },
}

/// The outcome of reporting to the caller: `None` if the session goes on.
type Step = Result<Option<Exit>, Gone>;

/// The state of the file.
enum Written {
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
                () = at(self.reported.next_progress) => false,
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
        if state.failures > self.reported.failures
            && let Some(error) = state.failure.clone()
        {
            return self.fail(error, &state);
        }
        if state.attempt != self.reported.attempt {
            self.restart(&state)?;
        }
        let is_complete =
            state.completions > self.reported.completions && state.completed == Some(state.attempt);
        let Some(ready) = &state.ready else {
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
        self.start(ready)?;
        self.progress(&state, ready, is_complete && is_checked)
    }

    fn reject(&mut self, error: GetError, state: &TaskState) -> Step {
        self.fall_back(
            &error,
            "the file is not the one that the hub names; discarding it",
        )?;
        let is_from_source = state.from_source > self.reported.from_source
            && state.from_peers == 0
            && self.reported.had.is_empty();
        Ok(Some(Exit::WrongCopy {
            error,
            is_from_source,
        }))
    }

    fn leave(&mut self, why: Dismissal, state: &TaskState) -> Step {
        Ok(Some(match why {
            Dismissal::Failed(error) => {
                self.sender.fail(error);
                Exit::Ended
            }
            Dismissal::Direct => {
                self.announce_restart()?;
                Exit::Direct(Bypass::Unshareable, None)
            }
            Dismissal::Moved(to) => {
                self.restart(state)?;
                Exit::Moved(to)
            }
        }))
    }

    /// Reports a failure to the caller, unless a fallback applies.
    fn fail(&mut self, error: GetError, state: &TaskState) -> Step {
        let is_own = |it: &ContentName| state.failed_authorities.contains(&it.version());
        if is_in_common_task(&self.request, self.caller.task)
            && !self.request.content.iter().any(is_own)
        {
            let to = Destination::OwnAuthority(Separation::Failed);
            return self.leave(Dismissal::Moved(to), state);
        }
        if state.is_contradicted && self.can_ask_plainly(&error) {
            self.fall_back(
                &error,
                "the source contradicts itself; trying once more, without sharing the download",
            )?;
            return Ok(Some(Exit::Direct(Bypass::Inconsistent, None)));
        }
        self.fail_for_lack_of_space(error, state.space_needed)
    }

    /// Whether the caller may fall back to a plain GET of its own.
    fn can_ask_plainly(&self, error: &GetError) -> bool {
        // A plain GET of the whole file checks the caller's digest too, but would only repeat a mismatch.
        let can_check = *error == GetError::Changed && self.request.range.is_none();
        let request = self.request.for_source(Extent::Probe, Vec::new());
        self.request.source == SourcePolicy::Auto
            && self.request.content.is_none()
            && (self.request.digest.is_none() || can_check)
            && !self.context.source.has_plain_get_failed(&request)
    }

    /// Reports a failure to the caller, unless the cause is local storage and the caller can wait or use a pipe.
    fn fail_for_lack_of_space(&mut self, error: GetError, space_needed: Option<u64>) -> Step {
        let takes_pipe = self.request.pipe && self.request.source != SourcePolicy::Never;
        // A caller that has started and accepts no pipe gets the error at once, and resumes by itself.
        let can_wait = !self.has_waited && (takes_pipe || self.reported.started.is_none());
        if let Some(bytes) = space_needed.filter(|_| can_wait) {
            self.fall_back(&error, "cannot store the file; waiting for free space")?;
            return Ok(Some(Exit::NoSpace(bytes)));
        }
        if space_needed.is_none() || !takes_pipe {
            self.sender.fail(error);
            return Ok(Some(Exit::Ended));
        }
        self.fall_back(&error, "cannot store the file; bypassing the cache")?;
        self.context.news.incidents.add(Incident::NoRoom, "", "");
        let reached = Some(self.reported.done_bytes);
        Ok(Some(Exit::Direct(Bypass::NoSpace, reached)))
    }

    fn fall_back(&mut self, error: &GetError, what: &str) -> Result<(), Gone> {
        let url = dfnode_source::Redacted(&self.request.url);
        tracing::warn!(%url, error = error.to_string(), task = %self.caller.task.short(), "{what}");
        self.announce_restart()
    }

    /// Tells a caller that has started to discard what it has received.
    fn announce_restart(&mut self) -> Result<(), Gone> {
        if self.reported.started.take().is_some() {
            self.sender.send(GetEvent::Restarted)?;
        }
        Ok(())
    }

    fn restart(&mut self, state: &TaskState) -> Result<(), Gone> {
        self.announce_restart()?;
        self.audit.restart();
        let completions = self.reported.completions;
        self.reported = LastReported {
            began: self.reported.began,
            completions,
            failures: self.reported.failures,
            saved: 0,
            ..LastReported::at(self.reported.began, state, Vec::new())
        };
        (self.reported.from_peers, self.reported.from_source) = (0, 0);
        Ok(())
    }

    /// Accounts for cached blocks that the audit found damaged.
    fn note_damage(&mut self, audited: &Audited) {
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

    fn start(&mut self, ready: &Ready) -> Result<(), Gone> {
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
            // An embedded node ends with its download, and its next process could not resume from a nameless draft.
            let is_enabled = self.context.about.role == Role::Daemon
                && self.context.settings.borrow().writes_outputs();
            let invitation = self.reader.invite(&ready.meta, is_enabled);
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

    fn again(&mut self, ready: &Ready) -> Step {
        self.start(ready)?;
        self.reported.next_progress = Some(Instant::now());
        Ok(None)
    }

    fn progress(&mut self, state: &TaskState, ready: &Ready, is_complete: bool) -> Step {
        let written = self.written(ready);
        match written {
            Written::Failed(error) => {
                let bytes = ready.meta.layout.length().unwrap_or(0);
                return self.fail_for_lack_of_space(error, Some(bytes));
            }
            Written::TakenBack => {
                self.sender.send(GetEvent::Restarted)?;
                self.reported.void();
                return self.again(ready);
            }
            Written::Whole => {}
            Written::Part if is_complete && self.sender.output().is_in_use() => {}
            Written::Part => {
                // Skip the scan until a report is due, because it is linear in the number of blocks.
                let due = self.reported.next_progress;
                if due.is_some_and(|due| due > Instant::now()) {
                    return Ok(None);
                }
            }
            Written::Gone => return Ok(None),
        }
        let length = ready.meta.layout.length();
        let wanted = wanted(self.request.range, length);
        if !self.sender.output().is_in_use() {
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
    fn written(&mut self, ready: &Ready) -> Written {
        let progress = ready.written.borrow();
        if let Some(failure) = progress.failure.clone() {
            return Written::Failed(failure.into());
        }
        if progress.gone {
            return Written::Gone;
        }
        if progress.epoch != *self.reported.epoch.get_or_insert(progress.epoch) {
            return Written::TakenBack;
        }
        if progress.is_whole() {
            Written::Whole
        } else {
            Written::Part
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
        self.context.stats.from_cache.add(cached);
        let (from_peers, from_source) =
            self.reported
                .split(&self.request, state, bytes.saturating_sub(cached));
        let is_confirmed = self
            .admission
            .borrow()
            .is_some_and(|admission| admission.is_confirmed && !self.request.is_unconfirmed());
        self.context.stats.unconfirmed.add(u64::from(!is_confirmed));
        let summary = GetSummary {
            bytes,
            seconds: (Clock::now() - self.reported.began).as_secs_f64(),
            from_peers,
            from_source,
            from_cache: cached,
            peers: state.peers,
            digest_checked: found.is_some(),
            digest: found.cloned(),
            note: (!is_confirmed).then(|| UNCONFIRMED_NOTE.to_owned()),
        };
        self.sender
            .set_saved(self.reported.saved_of(state, from_peers));
        let age = self.admission.borrow().and_then(|admission| admission.age);
        if let Some(age) = age.filter(|_| is_confirmed) {
            self.sender
                .set_confirmation_age(age + (Clock::now() - self.reported.began));
        }
        self.sender.set_has_parent(self.context.parents.is_some());
        self.sender.send(GetEvent::Done(summary))
    }
}
