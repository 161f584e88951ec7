//! The part of a session in which its caller gets a stream instead of the cache file.
//!
//! The caller stays in its task, so the rules for access and for versions apply as they do to the cache.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::{Decision, NoVersionReason, Rejection, must_await_digest};
use dfnode_api::get::{GetError, GetSummary, SourcePolicy};
use dfnode_api::wanted_range::takes_stream;
use dfnode_base::ambient::Clock;
use dfnode_tracker::Meta;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::background_events::CallerReport;
use super::from_peers::{EarlierProgress, StopReason, StreamFetcher};
use super::session::{Exit, Session, Step};
use super::stream::Recipient;
use crate::driver::stats::BypassReason;
use crate::driver::tasks::TaskState;

/// How long a caller that has all its bytes waits for the cache to have them too.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until a task that is being stored is complete. A stream can be ahead of the cache, and a task stops when its last
/// caller leaves.
async fn stored(mut state: watch::Receiver<TaskState>) {
    let is_settled = |it: &TaskState| it.ready.is_none() || it.completed == Some(it.attempt);
    drop(timeout(STORE_TIMEOUT, state.wait_for(is_settled)).await);
}

impl Session {
    /// Whether the task has a window from which this caller can be served. A guest would have to wait for all of the file.
    pub(super) fn can_stream(&self, state: &TaskState) -> bool {
        state.streamed.as_ref().is_some_and(|meta| {
            let file = self.request.expected();
            takes_stream(&self.request)
                && file
                    .is_none_or(|file| file.check_length(meta.layout.length().unwrap_or(0)).is_ok())
                && (!must_await_digest(&self.request, meta) || self.may_have(meta))
        })
    }

    /// Decides whether a caller that is about to start gets a stream, because the cache file will stay empty.
    pub(super) fn must_follow_draft(&mut self, meta: &Meta) -> bool {
        let request = &self.request;
        self.follows_draft = self.reported.started.is_none()
            && meta.layout.length().is_some()
            && takes_stream(request)
            && self.context.store.is_unreserved(self.caller.task)
            && !(request.may_offer_draft() && self.reader.claim_draft());
        self.follows_draft
    }

    /// The version to stream now, if any.
    pub(super) fn to_stream(&self) -> Option<Box<Meta>> {
        let state = self.state.borrow();
        if let Some(ready) = &state.ready
            && self.follows_draft
            && self.may_have(&ready.meta)
            && ready.meta.layout.length().is_some()
        {
            return Some(Box::new(ready.meta.clone()));
        }
        let meta = state.streamed.as_ref()?;
        (self.can_stream(&state) && self.may_have(meta)).then(|| meta.clone())
    }

    fn may_have(&self, meta: &Meta) -> bool {
        let admitted = self.admission.borrow().map(|admission| admission.version);
        *self.decision.borrow() == Decision::Granted(meta.version) && admitted == Some(meta.version)
    }

    /// Streams `meta`. Returns `None` if the session must look at its task again.
    pub(super) async fn stream(&mut self, meta: &Meta) -> Step {
        let (context, task) = (self.context.clone(), self.caller.task);
        let (request, sender) = (Arc::clone(&self.request), Arc::clone(&self.sender));
        let to = Recipient {
            context: &context,
            request: &request,
            sender: &sender,
            task,
            began: self.reported.began,
        };
        let is_confirmed = self
            .admission
            .borrow()
            .is_some_and(|admission| admission.is_confirmed);
        if is_confirmed && !self.follows_draft {
            context.news.uncached.add_download(&request, meta.version);
        }
        let history = EarlierProgress {
            was_started: self.reported.started.is_some(),
            had: self.reported.had.clone(),
            state: self.state.clone(),
            counted_from_source: self.reported.from_source,
            is_confirmed,
        };
        let mut supplier = StreamFetcher::new(&context, to, meta, history);
        let ended = tokio::select! {
            biased;
            stop = self.interruption(meta) => Err(stop),
            ended = to.attend(supplier.run()) => ended,
        };
        if let Some(stream) = supplier.stream.take() {
            self.reported.started = Some(stream.started());
            self.reported.written = None;
            self.has_waited = true;
        }
        drop(supplier);
        self.follows_draft = false;
        if ended.is_ok() {
            self.note_streamed(meta).await;
            if request.range.is_none() {
                stored(self.state.clone()).await;
            }
        }
        self.end_stream(meta, is_confirmed, ended)
    }

    fn end_stream(
        &mut self,
        meta: &Meta,
        is_confirmed: bool,
        ended: Result<GetSummary, StopReason>,
    ) -> Step {
        let state = self.state.borrow().clone();
        let no_space = state.failure.clone().unwrap_or(GetError::NoSpace);
        match ended {
            Ok(summary) => self.succeed(&state, summary)?,
            Err(StopReason::Interrupted) => return Ok(None),
            Err(StopReason::NeedsSource | StopReason::Failed(GetError::SourceFailed { .. }))
                if !is_confirmed && meta.public =>
            {
                let what = "it is down, and no other host has all of the file".to_owned();
                let why = NoVersionReason {
                    error: GetError::SourceFailed { what },
                    private: None,
                };
                return self.leave(Rejection::Unavailable(Box::new(why)), &state);
            }
            Err(StopReason::NeedsSource) => {
                return self.fail_for_lack_of_space(no_space, meta.layout.length());
            }
            Err(StopReason::Failed(error @ GetError::DigestMismatch { .. })) => {
                // A digest that only this caller names may be its mistake.
                if self.request.digest.is_none() {
                    self.context.windows.spoil(self.caller.task, meta.version);
                }
                if self.request.pipe && self.request.source != SourcePolicy::Never {
                    // The source may have a newer version, or a peer may have signed wrong bytes.
                    self.fall_back(
                        &error,
                        "the streamed file does not match its digest; reading the source",
                    )?;
                    return Ok(Some(Exit::Direct(BypassReason::Inconsistent, None)));
                }
                self.sender.fail(error);
            }
            Err(StopReason::Failed(error)) => self.sender.fail(error),
        }
        Ok(Some(Exit::Ended))
    }

    /// Waits until the caller may no longer get `meta`, or its task fails.
    async fn interruption(&mut self, meta: &Meta) -> StopReason {
        loop {
            let state = self.state.borrow_and_update().clone();
            if self.new_failure(&state).is_some()
                || state.attempt != self.reported.attempt
                || !self.may_have(meta)
            {
                return StopReason::Interrupted;
            }
            let changed = tokio::select! {
                changed = self.state.changed() => changed,
                changed = self.decision.changed() => changed,
                changed = self.admission.changed() => changed,
            };
            if changed.is_err() {
                return GetError::Cancelled.into();
            }
        }
    }

    /// Records the version, so that an outage does not bring an older one back from the cache.
    fn note_streamed(&self, meta: &Meta) -> impl Future<Output = ()> + Send + use<> {
        let (context, task, version) = (self.context.clone(), self.caller.task, meta.version);
        let mut named = None;
        if let Some(admission) = *self.admission.borrow()
            && admission.is_confirmed
            && self.request.content.is_none()
            && !meta.has_no_source()
        {
            let age = admission.age.unwrap_or_default() + (Clock::now() - self.reported.began);
            named = Instant::now().checked_sub(age);
        }
        async move {
            if let Some(named) = named {
                context
                    .request(|noted| CallerReport::Bypassed(task, version, named, noted))
                    .await;
            }
        }
    }
}
