//! Streams a version that the cache has no room for: from this host's blocks and its peers', and from the source only
//! where those are missing or slow.
//!
//! Each block comes from this host's files if they have it, and otherwise from a peer of any release. The last bytes
//! follow only after any digest of the whole file has matched. After a mismatch, the host reads that version from the
//! source.
//!
//! | a stream that has begun | reads the source |
//! |---|---|
//! | the coordinator knows nobody with the next block, or no neighbour has it or downloads for 3 s | from the next byte, until a neighbour can supply it or the cache has room |
//! | the host gets less than 25 MB/s from peers, and the rest would take over 7 s | a 400th of the rest as a trial, and all of it if growing trials are twice as fast |
//! | a neighbour offers the next block, but sends nothing for 30 s | from the next byte |
//!
//! Unless nobody has the block, the tracker must allow the read, and it waits longer on a host that is behind.
//! The peers go on beside such a read, which ends if they get 16 MiB ahead. If the source cannot continue the version,
//! the caller starts over with the source alone; slow peers cause that only below 1 MB/s.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::get::{GetError, GetEvent, GetSummary, SourcePolicy};
use dfnode_api::wanted_range::wanted;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_http::Incident;
use dfnode_source::{ReadStep, Redacted, ResumableRead};
use dfnode_store::{CacheRetries, ReadError, SpaceWatch};
use dfnode_tracker::source_retries::MAX_FAILURES;
use dfnode_tracker::{BlockIndex, Extent, Meta, PeerAvailability, SourceFailure};
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::background_events::{CallerReport, Context};
use super::direct::{MAX_GIVEN_PART, RETRIES, limits_of};
use super::peer_pace::{PeerPace, SourceReadReason, StreamState};
use super::sink::{Sink, internal};
use super::stream::{ByteOrigin, Recipient, Stream};
use crate::driver::memory_windows::Cursor;
use crate::driver::stats::BypassReason;
use crate::driver::tasks::TaskState;

/// A read of the source ends when the peers are this far ahead of it.
const OVERTAKEN_BYTES: u64 = 16 * 1024 * 1024;
/// If the source cannot be tried in the middle of a version, the caller leaves peers that send fewer bytes per second.
const UNBEARABLE_RATE: u64 = 1_000_000;

/// How often a caller that lacks its next byte is told that later blocks arrive.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(1);

/// Why a stream ends early.
pub(super) enum StopReason {
    /// The task or the caller's rights have changed.
    Interrupted,
    /// The caller needs a download of its own from the source.
    NeedsSource,
    Failed(GetError),
}

impl From<GetError> for StopReason {
    fn from(error: GetError) -> Self {
        Self::Failed(error)
    }
}

/// A read of the source beside the peers.
struct SourceRead {
    steps: BoxStream<'static, Result<ReadStep, SourceFailure>>,
    reason: SourceReadReason,
    /// The offset of its next byte.
    at: u64,
    responded: Instant,
}

/// What has happened to a caller before its stream.
pub(super) struct EarlierProgress {
    /// Whether the caller had begun to read the cache file.
    pub(super) was_started: bool,
    /// The ranges that were cached when the caller came.
    pub(super) had: Vec<Range<u64>>,
    /// The task, which may go on reading the source during the stream.
    pub(super) state: watch::Receiver<TaskState>,
    /// How many of the task's bytes from the source came before the caller, or have been delivered.
    pub(super) counted_from_source: u64,
    /// Whether the source has confirmed the version, and so is not down.
    pub(super) is_confirmed: bool,
}

/// Finds the bytes of one stream.
pub(super) struct StreamFetcher<'a> {
    context: &'a Context,
    to: Recipient<'a>,
    meta: &'a Meta,
    cursor: Cursor,
    /// Present once the caller has been told that it starts.
    pub(super) stream: Option<Stream<'a>>,
    history: EarlierProgress,
    pace: PeerPace,
    keep_alive_at: Instant,
    space: SpaceWatch,
    limits: Vec<Limiter>,
    source: Option<SourceRead>,
    source_failure: Option<SourceFailure>,
    /// Whether a read of the source has been counted as a bypass.
    is_counted: bool,
}

impl<'a> StreamFetcher<'a> {
    pub(super) fn new(
        context: &'a Context,
        to: Recipient<'a>,
        meta: &'a Meta,
        history: EarlierProgress,
    ) -> Self {
        let task = to.task;
        let blocks = blocks_of(meta, &wanted(to.request.read_range(), meta.layout.length()));
        Self {
            context,
            to,
            meta,
            cursor: context.windows.cursor(&context.store, task, meta, blocks),
            stream: None,
            history,
            pace: PeerPace::default(),
            keep_alive_at: Instant::now(),
            space: context
                .store
                .space_watches()
                .watch(Some(task), CacheRetries::default()),
            limits: limits_of(to),
            source: None,
            source_failure: None,
            is_counted: false,
        }
    }

    pub(super) async fn run(&mut self) -> Result<GetSummary, StopReason> {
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
                if self.history.was_started {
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
    async fn next(&mut self) -> Result<(u64, Bytes, ByteOrigin), StopReason> {
        let rest = self.rest();
        let block = BlockIndex(blocks_of(self.meta, &rest).start);
        loop {
            let is_near = matches!(
                self.cursor.availability(),
                PeerAvailability::Near | PeerAvailability::Certain
            );
            self.source.take_if(|read| {
                read.reason == SourceReadReason::Absent && is_near
                    || read.at + OVERTAKEN_BYTES < rest.start
            });
            match self.cursor.read(block).await {
                Ok(bytes) => {
                    let place = self.meta.layout.range_of(block);
                    return Ok((place.start, bytes, self.origin_of(&place)));
                }
                Err(ReadError::Absent) => {}
                Err(ReadError::Damaged(block)) => {
                    let task = self.to.task;
                    self.context
                        .report(CallerReport::Damaged { task, block })
                        .await;
                }
                Err(ReadError::Io(error)) => return Err(internal(&error).into()),
            }
            if is_near {
                self.started()?;
            }
            self.consider_source().await?;
            let Some(read) = &mut self.source else {
                let (began, period) = (Instant::now(), self.cursor.poll_period());
                self.cursor.changed().await;
                let waited = began.elapsed();
                // A late timer shows that this host is busy, which is not the peers' fault.
                self.pace.note_wait(waited.min(2 * period));
                if began >= self.keep_alive_at && self.cursor.take_gain() {
                    self.keep_alive_at = began + KEEP_ALIVE_PERIOD;
                    self.started()?.keep_alive()?;
                }
                continue;
            };
            let step = tokio::select! {
                Some(step) = read.steps.next() => step,
                () = self.cursor.changed() => continue,
            };
            if let Some((at, bytes)) = self.handle_step(step) {
                self.return_to_cache().await;
                return Ok((at, bytes, ByteOrigin::Source));
            }
        }
    }

    /// Lets the task store again once there is room, so that hosts which all read the source share it again.
    async fn return_to_cache(&mut self) {
        let (rest, task) = (self.rest(), self.to.task);
        let (length, left) = (
            self.meta.layout.length().unwrap_or(0),
            rest.end - rest.start,
        );
        if self.space.is_there(length, left).await {
            let to_repeat = rest
                .start
                .saturating_sub(self.context.store.readable_bytes(task));
            if to_repeat <= left / MAX_GIVEN_PART {
                self.context.report(CallerReport::HasRoom(task)).await;
            }
        }
    }

    fn origin_of(&mut self, block: &Range<u64>) -> ByteOrigin {
        if self.cursor.was_brought {
            self.count_bypass();
            self.history.counted_from_source += block.end - block.start;
            return ByteOrigin::Source;
        }
        let history = &mut self.history;
        if history.had.iter().any(|run| run.contains(&block.start)) {
            return ByteOrigin::Cache;
        }
        let state = history.state.borrow();
        let counted = history.counted_from_source + (block.end - block.start);
        if state.from_peers > 0 && counted > state.from_source {
            return ByteOrigin::Peers;
        }
        history.counted_from_source = counted;
        ByteOrigin::Source
    }

    /// Starts a read of the source if the peers will not do. The tracker fails a caller that has no source.
    async fn consider_source(&mut self) -> Result<(), StopReason> {
        if self.source.is_some() || self.to.request.source == SourcePolicy::Never {
            return Ok(());
        }
        let availability = self.cursor.availability();
        if let Some(failure) = &self.source_failure {
            if availability != PeerAvailability::Absent && !self.pace.is_stranded() {
                return Ok(());
            }
            if matches!(
                failure,
                SourceFailure::Changed | SourceFailure::Final { .. }
            ) {
                return Err(StopReason::NeedsSource);
            }
            return Err(GetError::from(failure.clone()).into());
        }
        let rest = self.rest();
        let limit = self.limits.iter().filter_map(Limiter::rate).min();
        let reason = self.pace.propose(StreamState {
            availability,
            host_bytes: self.context.stats.from_peers.get(),
            left_bytes: rest.end - rest.start,
            block_bytes: self.meta.layout.block_bytes().into(),
            limit: limit.map_or(u64::MAX, ByteRate::get),
        });
        let can_join =
            self.stream.is_some() && self.meta.is_resumable() && !self.meta.has_no_source();
        let is_bearable = |reason: &SourceReadReason| matches!(reason, SourceReadReason::Trial { peer_rate, .. } if *peer_rate >= UNBEARABLE_RATE || !self.history.is_confirmed);
        let Some(reason) = reason.filter(|it| can_join || !is_bearable(it)) else {
            return Ok(());
        };
        if let Some(back_to_source) = self.pace.back_to_source(reason, availability) {
            let task = self.to.task;
            let asking = self
                .context
                .request(|reply| CallerReport::Detour(task, back_to_source, reply));
            if asking.await != Some(true) {
                self.pace.note_refusal();
                return Ok(());
            }
        }
        if !can_join {
            return Err(StopReason::NeedsSource);
        }
        self.read_source(reason);
        Ok(())
    }

    fn count_bypass(&mut self) {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.context.count_bypass(BypassReason::NoSpace);
            self.to.sender.note_lack_of_space();
            self.context.news.incidents.add(Incident::NoRoom, "", "");
        }
    }

    fn read_source(&mut self, reason: SourceReadReason) {
        let mut range = self.rest();
        if let SourceReadReason::Trial { bytes, .. } = reason {
            range.end = range.end.min(range.start + bytes);
        } else {
            if !self.is_counted {
                info!(url = %Redacted(&self.to.request.url), task = %self.to.task.short(), "the other hosts lack the rest of a streamed file, or are slow; reading the source");
            }
            self.count_bypass();
        }
        let request = self
            .to
            .request
            .for_source(Extent::Probe, self.limits.clone())
            // The task's probe may have left its response open.
            .with_download(*self.to.task.as_bytes());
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
                self.to.count_from_source(received);
                read.at = at + wanted.len() as u64;
                return Some((at, wanted));
            }
            Ok(ReadStep::Retrying { failure, .. }) => {
                let wait = self.to.sender.wait_reason();
                wait.note_failure(&self.to.request.url, &failure, MAX_FAILURES);
            }
            Ok(ReadStep::End(_)) => {
                let read = self.source.take()?;
                if let SourceReadReason::Trial { bytes, peer_rate } = read.reason {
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
