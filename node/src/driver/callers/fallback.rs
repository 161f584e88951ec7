//! Decides how a caller goes on when its task cannot serve it.

use dfnode_api::access::{Rejection, ReroutedTask, SeparationReason, is_in_common_task};
use dfnode_api::get::{ContentName, GetError, GetEvent, Gone, SourcePolicy};
use dfnode_http::Incident;
use dfnode_tracker::Extent;

use super::session::{Exit, Session, Step};
use crate::driver::stats::BypassReason;
use crate::driver::tasks::TaskState;

impl Session {
    /// The task's failure, if it is new and concerns this caller. A lack of room does not concern one that can stream.
    pub(super) fn new_failure(&mut self, state: &TaskState) -> Option<GetError> {
        if self.can_stream(state) {
            self.reported.failures = state.failures;
        }
        if state.failures <= self.reported.failures {
            return None;
        }
        state.failure.clone()
    }

    pub(super) fn reject(&mut self, error: GetError, state: &TaskState) -> Step {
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

    pub(super) fn leave(&mut self, why: Rejection, state: &TaskState) -> Step {
        Ok(Some(match why {
            Rejection::Failed(error) => {
                self.sender.fail(error);
                Exit::Ended
            }
            Rejection::Direct => {
                self.announce_restart()?;
                Exit::Direct(BypassReason::Unshareable, None)
            }
            Rejection::Unavailable(why) => Exit::Unavailable {
                why,
                has_started: self.reported.started.is_some(),
            },
            Rejection::Moved(to) => {
                self.restart(state)?;
                Exit::Moved(to)
            }
        }))
    }

    /// Reports a failure to the caller, unless a fallback applies.
    pub(super) fn fail(&mut self, error: GetError, state: &TaskState) -> Step {
        let is_own = |it: &ContentName| state.failed_authorities.contains(&it.version());
        if is_in_common_task(&self.request, self.caller.task)
            && !self.request.content.iter().any(is_own)
        {
            let to = ReroutedTask::OwnAuthority(SeparationReason::Failed);
            return self.leave(Rejection::Moved(to), state);
        }
        if state.is_contradicted && self.can_ask_plainly(&error) {
            self.fall_back(
                &error,
                "the source contradicts itself; trying once more, without sharing the download",
            )?;
            return Ok(Some(Exit::Direct(BypassReason::Inconsistent, None)));
        }
        self.fail_for_lack_of_space(error, state.space_needed)
    }

    /// Whether the caller may fall back to a plain GET of its own.
    fn can_ask_plainly(&self, error: &GetError) -> bool {
        // A plain GET of the whole file checks the caller's digest too, but would only repeat a mismatch.
        let names_digest = self.request.digest.is_some() || self.request.content.is_some();
        let can_check = *error == GetError::Changed
            && self.request.range.is_none()
            && !self.request.is_background();
        let request = self.request.for_source(Extent::Probe, Vec::new());
        self.request.source == SourcePolicy::Auto
            && self.request.pack().is_none()
            && (!names_digest || can_check)
            && !self.context.source.has_plain_get_failed(&request)
    }

    /// Reports a failure to the caller, unless the cause is local storage and the caller can wait or use a pipe.
    pub(super) fn fail_for_lack_of_space(
        &mut self,
        error: GetError,
        space_needed: Option<u64>,
    ) -> Step {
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
        Ok(Some(Exit::Direct(BypassReason::NoSpace, reached)))
    }

    pub(super) fn fall_back(&mut self, error: &GetError, what: &str) -> Result<(), Gone> {
        let url = dfnode_source::Redacted(&self.request.url);
        tracing::warn!(%url, error = error.to_string(), task = %self.caller.task.short(), "{what}");
        self.announce_restart()
    }

    /// Tells a caller that has started to discard what it has received.
    pub(super) fn announce_restart(&mut self) -> Result<(), Gone> {
        if self.reported.started.take().is_some() {
            self.sender.send(GetEvent::Restarted)?;
        }
        Ok(())
    }
}
