//! Streams a version that the cache has no room for: from this host's blocks and its peers', and from the source only
//! where those are missing or slow.
//!
//! The caller stays in its task, so the rules for access and for versions apply as they do to the cache.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_api::access::{Decision, must_await_digest};
use dfnode_api::get::{GetError, GetEvent, GetSummary, SourcePolicy};
use dfnode_api::wanted::{takes_stream, wanted};
use dfnode_base::ambient::Clock;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_http::Incident;
use dfnode_source::{ReadStep, Redacted, ResumableRead};
use dfnode_store::ReadError;
use dfnode_tracker::source_retries::MAX_FAILURES;
use dfnode_tracker::{Availability, BlockIndex, Extent, Meta, SourceFailure};
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use tokio::time::Instant;
use tracing::info;

use super::direct::{RETRIES, limits_of};
use super::peer_pace::{PeerPace, Reason, Sight};
use super::report::{Context, Report};
use super::session::{Exit, Session, Step};
use super::sink::{Sink, internal};
use super::stream::{Origin, Recipient, Stream};
use crate::driver::stats::Bypass;
use crate::driver::tasks::TaskState;
use crate::driver::windows::{Cursor, POLL_PERIOD};

/// A read of the source ends when the peers are this far ahead of it.
const OVERTAKEN_BYTES: u64 = 16 * 1024 * 1024;
/// If the source cannot be tried in the middle of a version, the caller leaves peers that send fewer bytes per second.
const UNBEARABLE_RATE: u64 = 1_000_000;

/// Why a stream ends early.
enum Stop {
    /// The task or the caller's rights have changed.
    Interrupted,
    /// The caller needs a download of its own from the source.
    NeedsSource,
    Failed(GetError),
}

impl From<GetError> for Stop {
    fn from(error: GetError) -> Self {
        Self::Failed(error)
    }
}

/// A read of the source beside the peers.
struct SourceRead {
    steps: BoxStream<'static, Result<ReadStep, SourceFailure>>,
    reason: Reason,
    /// The offset of its next byte.
    at: u64,
    responded: Instant,
}

/// Finds the bytes of one stream.
struct Supplier<'a> {
    context: &'a Context,
    to: Recipient<'a>,
    meta: &'a Meta,
    cursor: Cursor,
    /// Present once the caller has been told that it starts.
    stream: Option<Stream<'a>>,
    /// Whether the caller had begun to read the cache file.
    was_started: bool,
    /// The ranges that were cached when the caller came.
    had: Vec<Range<u64>>,
    /// The stored bytes that this host has read from the source since then, less those already delivered.
    read_earlier: u64,
    pace: PeerPace,
    limits: Vec<Limiter>,
    source: Option<SourceRead>,
    source_failure: Option<SourceFailure>,
    /// Whether the source has confirmed the version, and so is not down.
    is_confirmed: bool,
    /// Whether a read of the source has been counted as a bypass.
    is_counted: bool,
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

    /// The version to stream now, if any.
    pub(super) fn to_stream(&self) -> Option<Box<Meta>> {
        let state = self.state.borrow();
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
        let blocks = blocks_of(meta, &wanted(request.read_range(), meta.layout.length()));
        let from_source = self.state.borrow().from_source;
        let is_confirmed = self
            .admission
            .borrow()
            .is_some_and(|admission| admission.is_confirmed);
        let mut supplier = Supplier {
            context: &context,
            to,
            meta,
            cursor: context.windows.cursor(&context.store, task, meta, blocks),
            stream: None,
            was_started: self.reported.started.is_some(),
            had: self.reported.had.clone(),
            read_earlier: from_source.saturating_sub(self.reported.from_source),
            pace: PeerPace::default(),
            limits: limits_of(to),
            source: None,
            source_failure: None,
            is_confirmed,
            is_counted: false,
        };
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
        let state = self.state.borrow().clone();
        let no_space = state.failure.clone().unwrap_or(GetError::NoSpace);
        match ended {
            Ok(summary) => {
                self.note_streamed(meta).await;
                self.succeed(&state, summary)?;
            }
            Err(Stop::Interrupted) => return Ok(None),
            Err(Stop::NeedsSource) => {
                return self.fail_for_lack_of_space(no_space, meta.layout.length());
            }
            Err(Stop::Failed(error @ GetError::DigestMismatch { .. })) => {
                // A digest that only this caller names may be its mistake.
                if request.digest.is_none() {
                    context.windows.spoil(task, meta.version);
                }
                return self.fail_for_lack_of_space(error, meta.layout.length());
            }
            Err(Stop::Failed(error)) => sender.fail(error),
        }
        Ok(Some(Exit::Ended))
    }

    /// Waits until the caller may no longer get `meta`, or its task fails.
    async fn interruption(&mut self, meta: &Meta) -> Stop {
        loop {
            let state = self.state.borrow_and_update().clone();
            if self.new_failure(&state).is_some()
                || state.attempt != self.reported.attempt
                || !self.may_have(meta)
            {
                return Stop::Interrupted;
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
                    .request(|noted| Report::Bypassed(task, version, named, noted))
                    .await;
            }
        }
    }
}

impl<'a> Supplier<'a> {
    async fn run(&mut self) -> Result<GetSummary, Stop> {
        let mut last = Bytes::new();
        while !self.rest().is_empty() {
            let (at, bytes, origin) = self.next().await?;
            self.pace.note_bytes();
            let stream = self.started()?;
            last = stream.take(at, &bytes, origin);
            if !stream.rest().is_empty() {
                stream.send(std::mem::take(&mut last)).await?;
            }
        }
        // Many clients of the proxy check nothing, so a wrong file must not reach its end.
        let stream = self.started()?;
        stream.verify_git().await?;
        stream.verify()?;
        stream.send(last).await?;
        Ok(stream.summary())
    }

    fn rest(&self) -> Range<u64> {
        let all = || wanted(self.to.request.read_range(), self.meta.layout.length());
        self.stream.as_ref().map_or_else(all, Stream::rest)
    }

    /// The stream, which this starts if necessary.
    fn started(&mut self) -> Result<&mut Stream<'a>, GetError> {
        let to = self.to;
        match &mut self.stream {
            Some(stream) => Ok(stream),
            absent @ None => {
                info!(url = %Redacted(&to.request.url), task = %to.task.short(), "cannot store the file; streaming it without the cache");
                to.context.stats.streamed.add(1);
                if self.was_started {
                    to.tell(GetEvent::Restarted)?;
                }
                to.sender.set_has_digest(self.meta.digest.is_some());
                Ok(absent.insert(to.start(
                    self.meta.clone(),
                    to.request.read_range(),
                    Sink::pipe()?,
                )?))
            }
        }
    }

    /// Waits for bytes that begin at or before the next one. Returns them with their offset.
    async fn next(&mut self) -> Result<(u64, Bytes, Origin), Stop> {
        let rest = self.rest();
        let block = BlockIndex(blocks_of(self.meta, &rest).start);
        loop {
            let is_near = self.cursor.availability() == Availability::Near;
            self.source.take_if(|read| {
                read.reason == Reason::Absent && is_near || read.at + OVERTAKEN_BYTES < rest.start
            });
            match self.cursor.read(block).await {
                Ok(bytes) => {
                    let place = self.meta.layout.range_of(block);
                    return Ok((place.start, bytes, self.origin_of(&place)));
                }
                Err(ReadError::Absent) => {}
                Err(ReadError::Damaged(block)) => {
                    let task = self.to.task;
                    self.context.report(Report::Damaged { task, block }).await;
                }
                Err(ReadError::Io(error)) => return Err(internal(&error).into()),
            }
            if is_near {
                self.started()?;
            }
            self.consider_source()?;
            let Some(read) = &mut self.source else {
                let began = Instant::now();
                self.cursor.changed().await;
                let waited = began.elapsed();
                // A late timer shows that this host is busy, which is not the peers' fault.
                self.pace.note_wait(waited.min(2 * POLL_PERIOD));
                if waited >= POLL_PERIOD && self.cursor.take_gain() {
                    self.started()?.keep_alive()?;
                }
                continue;
            };
            let step = tokio::select! {
                Some(step) = read.steps.next() => step,
                () = self.cursor.changed() => continue,
            };
            if let Some((at, bytes)) = self.handle_step(step) {
                return Ok((at, bytes, Origin::Source));
            }
        }
    }

    fn origin_of(&mut self, block: &Range<u64>) -> Origin {
        if self.had.iter().any(|run| run.contains(&block.start)) {
            Origin::Cache
        } else if let Some(left) = self.read_earlier.checked_sub(block.end - block.start) {
            self.read_earlier = left;
            Origin::Source
        } else {
            Origin::Peers
        }
    }

    /// Starts a read of the source if the peers will not do. The tracker fails a caller that has no source.
    fn consider_source(&mut self) -> Result<(), Stop> {
        if self.source.is_some() || self.to.request.source == SourcePolicy::Never {
            return Ok(());
        }
        let availability = self.cursor.availability();
        if let Some(failure) = &self.source_failure {
            if availability != Availability::Absent && !self.pace.is_stranded() {
                return Ok(());
            }
            if matches!(
                failure,
                SourceFailure::Changed | SourceFailure::Final { .. }
            ) {
                return Err(Stop::NeedsSource);
            }
            return Err(GetError::from(failure.clone()).into());
        }
        let rest = self.rest();
        let limit = self.limits.iter().filter_map(Limiter::rate).min();
        let reason = self.pace.judge(Sight {
            availability,
            host_bytes: self.context.stats.from_peers.get(),
            left_bytes: rest.end - rest.start,
            block_bytes: self.meta.layout.block_bytes().into(),
            limit: limit.map_or(u64::MAX, ByteRate::get),
        });
        let can_join =
            self.stream.is_some() && self.meta.is_resumable() && !self.meta.has_no_source();
        match reason {
            Some(reason) if can_join => self.read_source(reason),
            Some(Reason::Trial { peer_rate, .. })
                if peer_rate >= UNBEARABLE_RATE || !self.is_confirmed => {}
            None => {}
            Some(_) => return Err(Stop::NeedsSource),
        }
        Ok(())
    }

    fn read_source(&mut self, reason: Reason) {
        let mut range = self.rest();
        if let Reason::Trial { bytes, .. } = reason {
            range.end = range.end.min(range.start + bytes);
        } else if !std::mem::replace(&mut self.is_counted, true) {
            info!(url = %Redacted(&self.to.request.url), task = %self.to.task.short(), "the other hosts lack the rest of a streamed file, or are slow; reading the source");
            self.context.count_bypass(Bypass::NoSpace);
            self.context.news.incidents.add(Incident::NoRoom, "", "");
        }
        let request = self
            .to
            .request
            .for_source(Extent::Probe, self.limits.clone());
        let mut read = ResumableRead::new(&self.context.source, request, RETRIES);
        read.want(self.meta.clone(), range.clone());
        // The stream keeps an unfinished step while a peer's block is delivered.
        let steps = unfold(
            read,
            |mut read| async move { Some((read.next().await, read)) },
        );
        self.source = Some(SourceRead {
            steps: steps.boxed(),
            reason,
            at: range.start,
            responded: Instant::now(),
        });
    }

    /// Returns the bytes of a step, with their offset.
    fn handle_step(&mut self, step: Result<ReadStep, SourceFailure>) -> Option<(u64, Bytes)> {
        let read = self.source.as_mut()?;
        match step {
            Ok(ReadStep::Head(_) | ReadStep::Unchanged(_)) => read.responded = Instant::now(),
            Ok(ReadStep::Bytes {
                received,
                at,
                wanted,
            }) => {
                self.context.stats.from_source.add(received);
                read.at = at + wanted.len() as u64;
                return Some((at, wanted));
            }
            Ok(ReadStep::Retrying { failure, .. }) => {
                let wait = self.to.sender.wait_reason();
                wait.note_failure(&self.to.request.url, &failure, MAX_FAILURES);
            }
            Ok(ReadStep::End(_)) => {
                let read = self.source.take()?;
                if let Reason::Trial { bytes, peer_rate } = read.reason {
                    let reason = self
                        .pace
                        .end_trial(bytes, peer_rate, read.responded.elapsed())?;
                    self.read_source(reason);
                }
            }
            Err(failure) => {
                self.source = None;
                self.source_failure = Some(failure);
            }
        }
        None
    }
}

/// The blocks that overlap `range`.
fn blocks_of(meta: &Meta, range: &Range<u64>) -> Range<u32> {
    let block = |at| meta.layout.block_at(at).map_or(0, |block| block.0);
    if range.is_empty() {
        return 0..0;
    }
    block(range.start)..block(range.end - 1) + 1
}
